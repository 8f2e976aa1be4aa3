//! The index of a generation, which finds the changes of an object, a namespace or a resource.
//!
//! ```text
//! n <resource> 0 <namespace> 0 <bucket u8> <first revision u64>   (<length> <name> <revision minus the first>)*, in varints
//! o <resource> 0 <namespace> 0 <name> 0 <revision u64>            this and further revisions of the object, 8 bytes each
//! ```
//!
//! The bucket of a name is its CRC-32 modulo [`BUCKETS`]. A value for each object would cost an insertion into sled for most
//! changes, which takes longer than all other work for them. Formats 1 and 2 did that with the keys `o`, which are still read.

use std::collections::BTreeMap;
use std::io;

use mvcc::{Key, Revision};
use prost::encoding::{decode_varint, encode_varint};

use super::record::damaged;

/// A question about one object reads this fraction of the index of its resource and namespace. It must never change.
const BUCKETS: usize = 16;
/// A value ends with the change that exceeds this size.
const VALUE_BYTES: usize = 8 << 10;
/// The memory that sled takes for a value besides its bytes.
const OVERHEAD_BYTES: usize = 1 << 10;

/// Gets a change, with a value that identifies its object.
pub(super) type IndexVisitor<'a> = &'a mut dyn FnMut(&[u8], Revision);

/// The first revision of a value, and the value.
type IndexChunk = (u64, Vec<u8>);

fn bucket(name: &str) -> u8 {
    u8::try_from(crc32fast::hash(name.as_bytes()) as usize % BUCKETS).expect("there are few buckets")
}

fn prefix(tag: u8, parts: &[&str]) -> Vec<u8> {
    let mut prefix = vec![tag];

    for part in parts {
        prefix.extend_from_slice(part.as_bytes());
        prefix.push(0);
    }

    prefix
}

/// The values for new changes, by resource, namespace and bucket.
#[derive(Default)]
pub(super) struct IndexAdditions<'a>(BTreeMap<[&'a str; 2], [Vec<IndexChunk>; BUCKETS]>);

impl<'a> IndexAdditions<'a> {
    /// Adds the next change.
    pub(super) fn add(&mut self, key: &'a Key, revision: Revision) {
        let buckets = self.0.entry([&key.resource, &key.namespace]).or_default();
        let values = &mut buckets[usize::from(bucket(&key.name))];

        if values.last().is_none_or(|(_, value)| value.len() >= VALUE_BYTES) {
            values.push((revision.0, Vec::new()));
        }

        let (first, value) = values.last_mut().expect("added above");
        encode_varint(key.name.len() as u64, value);
        value.extend_from_slice(key.name.as_bytes());
        encode_varint(revision.0 - *first, value);
    }

    /// Returns an estimate of the cache that the values have filled, in bytes.
    pub(super) fn write(self, tree: &sled::Tree) -> io::Result<usize> {
        let mut cached = 0;

        for (place, buckets) in self.0 {
            let place = prefix(b'n', &place);

            for (bucket, values) in (0_u8..).zip(buckets) {
                for (first, value) in values {
                    cached += value.len() + OVERHEAD_BYTES;
                    tree.insert([&place[..], &[bucket], &first.to_be_bytes()].concat(), value)?;
                }
            }
        }

        Ok(cached)
    }
}

/// Visits each change of a resource, optionally followed by a namespace and a name. A change may be visited twice.
pub(super) fn find(tree: &sled::Tree, parts: &[&str], visit: IndexVisitor<'_>) -> io::Result<()> {
    for found in tree.scan_prefix(prefix(b'o', parts)) {
        let (key, revisions) = found?;
        let object = key.get(1..key.len().saturating_sub(9)).ok_or_else(too_short)?;

        for bytes in revisions.as_chunks().0 {
            visit(object, Revision(u64::from_be_bytes(*bytes)));
        }
    }

    let wanted = parts.get(2);
    let mut start = prefix(b'n', &parts[..parts.len().min(2)]);
    start.extend(wanted.map(|name| bucket(name)));

    for found in tree.scan_prefix(start) {
        let (key, value) = found?;

        let Some(([_, place @ .., _], first)) = key.split_last_chunk() else {
            return Err(too_short());
        };

        let mut object = place.to_vec();
        let mut rest = &value[..];

        while !rest.is_empty() {
            let length = usize::try_from(decode_varint(&mut rest).map_err(damaged)?).map_err(damaged)?;
            let name = rest.split_off(..length).ok_or_else(too_short)?;

            let revision =
                u64::from_be_bytes(*first).saturating_add(decode_varint(&mut rest).map_err(damaged)?);

            if wanted.is_none_or(|wanted| wanted.as_bytes() == name) {
                object.truncate(place.len());
                object.extend_from_slice(name);
                visit(&object, Revision(revision));
            }
        }
    }

    Ok(())
}

fn too_short() -> io::Error {
    damaged("an entry of the index is too short")
}
