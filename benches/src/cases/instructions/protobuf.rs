//! Makes protobuf bodies out of the server's own responses, so that the benchmark needs no encoder.

use anyhow::Context as _;

pub(super) const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";
const MAGIC: &[u8] = b"k8s\0";

/// The pod that a PodTemplate describes. A template has the field numbers of a pod.
pub(super) fn pod_of(template: &[u8]) -> anyhow::Result<Vec<u8>> {
    let pod = template
        .strip_prefix(MAGIC)
        .and_then(|envelope| field(field(envelope, 2)?, 2));

    let kind = [delimited(1, b"v1"), delimited(2, b"Pod")].concat();

    Ok([
        MAGIC,
        &delimited(1, &kind),
        &delimited(2, pod.context("the response is no PodTemplate")?),
    ]
    .concat())
}

/// An object in which the time of `seconds` since 1970 has become one second later.
pub(super) fn one_second_later(object: &[u8], seconds: usize) -> anyhow::Result<Vec<u8>> {
    let old = varint(seconds);
    let new = varint(seconds + 1);

    let at = object
        .windows(old.len())
        .position(|bytes| bytes == old)
        .context("the object lacks the time")?;

    Ok([&object[..at], &new, &object[at + old.len()..]].concat())
}

/// A field of a message in which all fields have a length.
fn field(mut message: &[u8], number: usize) -> Option<&[u8]> {
    loop {
        let tag = take_varint(&mut message)?;
        let length = take_varint(&mut message)?;
        let (content, rest) = message.split_at_checked(length)?;

        if tag >> 3 == number {
            return Some(content);
        }

        message = rest;
    }
}

fn delimited(number: usize, content: &[u8]) -> Vec<u8> {
    [&varint(number << 3 | 2), &varint(content.len()), content].concat()
}

fn varint(mut number: usize) -> Vec<u8> {
    let mut bytes = Vec::new();

    while number >= 0x80 {
        bytes.push(number.to_le_bytes()[0] | 0x80);
        number >>= 7;
    }

    bytes.push(number.to_le_bytes()[0]);
    bytes
}

fn take_varint(bytes: &mut &[u8]) -> Option<usize> {
    let (digits, rest) = bytes.split_at(bytes.iter().position(|byte| *byte < 0x80)? + 1);
    *bytes = rest;

    Some(
        digits
            .iter()
            .rfold(0, |number, digit| number << 7 | usize::from(digit & 0x7f)),
    )
}
