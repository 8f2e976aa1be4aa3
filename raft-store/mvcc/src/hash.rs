//! The order-independent hash of the state: the sum of one digest per stored object.
//!
//! It is compared after a restart, after the installation of a snapshot and between members. It detects corruption and
//! divergence, but does not protect against an attacker who constructs collisions.

use std::fmt;

use sha2::{Digest as _, Sha256};

use crate::fields::delimited;
use crate::types::{Object, Revision};

/// SHA-256 of one stored version in canonical form, as four numbers of 64 bits.
pub(crate) type Digest = [u64; 4];

/// Hashes the canonical form of a stored version: the length of its protobuf encoding without the object's bytes, that
/// encoding, then the bytes. Large objects are therefore hashed without being copied.
pub(crate) fn digest(object: &Object, revision: Revision, created: Revision) -> Digest {
    let mut header = Vec::with_capacity(512);
    delimited(&mut header, |fields| fields.version(object, &[], revision, created));
    let hash = Sha256::new().chain_update(&header).chain_update(&object.bytes).finalize();
    let mut lanes = [0; 4];
    for (lane, chunk) in lanes.iter_mut().zip(hash.chunks_exact(8)) {
        *lane = u64::from_le_bytes(chunk.try_into().expect("chunks of eight bytes"));
    }
    lanes
}

/// The sum of the digests of all stored versions. The order of additions and removals does not matter, so two members
/// that store the same versions have the same hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct StateHash(Digest);

impl StateHash {
    /// The version of the algorithm: canonical form, digest and sum. Hashes of different forms cannot be compared.
    pub const FORM: u32 = 1;

    pub(crate) fn add(&mut self, digest: &Digest) {
        for (lane, other) in self.0.iter_mut().zip(digest) {
            *lane = lane.wrapping_add(*other);
        }
    }

    pub(crate) fn remove(&mut self, digest: &Digest) {
        for (lane, other) in self.0.iter_mut().zip(digest) {
            *lane = lane.wrapping_sub(*other);
        }
    }

    /// The hash as bytes, for snapshots and peers.
    pub fn to_bytes(self) -> [u8; 32] {
        let mut bytes = [0; 32];
        for (chunk, lane) in bytes.chunks_exact_mut(8).zip(self.0) {
            chunk.copy_from_slice(&lane.to_le_bytes());
        }
        bytes
    }
}

impl StateHash {
    /// Reads the output of [`StateHash::to_bytes`]; `None` if the length differs.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let bytes: &[u8; 32] = bytes.try_into().ok()?;
        let mut lanes = [0; 4];
        for (lane, chunk) in lanes.iter_mut().zip(bytes.chunks_exact(8)) {
            *lane = u64::from_le_bytes(chunk.try_into().expect("chunks of eight bytes"));
        }
        Some(Self(lanes))
    }
}

impl fmt::Display for StateHash {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|lane| write!(formatter, "{lane:016x}"))
    }
}
