//! Estimates the memory of the tree that a document becomes, without building it. The estimates count punctuation, also that
//! inside of strings, so they are rather too high than too low.

use serde::de::IgnoredAny;

/// Memory of a map with its first members, and of any other value.
const MAP_BYTES: usize = 640;
const VALUE_BYTES: usize = 64;
/// What the aliases of a YAML document or the copies of a JSON patch may add, by the limits in `schema::budget`.
const GROWTH_BYTES: usize = 19 << 20;
/// The bytes before the first message of a body in protobuf.
const MAGIC_BYTES: usize = 4;
/// Nesting of messages that is followed. Below it, each byte counts as if it began a message.
const DEPTH_MAX: usize = 32;

/// The weight of a request body with this media type.
pub(crate) fn of_body(media: &str, bytes: &[u8]) -> usize {
    match media {
        "application/json" | "application/merge-patch+json" | "application/strategic-merge-patch+json" => {
            of_json(bytes)
        }
        "application/vnd.kubernetes.protobuf" => of_protobuf(bytes),
        _ => of_any(&media.to_ascii_lowercase(), bytes),
    }
}

fn of_protobuf(bytes: &[u8]) -> usize {
    bytes.len() + of_message(bytes.get(MAGIC_BYTES..).unwrap_or_default(), 0)
}

/// The weight for a media type in lower case.
fn of_any(media: &str, bytes: &[u8]) -> usize {
    if media.contains("protobuf") {
        return of_protobuf(bytes);
    }

    // Clients send JSON for server-side apply, whose media type is YAML.
    if media.contains("yaml") && serde_json::from_slice::<IgnoredAny>(bytes).is_err() {
        return of_yaml(bytes);
    }

    // The name of an operation can be written with escapes.
    let may_copy = |four: &[u8]| four == b"copy" || four == b"u006" || four == b"u007";
    let copies = media.contains("json-patch") && bytes.windows(4).any(may_copy);
    of_json(bytes) + if copies { GROWTH_BYTES } else { 0 }
}

/// The weight of a document in JSON, such as a stored object.
pub(crate) fn of_json(bytes: &[u8]) -> usize {
    let more = |byte: u8, weight: usize| memchr::memchr_iter(byte, bytes).count() * (weight - 1);
    bytes.len() + more(b'{', MAP_BYTES) + more(b'[', 2 * VALUE_BYTES) + more(b',', VALUE_BYTES)
}

fn of_yaml(bytes: &[u8]) -> usize {
    let weight = |byte: &u8| match byte {
        b'{' | b':' | b'?' => MAP_BYTES,
        b'[' | b'-' => 2 * VALUE_BYTES,
        b',' => VALUE_BYTES,
        _ => 1,
    };

    let has_aliases = bytes.contains(&b'&') && bytes.contains(&b'*');
    bytes.iter().map(weight).sum::<usize>() + if has_aliases { GROWTH_BYTES } else { 0 }
}

/// Without the schema, each field with a length counts as a message, as far as it can be read as one.
fn of_message(mut bytes: &[u8], depth: usize) -> usize {
    if depth > DEPTH_MAX {
        return bytes.len() * MAP_BYTES;
    }

    let mut weight = 0;

    while let Some(tag) = varint(&mut bytes) {
        let length = match tag & 7 {
            0 => varint(&mut bytes).map(|_| 0),
            1 => Some(8),
            2 => varint(&mut bytes),
            3 | 4 => Some(0),
            5 => Some(4),
            _ => None,
        };

        let Some((field, rest)) = length.and_then(|length| bytes.split_at_checked(length)) else {
            break;
        };

        weight += if tag & 7 == 2 {
            MAP_BYTES + of_message(field, depth + 1)
        } else {
            VALUE_BYTES
        };

        bytes = rest;
    }

    weight
}

#[inline(always)]
fn varint(bytes: &mut &[u8]) -> Option<usize> {
    if let [first @ ..0x80, rest @ ..] = *bytes {
        *bytes = rest;
        return Some(usize::from(*first));
    }

    long_varint(bytes)
}

fn long_varint(bytes: &mut &[u8]) -> Option<usize> {
    let (digits, rest) = bytes.split_at(bytes.iter().take(10).position(|byte| *byte < 0x80)? + 1);
    *bytes = rest;

    Some(
        digits
            .iter()
            .rev()
            .fold(0, |number, digit| number << 7 | usize::from(digit & 0x7f)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_byte_has_its_weight_under_every_spelling_of_a_media_type() {
        let weight = |byte: &u8| match byte {
            b'{' => MAP_BYTES,
            b'[' => 2 * VALUE_BYTES,
            b',' => VALUE_BYTES,
            _ => 1,
        };

        let random = raft_store::Env::seeded(1).random;

        for length in 0..300 {
            let bytes: Vec<_> = (0..length)
                .map(|_| b"{[,}]a\x0a\x02"[random.next() as usize % 8])
                .collect();

            let random_bytes: Vec<_> = (0..length % 12).map(|_| random.next() as u8).collect();
            let mut short = &random_bytes[..];
            let mut long = &random_bytes[..];
            assert_eq!((varint(&mut short), short), (long_varint(&mut long), long));
            assert_eq!(of_json(&bytes), bytes.iter().map(weight).sum::<usize>());

            for media in [
                "json",
                "merge-patch+json",
                "strategic-merge-patch+json",
                "vnd.kubernetes.protobuf",
            ] {
                let media = format!("application/{media}");

                assert_eq!(
                    of_body(&media, &bytes),
                    of_body(&media.to_uppercase(), &bytes),
                    "{media}"
                );
            }
        }
    }
}
