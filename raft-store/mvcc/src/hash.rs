//! The order-independent hash of the state: the sum of one digest per stored object.
//!
//! It is compared after a restart, after the installation of a snapshot and between members. It detects corruption and
//! divergence, but does not protect against an attacker who constructs collisions.

use std::fmt;

use sha2::{Digest as _, Sha256};
use twox_hash::{XxHash3_64, XxHash3_128};

use crate::earlier_levels::COMPACT_STATE;
use crate::fields::delimited;
use crate::types::{Revision, StoredObject};

/// The algorithm of the state hash: canonical form, digest and sum. Hashes of different forms cannot be compared. Members send
/// each other its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HashForm {
    /// Four sums of 64 bits over SHA-256.
    Sha256 = 1,
    /// Two sums of 64 bits over XXH3-128, followed by zeros.
    Xxh3 = 2,
}

/// The sum of the digests of all stored versions. The order of additions and removals does not matter, so two members
/// that store the same versions have the same hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct StateHash([u64; 4]);

/// The checksum of a file, with the algorithm of a form.
pub struct Checksum(Hasher);

enum Hasher {
    Sha256(Sha256),
    Xxh3(Box<XxHash3_128>),
}

impl HashForm {
    /// The form that the members of a cluster use at a feature level.
    pub fn at(feature_level: u32) -> Self {
        if feature_level >= COMPACT_STATE {
            Self::Xxh3
        } else {
            Self::Sha256
        }
    }
}

impl StateHash {
    pub(crate) fn add(&mut self, digest: &[u64]) {
        for (lane, other) in self.0.iter_mut().zip(digest) {
            *lane = lane.wrapping_add(*other);
        }
    }

    pub(crate) fn remove(&mut self, digest: &[u64]) {
        for (lane, other) in self.0.iter_mut().zip(digest) {
            *lane = lane.wrapping_sub(*other);
        }
    }

    /// The hash as bytes, for snapshots and peers.
    pub fn to_bytes(self) -> [u8; 32] {
        let mut bytes = [0; 32];

        for (chunk, lane) in bytes.as_chunks_mut().0.iter_mut().zip(self.0) {
            *chunk = lane.to_le_bytes();
        }

        bytes
    }

    /// Reads the output of [`StateHash::to_bytes`]; `None` if the length differs.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        Some(Self(lanes(bytes.try_into().ok()?)))
    }
}

/// The forms differ in length: [`HashForm::Xxh3`] is shown without its zeros.
impl fmt::Display for StateHash {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_short = self.0[2..] == [0, 0] && *self != Self::default();

        self.0[..if is_short { 2 } else { 4 }]
            .iter()
            .try_for_each(|lane| write!(formatter, "{lane:016x}"))
    }
}

impl Checksum {
    /// The checksum of no bytes.
    pub fn new(form: HashForm) -> Self {
        Self(match form {
            HashForm::Sha256 => Hasher::Sha256(Sha256::new()),
            HashForm::Xxh3 => Hasher::Xxh3(Box::default()),
        })
    }

    /// The form whose algorithm it uses.
    pub fn form(&self) -> HashForm {
        match self.0 {
            Hasher::Sha256(_) => HashForm::Sha256,
            Hasher::Xxh3(_) => HashForm::Xxh3,
        }
    }

    /// Adds the next bytes.
    pub fn update(&mut self, bytes: &[u8]) {
        match &mut self.0 {
            Hasher::Sha256(hasher) => hasher.update(bytes),
            Hasher::Xxh3(hasher) => hasher.write(bytes),
        }
    }

    /// The checksum of the bytes so far. XXH3-128 is big-endian, and is followed by zeros.
    pub fn value(&self) -> [u8; 32] {
        match &self.0 {
            Hasher::Sha256(hasher) => hasher.clone().finalize().into(),
            Hasher::Xxh3(hasher) => {
                let mut value = [0; 32];
                value[..16].copy_from_slice(&hasher.finish_128().to_be_bytes());
                value
            }
        }
    }
}

/// The digest of a version whose content is `text`, in the form [`HashForm::Xxh3`]. It hashes the hash of the content and all other
/// fields, with the length of each list and string.
pub(crate) fn xxh3(object: &StoredObject, text: &[u8], revision: Revision, created: Revision) -> [u64; 2] {
    let StoredObject {
        key,
        uid,
        version,
        sealing,
        labels,
        attributes,
        owners,
        metadata,
        revision_at,
        bytes: _,
    } = object;

    let mut all = Vec::with_capacity(1024);
    all.extend_from_slice(&XxHash3_128::oneshot(text).to_le_bytes());

    [revision, created]
        .iter()
        .for_each(|revision| all.extend_from_slice(&revision.0.to_le_bytes()));

    let counts =
        [sealing.iter().len(), labels.len(), attributes.len(), owners.len()].map(|count| count as u32);

    for number in [metadata.start, metadata.end, *revision_at].iter().chain(&counts) {
        all.extend_from_slice(&number.to_le_bytes());
    }

    let mut add = |text: &str| {
        all.extend_from_slice(&(text.len() as u32).to_le_bytes());
        all.extend_from_slice(text.as_bytes());
    };

    [&key.resource, &key.namespace, &key.name, uid, version]
        .into_iter()
        .for_each(|text| add(text));

    sealing.iter().chain(owners).for_each(|text| add(text));

    for (name, value) in labels.iter().chain(attributes) {
        add(name);
        add(value);
    }

    let digest = XxHash3_128::oneshot(&all);
    [digest as u64, (digest >> 64) as u64]
}

/// The digest in the form [`HashForm::Sha256`]. It hashes the length of the version's protobuf encoding without the object's bytes,
/// that encoding, then the bytes.
pub(crate) fn sha256(object: &StoredObject, revision: Revision, created: Revision) -> [u64; 4] {
    let mut header = Vec::with_capacity(512);

    delimited(&mut header, |fields| {
        fields.version(object, None, revision, created)
    });

    lanes(
        &Sha256::new()
            .chain_update(&header)
            .chain_update(object.bytes.read())
            .finalize()
            .into(),
    )
}

/// Hashes a name for tables in memory. The seed may be the hash of another name.
#[inline(never)]
pub(crate) fn mix(seed: u64, name: &str) -> u64 {
    XxHash3_64::oneshot_with_seed(seed, name.as_bytes())
}

fn lanes(bytes: &[u8; 32]) -> [u64; 4] {
    std::array::from_fn(|lane| u64::from_le_bytes(bytes.as_chunks().0[lane]))
}
