//! The hashes of passwords that `htpasswd` writes and nginx reads.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN, digest};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use md5::{Digest as _, Md5};

/// The author of an Ingress chooses the cost, and the node pays it. This one takes about a quarter of a second.
const BCRYPT_COST_MAX: u32 = 12;

pub enum PasswordHash<'a> {
    Plain(&'a str),
    /// The digest, followed by the salt.
    Sha1(Vec<u8>),
    Md5 {
        magic: &'a str,
        salt: &'a str,
        sum: &'a str,
    },
    Bcrypt(&'a str),
}

impl<'a> PasswordHash<'a> {
    /// Returns `None` for an unsupported or malformed hash.
    pub fn parse(text: &'a str) -> Option<Self> {
        if let Some(password) = text.strip_prefix("{PLAIN}") {
            return Some(Self::Plain(password));
        }

        if let Some(encoded) = text.strip_prefix("{SHA}").or(text.strip_prefix("{SSHA}")) {
            return STANDARD
                .decode(encoded)
                .ok()
                .filter(|bytes| bytes.len() >= SHA1_OUTPUT_LEN)
                .map(Self::Sha1);
        }

        if let Some(magic) = ["$apr1$", "$1$"]
            .into_iter()
            .find(|magic| text.starts_with(magic))
        {
            let (salt, sum) = text[magic.len()..].split_once('$')?;
            return (salt.len() <= 8 && sum.len() == 22).then_some(Self::Md5 { magic, salt, sum });
        }

        (text.parse::<bcrypt::HashParts>().ok()?.get_cost() <= BCRYPT_COST_MAX).then_some(Self::Bcrypt(text))
    }

    pub fn matches(&self, password: &[u8]) -> bool {
        let are_equal = |one: &[u8], other: &[u8]| verify_slices_are_equal(one, other).is_ok();

        match self {
            Self::Plain(known) => are_equal(known.as_bytes(), password),
            Self::Sha1(bytes) => {
                let (sum, salt) = bytes.split_at(SHA1_OUTPUT_LEN);

                are_equal(
                    digest(&SHA1_FOR_LEGACY_USE_ONLY, &[password, salt].concat()).as_ref(),
                    sum,
                )
            }
            Self::Md5 { magic, salt, sum } => are_equal(
                &md5_crypt(password, magic.as_bytes(), salt.as_bytes()),
                sum.as_bytes(),
            ),
            Self::Bcrypt(hash) => bcrypt::verify(password, hash).unwrap_or(false),
        }
    }
}

/// The default of `htpasswd`. The crates that have it depend on unmaintained ones.
fn md5_crypt(password: &[u8], magic: &[u8], salt: &[u8]) -> Vec<u8> {
    const DIGITS: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let mut first = [password, magic, salt].concat();

    first.extend(
        Md5::digest([password, salt, password].concat())
            .iter()
            .cycle()
            .take(password.len()),
    );

    let bits = (0..usize::BITS)
        .map(|shift| password.len() >> shift)
        .take_while(|rest| *rest > 0);

    first.extend(bits.map(|rest| if rest % 2 == 1 { 0 } else { password[0] }));
    let mut sum = Md5::digest(first);

    for round in 0..1000 {
        let (front, back) = if round % 2 == 1 {
            (password, &sum[..])
        } else {
            (&sum[..], password)
        };

        let [salt, password] =
            [(salt, 3), (password, 7)].map(|(part, each)| if round % each == 0 { &[] } else { part });

        sum = Md5::digest([front, salt, password, back].concat());
    }

    let order = [12, 6, 0, 13, 7, 1, 14, 8, 2, 15, 9, 3, 5, 10, 4, 11];
    let number = u128::from_le_bytes(order.map(|at: usize| sum[at]));

    (0..22)
        .map(|digit| DIGITS[(number >> (6 * digit)) as usize % 64])
        .collect()
}
