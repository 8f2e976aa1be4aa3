//! Large and deep inputs. Fuzzers prefer small inputs and do not find them.
//!
//! Each input is below the body limit of 3 MiB. None may panic, overflow the stack (a test thread has 2 MiB, like a
//! worker of the server) or take more than linear time. Only the limit of the test suite bounds the time.

use json_tree::json;
use schema::decode::{self, BodySyntax};
use schema::selectors::{fields, labels};
use schema::{Schema, patch, protobuf};

const BODY_BYTES_MAX: usize = 3 << 20;

fn pod() -> &'static Schema {
    schema::kind("", "v1", "Pod").expect("a built-in kind")
}

fn nested(open: &str, middle: &str, close: &str, depth: usize) -> String {
    format!("{}{middle}{}", open.repeat(depth), close.repeat(depth))
}

/// Decodes a body in all formats. The results do not matter here.
fn read(body: &str) {
    assert!(body.len() <= BODY_BYTES_MAX, "{} bytes", body.len());

    for syntax in [BodySyntax::Json, BodySyntax::Yaml] {
        let _ = decode::typed(pod(), syntax, body.as_bytes());
    }

    for definition in ["io.k8s.api.core.v1.Pod", "io.k8s.api.core.v1.ConfigMap"] {
        let _ = protobuf::decode(definition, body.as_bytes());
        let mut out = Vec::new();

        let _ = protobuf::ProtobufEncoder::of(definition)
            .expect("a known one")
            .encode(body.as_bytes(), &mut out);
    }
}

fn read_selector(text: &str) {
    let _ = labels::ParsedLabelSelector::parse(text);
    let _ = fields::FieldSelector::parse(text);
}

#[test]
fn brackets_without_an_end() {
    read(&"[".repeat(BODY_BYTES_MAX));
    read(&"{\"a\":".repeat(BODY_BYTES_MAX / 5));
    read(&"- ".repeat(BODY_BYTES_MAX / 2));
    read_selector(&"(".repeat(BODY_BYTES_MAX));
}

#[test]
fn a_hundred_thousand_levels() {
    read(&nested("[", "1", "]", 100_000));
    read(&nested("{\"a\":", "1", "}", 100_000));
    read(&format!("{{\"spec\":{}}}", nested("{\"a\":", "1", "}", 100_000)));

    read(&format!(
        "{{\"metadata\":{{\"managedFields\":[{{\"fieldsV1\":{}}}]}}}}",
        nested("{\"f:a\":", "{}", "}", 100_000)
    ));
}

/// As deep as Go reads: an accepted tree must also be compared, patched, encoded and dropped without an overflow.
#[test]
fn as_deep_as_accepted() {
    for depth in [100, 1_000, 5_000, 9_990] {
        let fields = nested("{\"f:a\":", "{}", "}", depth);
        let body = format!("{{\"metadata\":{{\"managedFields\":[{{\"fieldsV1\":{fields}}}]}}}}");
        read(&body);

        let Ok((tree, _)) = decode::json(body.as_bytes()) else {
            continue;
        };

        let _ = tree.to_string();
        let _ = patch::merge(&tree, &tree);
        let _ = patch::strategic(pod(), &tree, &tree);

        let _ = patch::json(
            &tree,
            &json!([{"op": "copy", "from": "/metadata", "path": "/spec"}]),
        );

        let _ = patch::go_text(&tree);
        let _ = schema::fields::FieldSet::from_tree(&tree);
        let _ = schema::fields::of(pod(), &tree);
        let _ = schema::semantic_equal(&tree, &tree.clone());
    }
}

#[test]
fn many_keys() {
    let same = "\"a\":1,".repeat(BODY_BYTES_MAX / 6 - 2);
    read(&format!("{{{same}\"a\":1}}"));
    let others: String = (0..200_000).map(|key| format!("\"k{key}\":1,")).collect();
    read(&format!("{{{others}\"a\":1}}"));
    read(&format!("{{\"spec\":{{{others}\"a\":1}}}}"));
    let lines: String = (0..200_000).map(|key| format!("k{key}: 1\n")).collect();
    read(&lines);
}

#[test]
fn long_lists() {
    read(&format!(
        "{{\"metadata\":{{\"finalizers\":[{}\"a\"]}}}}",
        "\"a\",".repeat(BODY_BYTES_MAX / 4 - 20)
    ));

    read(&format!(
        "{{\"spec\":{{\"containers\":[{}{{}}]}}}}",
        "{},".repeat(BODY_BYTES_MAX / 3 - 20)
    ));

    read_selector(&format!("a in ({}b)", "b,".repeat(BODY_BYTES_MAX / 2 - 10)));
    read_selector(&"a=b,".repeat(BODY_BYTES_MAX / 4));
    read_selector(&"a,".repeat(BODY_BYTES_MAX / 2));
}

