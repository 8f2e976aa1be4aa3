//! Texts for the decoders: aliases, repeated keys, nesting and many small values.

use schema::budget::DOCUMENT;
use schema::decode::{self, BodySyntax};
use schema::protobuf;

use super::{depth, pick, size, within};
use crate::mutate::SplitMix64;

/// A document in JSON, YAML or protobuf, as any value and as a pod.
pub(super) fn decoders(numbers: &mut SplitMix64) {
    let generate = pick(numbers, &[aliases, aliases, repeated, messages]);
    let text = generate(numbers);

    println!(
        "{} bytes: {}",
        text.len(),
        text[..text.len().min(400)].escape_ascii()
    );

    let pod = schema::kind("", "v1", "Pod").expect("a built-in kind");

    within(text.len(), || {
        let binary = || protobuf::decode(&pod.name, &text).ok();

        let plain = [decode::json, decode::yaml]
            .into_iter()
            .filter_map(|read| Some(read(&text).ok()?.0));

        for tree in plain.chain(std::iter::once_with(binary).flatten()) {
            assert_eq!(DOCUMENT.check(&tree), Ok(()));
            let json = tree.to_string();
            drop(tree);
            serde_json::from_str::<schema::Tree>(&json).expect("an accepted tree can be decoded again");
        }

        for syntax in [BodySyntax::Json, BodySyntax::Yaml] {
            let _ = decode::typed(pod, syntax, &text);
        }
    });
}

pub(super) fn nested(open: &str, inner: &str, close: &str, levels: usize) -> String {
    [&open.repeat(levels), inner, &close.repeat(levels)].concat()
}

/// YAML in which each anchor uses the one before: many times, below many levels, as a key, or merged into a map.
pub(super) fn aliases(numbers: &mut SplitMix64) -> Vec<u8> {
    let bytes = size(numbers);
    let anchors = 1 + numbers.below(40);

    let first = [
        format!("\"{}\"", "x".repeat(bytes / 2)),
        "{a: {b: c}}".to_owned(),
        format!("[{}]", "{a: b},".repeat(bytes / 14)),
    ];

    let mut text = format!("a0: &a0 {}\n", pick(numbers, &first));

    for number in 1..=anchors {
        let alias = format!("*a{} ", number - 1);
        let share = bytes / 2 / anchors;

        let value = match numbers.below(6) {
            0 => format!("[{alias},{alias}]"),
            1 => format!("[{}]", format!("{alias},").repeat(share / 6)),
            2 => nested("{a: ", &alias, "}", depth(numbers).min(share / 5).max(1)),
            3 => format!(
                "{{<<: [{}], k{number}: 1}}",
                format!("{alias},").repeat(1 + share / 6)
            ),
            4 => format!("{{{}}}", format!("{alias}: 1,").repeat(share / 9)),
            _ => format!(
                "[{}]",
                nested("&inner [", &alias, "]", depth(numbers).min(share / 9))
            ),
        };

        text += &format!("a{number}: &a{number} {value}\n");
    }

    text.into_bytes()
}

/// JSON that repeats one small piece, below a long key or many levels, at a place that a pod has or not.
fn repeated(numbers: &mut SplitMix64) -> Vec<u8> {
    let bytes = size(numbers);

    let [open, piece, last, close] = pick(
        numbers,
        &[
            ["{", "\"a\":1,", "\"a\":1", "}"],
            ["[", "{\"\":0},", "0", "]"],
            ["[", "{},", "{}", "]"],
            ["[", "null,", "null", "]"],
            ["[", "{\"a\":1,\"a\":1},", "{}", "]"],
            ["[", "[[[[]]]],", "[]", "]"],
        ],
    );

    let many = [open, &*piece.repeat(bytes / 2 / piece.len()), last, close].concat();

    let text = match numbers.below(5) {
        0 => format!("{{\"{}\":{many}}}", "x".repeat(bytes / 2)),
        1 => nested("{\"a\":", &many, "}", depth(numbers)),
        2 => format!(
            "{{\"metadata\":{{\"managedFields\":[{{\"fieldsV1\":{}}}]}}}}",
            nested("{\"f:a\":", &many, "}", depth(numbers))
        ),
        3 => format!("{{\"metadata\":{{\"ownerReferences\":{many}}}}}"),
        _ => format!("{{\"spec\":{{\"containers\":{many}}}}}"),
    };

    text.into_bytes()
}

/// The message of a pod whose spec repeats a field of a few bytes: volumes (1) or containers (2), empty or with an empty message.
fn messages(numbers: &mut SplitMix64) -> Vec<u8> {
    let piece = *pick(
        numbers,
        &[
            &b"\x0a\x00"[..],
            b"\x12\x00",
            b"\x12\x02\x42\x00",
            b"\x12\x02\x32\x00",
        ],
    );

    let spec = piece.repeat(size(numbers) / piece.len());
    let mut message = Vec::new();
    prost::encoding::bytes::encode(2, &spec, &mut message);
    message
}
