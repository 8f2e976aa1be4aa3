//! The file `encryption.key`. It has one line per key, `ID BASE64`, of which the first encrypts. If a line `kms ENDPOINT`
//! precedes them, that provider has wrapped the keys. The keys of [`kontiki_backup::keys`] are among them.

use std::path::Path;

use access::seal::Keyring;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use command::failure::{Failure, FailureCode, FailureContext};

use super::kms::KmsProvider;

/// The name of the file in the directory of a server.
pub const NAME: &str = crate::data_dir::ENCRYPTION_KEY;

/// The content of the file, unwrapped.
pub struct KeyFile {
    /// The provider that wraps the keys in the file, if any.
    pub kms: Option<KmsProvider>,
    /// The keys in plain form.
    pub keyring: Keyring,
}

impl KeyFile {
    /// Reads the file in the directory of a server.
    pub fn read(dir: &Path) -> Result<Self, Failure> {
        let path = dir.join(NAME);

        Self::unlock(
            &std::fs::read_to_string(&path).step(&format!("cannot read {}", path.display()))?,
            None,
        )
    }

    /// Parses the content. `moved` is asked if the provider in the file does not answer.
    pub fn unlock(text: &str, moved: Option<&KmsProvider>) -> Result<Self, Failure> {
        let (kms, plain) = match text.strip_prefix("kms ").and_then(|rest| rest.split_once('\n')) {
            None => (None, text.to_owned()),
            Some((endpoint, keys)) => {
                let kms: KmsProvider = endpoint.trim().parse().step(&format!("cannot use {NAME}"))?;

                let elsewhere = |failure| {
                    moved
                        .filter(|moved| **moved != kms)
                        .map_or(Err(failure), |moved| unwrapped(moved, keys))
                };

                let plain = unwrapped(&kms, keys).or_else(elsewhere)?;
                (Some(kms), plain)
            }
        };

        Ok(Self {
            kms,
            keyring: Keyring::parse(plain.as_bytes()).ok_or_else(malformed)?,
        })
    }

    /// The content of the file. A provider wraps all keys with its current one.
    pub fn text(&self) -> Result<String, Failure> {
        let plain = self.keyring.to_text();
        let Some(kms) = &self.kms else { return Ok(plain) };
        Ok(format!("kms {kms}\n{}", converted(&plain, |key| kms.wrap(key))?))
    }

    /// Replaces the file. It is durable before any object is encrypted with a new key.
    pub fn write(&self, dir: &Path) -> Result<(), Failure> {
        let path = dir.join(NAME);
        let written = access::private_file::write(&path, self.text()?.as_bytes());

        written.map_err(|error| {
            crate::data_dir::explained(dir, &format!("cannot write {}", path.display()), &error)
        })
    }
}

fn unwrapped(kms: &KmsProvider, keys: &str) -> Result<String, Failure> {
    converted(keys, |key| kms.unwrap(key))
}

/// The same lines with other bytes.
fn converted(keys: &str, convert: impl Fn(&[u8]) -> Result<Vec<u8>, Failure>) -> Result<String, Failure> {
    let line = |line: &str| {
        let (id, key) = line.trim().split_once(' ').ok_or_else(malformed)?;

        Ok(format!(
            "{id} {}\n",
            STANDARD.encode(convert(&STANDARD.decode(key).map_err(|_| malformed())?)?)
        ))
    };

    keys.lines()
        .filter(|line| !line.trim().is_empty())
        .map(line)
        .collect()
}

fn malformed() -> Failure {
    Failure::new(FailureCode::Other, "cannot read the key that encrypts Secrets")
        .why(format!("no encryption keys in {NAME}"))
        .fix("copy the file from another server of the cluster, or from the exported keys")
}