/// Merges two long lists whose items are matched by a key.
#[test]
fn long_lists_meet() {
    let containers = |from: usize| -> Vec<_> {
        (from..from + 10_000)
            .map(|name| json!({"name": format!("c{name}"), "image": "a"}))
            .collect()
    };

    let old = json!({"spec": {"containers": containers(0)}});
    let new = json!({"spec": {"containers": containers(5_000)}});
    let merged = patch::strategic(pod(), &old, &new).expect("two lists of containers");

    assert_eq!(
        merged["spec"]["containers"].as_array().map(Vec::len),
        Some(15_000)
    );
}

/// Finds the items that occur twice in a long list whose items are matched by a key.
#[test]
fn the_paths_of_a_long_list() {
    let containers: Vec<_> = (0..100_000)
        .map(|name| json!({"name": format!("c{name}")}))
        .collect();

    let paths = schema::fields::of(pod(), &json!({"spec": {"containers": containers}})).to_tree();

    assert_eq!(
        paths["f:spec"]["f:containers"]
            .as_object()
            .map(json_tree::Map::len),
        Some(100_000)
    );
}

/// An empty `$setElementOrder` for a list of old and new items. The new items have no position among the old ones. A
/// comparison that treats them as equal to all others would not be a valid order for a sort.
#[test]
fn an_order_of_nothing() {
    let container = |name: usize| json!({"name": format!("c{name}"), "image": "a"});
    let old: Vec<_> = (0..60).map(container).collect();

    let new: Vec<_> = (0..60)
        .flat_map(|at| [container(at * 37 % 60), container(60 + at)])
        .collect();

    let old = json!({"spec": {"containers": old}});
    let new = json!({"spec": {"$setElementOrder/containers": [], "containers": new}});
    let merged = patch::strategic(pod(), &old, &new).expect("two lists of containers");
    assert_eq!(merged["spec"]["containers"].as_array().map(Vec::len), Some(120));
}

#[test]
fn long_texts() {
    read(&format!("\"{}\"", "\\ud800".repeat(BODY_BYTES_MAX / 6 - 1)));
    read(&format!("\"{}\"", "\\".repeat(BODY_BYTES_MAX - 3)));
    read(&"9".repeat(BODY_BYTES_MAX));
    read(&format!("1e{}", "9".repeat(BODY_BYTES_MAX - 2)));

    read(&format!(
        "{{\"spec\":{{\"containers\":[{{\"resources\":{{\"limits\":{{\"cpu\":\"1e{}\"}}}}}}]}}}}",
        "9".repeat(1 << 20)
    ));

    read(&" ".repeat(BODY_BYTES_MAX));
    read(&"a: >\n".repeat(BODY_BYTES_MAX / 5));
    read(&"#".repeat(BODY_BYTES_MAX));
}

/// Aliases that double the size with every line.
#[test]
fn a_billion_laughs() {
    let mut text = String::from("a0: &a0 [\"lol\",\"lol\"]\n");

    for level in 1..40 {
        text += &format!("a{level}: &a{level} [*a{},*a{}]\n", level - 1, level - 1);
    }

    assert!(decode::yaml(text.as_bytes()).is_err());
}

/// A patch that copies the object into itself repeatedly.
#[test]
fn copies_of_copies() {
    let operations: Vec<_> = (0..1_000)
        .map(|at| json!({"op": "copy", "from": "", "path": format!("/a{at}")}))
        .collect();

    let old = json!({"a": "b"});

    assert!(
        patch::json(&old, &json!(operations)).is_err(),
        "the copies would need 2^1000 bytes"
    );
}

/// Lengths that are much larger than the rest of the message.
#[test]
fn lengths_that_lie() {
    let lie = [0x0a, 0xff, 0xff, 0xff, 0xff, 0x0f];

    for definition in ["io.k8s.api.core.v1.Pod", "io.k8s.api.core.v1.Secret"] {
        assert!(protobuf::decode(definition, &lie).is_err());
        let repeated = lie.repeat(BODY_BYTES_MAX / lie.len());
        let _ = protobuf::decode(definition, &repeated);
    }

    for definition in ["io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1.JSONSchemaProps"] {
        let mut message = Vec::new();

        for _ in 0..10_000 {
            let length = u32::try_from(message.len()).expect("small");

            let mut outer = vec![
                0xf2,
                0x01,
                0x80 | (length & 0x7f) as u8,
                0x80 | (length >> 7 & 0x7f) as u8,
                (length >> 14) as u8,
            ];

            outer.extend_from_slice(&message);
            message = outer;
        }

        let _ = protobuf::decode(definition, &message);
    }
}
