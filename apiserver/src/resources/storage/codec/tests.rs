//! Stored bytes of this server, of another one and of none.

use super::*;
use crate::resources::catalog::Catalog;

#[test]
fn a_list_item_omits_kind_and_api_version() {
    let tree = json!({"kind": "ConfigMap", "apiVersion": "v1", "metadata": {"name": "a", "resourceVersion": "3"}, "data": {"k": "v"}});
    let prefix = crate::resources::catalog::prefix("ConfigMap", "v1");
    let PrintedObject { bytes, metadata, .. } = PrintedObject::of(&prefix, &tree);
    assert_eq!(&bytes[metadata.clone()], br#"{"name":"a"}"#);
    let mut out = Vec::new();

    splice(
        &bytes.clone().into(),
        metadata.start + 1,
        Revision(7),
        true,
        &mut out,
    );

    assert_eq!(
        String::from_utf8_lossy(&out),
        r#"{"metadata":{"resourceVersion":"7","name":"a"},"data":{"k":"v"}}"#
    );

    let mut whole = Vec::new();

    splice(
        &bytes.clone().into(),
        metadata.start + 1,
        Revision(7),
        false,
        &mut whole,
    );

    let read: Tree = serde_json::from_slice(&whole).expect("JSON");
    assert_eq!(read["metadata"]["resourceVersion"], "7");
    assert_eq!(read["kind"], "ConfigMap");
}

fn pods() -> Arc<ServedKind> {
    Catalog::built_in().find("", "v1", "pods").unwrap().clone()
}

fn stored(codec: &StorageCodec, tree: &Tree) -> Entry {
    Entry::new(
        codec.object(&pods(), Key::new("pods", "a", "b"), tree).unwrap(),
        Revision(7),
        Revision(7),
    )
}

fn edited(entry: &Entry, from: &str, to: &str) -> Entry {
    let bytes = String::from_utf8_lossy(&entry.object.bytes.read())
        .replace(from, to)
        .into();

    Entry::new(
        StoredObject {
            bytes,
            ..entry.object.clone()
        },
        Revision(7),
        Revision(7),
    )
}

#[test]
fn only_canonical_bytes_are_trusted() {
    let codec = StorageCodec::new(None, false);
    let kind = pods();

    let own = stored(
        &codec,
        &json!({"metadata": {"name": "b"}, "spec": {"os": {"a": 1, "b": 2}}}),
    );

    assert!(
        !codec.is_too_deep(&own) && own.is_canonical(),
        "the codec knows its own text"
    );

    let expected = codec.tree(&kind, &own, Revision(7)).unwrap().to_string();

    assert!(
        expected.ends_with(r#""resourceVersion":"7"},"spec":{"os":{"a":1,"b":2}}}"#),
        "{expected}"
    );

    let other = StorageCodec::new(None, false);

    for (to, is_canonical) in [
        (r#""a":1,"b":2"#, true),
        (r#""b":2,"a":1"#, false),
        (r#""a": 1,"b":2"#, false),
    ] {
        let entry = edited(&own, r#""a":1,"b":2"#, to);
        assert!(!other.is_too_deep(&entry) && !entry.is_canonical());

        for _ in 0..2 {
            assert_eq!(
                other.tree(&kind, &entry, Revision(7)).unwrap().to_string(),
                expected
            );

            assert_eq!(entry.is_canonical(), is_canonical, "{to}");
        }
    }

    let zero = stored(
        &codec,
        &json!({"metadata": {"name": "b"}, "spec": {"priority": -0.0}}),
    );

    assert_eq!(
        codec.tree(&kind, &zero, Revision(7)).unwrap()["spec"],
        json!({"priority": 0.0})
    );

    assert!(!zero.is_canonical());
}

#[test]
fn malformed_bytes_give_an_error_at_once() {
    let codec = StorageCodec::new(None, false);
    let kind = pods();
    let own = stored(&codec, &json!({"metadata": {"labels": {"a": "b"}, "name": "b"}}));
    let entry = edited(&own, r#""a":"b""#, r#""a";"b""#);

    for _ in 0..2 {
        let Err(ApiError::Internal(why)) = codec.tree(&kind, &entry, Revision(7)) else {
            panic!("it was read")
        };

        assert!(why.contains("expected `:` at line 1"), "{why}");
        assert!(codec.deleted_version(&entry).is_err() && codec.is_malformed(&entry.object));
    }
}

#[test]
fn only_the_field_marks_a_deletion() {
    let codec = StorageCodec::new(None, false);
    let time = "2026-01-01T00:00:00Z";
    let mark = json!({"deletionTimestamp": time});

    for (metadata, expected) in [
        (json!({"name": "b"}), None),
        (json!({"labels": mark}), None),
        (mark, time.parse().ok()),
    ] {
        assert_eq!(
            codec
                .deleted_version(&stored(&codec, &json!({"metadata": metadata})))
                .unwrap(),
            expected
        );
    }
}

#[test]
fn the_depth_of_an_unparsed_map_counts() {
    let codec = StorageCodec::new(None, false);
    let kind = pods();

    for (levels, fits) in [(OBJECT.depth - 1, true), (OBJECT.depth, false)] {
        let spec = format!("{}1{}", r#"{"a":"#.repeat(levels), "}".repeat(levels));
        let mut tree = json!({"metadata": {"name": "b"}});
        tree["spec"] = json_tree::Map::from_text(spec.into()).into();

        assert_eq!(
            codec.object(&kind, Key::new("pods", "a", "b"), &tree).is_ok(),
            fits
        );
    }
}
