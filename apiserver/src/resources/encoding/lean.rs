//! Removes `managedFields` from printed objects, for the [lean form](api_objects::lean). They are a third of most objects, and the
//! caches of controllers would only skip them.

use memchr::memmem::Finder;
use std::ops::Range;
use std::sync::LazyLock;

static START: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(br#""managedFields":["#));
/// The members of the metadata are sorted, and every stored object has a name.
const END: &[u8] = br#"}],"name":""#;

/// Removes the member from the text whose metadata ends at the end of the range.
///
/// Neither mark can be inside a string, where quotes are escaped. Before the member, the metadata has only strings, numbers, and maps
/// and lists of strings. After the name, its only list is that of the owners, which contains none.
pub(super) fn remove_managed_fields(text: &mut Vec<u8>, range: Range<usize>) {
    let Some(start) = START.find(&text[range.clone()]).map(|found| range.start + found) else {
        return;
    };

    let rest = &text[start..range.end];

    if let Some(bracket) = memchr::memrchr_iter(b']', rest).find(|at| rest[at - 1..].starts_with(END)) {
        text.drain(start..start + bracket + "],".len());
    }
}

#[test]
fn only_the_managed_fields_are_removed() {
    use json_tree::json;
    let marks = r#""managedFields":[{}],"name":"]"#;
    let entry = json!({"manager": marks, "fieldsV1": {"a": [{}], "managedFields": [{}], "name": "inner"}});

    let members = [
        ("annotations", json!({"managedFields": marks, marks: marks})),
        ("finalizers", json!(["managedFields", marks])),
        ("managedFields", json!([entry, entry])),
        ("namespace", json!("n")),
        (
            "ownerReferences",
            json!([{"kind": marks, "name": marks}, {"name": "}]"}]),
        ),
    ];

    for choice in 0..1 << members.len() {
        let mut object =
            json!({"metadata": {"name": marks}, "spec": {"managedFields": [{}], "name": "kept"}});

        for (_, (name, value)) in members.iter().enumerate().filter(|(at, _)| choice >> at & 1 == 1) {
            object["metadata"][*name] = value.clone();
        }

        let mut text = object.to_string().into_bytes();
        let end = text.len() - r#","spec":}"#.len() - object["spec"].to_string().len();
        remove_managed_fields(&mut text, 0..end);

        object["metadata"]
            .as_object_mut()
            .expect("a map")
            .remove("managedFields");

        assert_eq!(String::from_utf8_lossy(&text), object.to_string());
    }
}
