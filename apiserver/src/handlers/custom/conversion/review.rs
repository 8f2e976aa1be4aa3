//! Builds the ConversionReview that a conversion webhook gets, and validates its response. Pure.

use crate::remote::decode_review;
use json_tree::{Map, json};
use kinds::tree;
use schema::Tree;
use schema::go::quote;
use schema::selectors::names::{key_problems, value_problems};

/// The API group of ConversionReviews.
const GROUP: &str = "apiextensions.k8s.io";
/// Size limit of all annotations of an object.
const ANNOTATION_BYTES_MAX: usize = 256 * 1024;

/// The body of a request.
pub(super) fn request(version: &str, uid: &str, api_version: &str, objects: &[Tree]) -> String {
    let review = json!({
        "kind": "ConversionReview",
        "apiVersion": format!("{GROUP}/{version}"),
        "request": {"uid": uid, "desiredAPIVersion": api_version, "objects": objects},
    });

    review.to_string()
}

/// The converted objects of an answer. The error is upstream's reason why there are none.
pub(super) fn read(body: &[u8], version: &str, uid: &str) -> Result<Vec<Tree>, String> {
    let mut review = decode_review(body, "ConversionReview", GROUP, version)?;
    let response = review.get_mut("response").filter(|response| response.is_object());
    let response = response.ok_or("no response provided")?;
    let got = tree::str_at(response, "uid");

    if version == "v1" && got != uid {
        return Err(format!(
            "expected response.uid={}, got {}",
            quote(uid),
            quote(got)
        ));
    }

    let status = tree::str_at(response, "result.status");

    if status != "Success" {
        return Err(match tree::str_at(response, "result.message") {
            "" => format!("response.result.status was '{status}', not 'Success'"),
            message => message.to_owned(),
        });
    }

    match response.get_mut("convertedObjects").map(Tree::take) {
        Some(Tree::Array(objects)) => Ok(objects),
        _ => Ok(Vec::new()),
    }
}

/// Checks the converted objects. They keep the metadata of the originals, except for labels and annotations.
pub(super) fn accept(
    answer: Result<Vec<Tree>, String>,
    objects: Vec<Tree>,
    api_version: &str,
) -> Result<Vec<Tree>, String> {
    let Some(first) = objects.first() else {
        return Ok(objects);
    };

    let called = format!(
        "conversion webhook for {}, Kind={}",
        tree::str_at(first, "apiVersion"),
        tree::str_at(first, "kind")
    );

    let answer = answer.map_err(|why| format!("{called} failed: {why}"))?;
    let wanted = objects.len();
    let count = answer.len();

    if count != wanted {
        return Err(format!("{called} returned {count} objects, expected {wanted}"));
    }

    let accepted = objects
        .into_iter()
        .zip(answer)
        .enumerate()
        .map(|(index, (original, converted))| {
            let part = if wanted == 1 { "object" } else { "converted object" };

            let place = if wanted == 1 {
                String::new()
            } else {
                format!(" at index {index}")
            };

            check_type(&original, &converted, api_version)
                .map_err(|why| format!("{called} returned invalid {part} at index {index}: {why}"))?;

            check_identity(&original, &converted)
                .map_err(|why| format!("{called} returned invalid {part}{place}: {why}"))?;

            let text = if wanted == 1 { "" } else { " in object" };

            restored(original, converted)
                .map_err(|why| format!("{called} returned invalid metadata{text}{place}: {why}"))
        });

    accepted.collect()
}

fn check_type(original: &Tree, converted: &Tree, api_version: &str) -> Result<(), String> {
    let got = tree::str_at(converted, "apiVersion");

    if got != api_version {
        return Err(format!(
            "invalid groupVersion (expected {api_version}, received {got})"
        ));
    }

    let expected = tree::str_at(original, "kind");
    let got = tree::str_at(converted, "kind");

    if expected != got {
        return Err(format!("invalid kind (expected {expected}, received {got})"));
    }

    Ok(())
}

fn check_identity(original: &Tree, converted: &Tree) -> Result<(), String> {
    for (field, word) in [("name", "name"), ("namespace", "namespace"), ("uid", "UID")] {
        let path = format!("metadata.{field}");
        let expected = tree::str_at(original, &path);
        let got = tree::str_at(converted, &path);

        if expected != got {
            return Err(format!("must have the same {word}: {expected} != {got}"));
        }
    }

    Ok(())
}

/// The converted object with the metadata of the original and its own labels and annotations.
fn restored(mut original: Tree, mut converted: Tree) -> Result<Tree, String> {
    let mut given = match converted.get_mut("metadata").map(Tree::take) {
        None => return Err("missing metadata in converted object".to_owned()),
        Some(Tree::Object(given)) => given,
        Some(other) => {
            return Err(format!(
                "invalid metadata of type {} in converted object",
                go_type(&other)
            ));
        }
    };

    let mut metadata = match original.get_mut("metadata").map(Tree::take) {
        Some(Tree::Object(metadata)) => metadata,
        _ => Map::new(),
    };

    for field in ["labels", "annotations"] {
        match given.remove(field) {
            None | Some(Tree::Null) => drop(metadata.remove(field)),
            Some(Tree::Object(texts)) => {
                if metadata.get(field).and_then(Tree::as_object) != Some(&texts) {
                    check_texts(field, &texts)?;
                }

                metadata.insert(field.to_owned(), Tree::Object(texts));
            }
            Some(other) => {
                let ty = go_type(&other);

                return Err(format!(
                    "invalid metadata.{field} of type {ty} in converted object"
                ));
            }
        }
    }

    converted["metadata"] = Tree::Object(metadata);
    Ok(converted)
}

/// Checks changed labels or annotations.
fn check_texts(field: &str, texts: &Map) -> Result<(), String> {
    let mut problems = Vec::new();
    let mut bytes = 0;

    for (key, value) in texts {
        if problems.len() >= schema::budget::FINDINGS_MAX {
            break;
        }

        let Some(text) = value.as_str() else {
            let ty = go_type(value);

            return Err(format!(
                "metadata.{field}[{key}] must be a string, but is {ty} in converted object"
            ));
        };

        bytes += key.len() + text.len();

        let invalid = |path: &str, value: &str, problem: String| {
            format!("metadata.{path}: Invalid value: {}: {problem}", quote(value))
        };

        if field == "labels" {
            problems.extend(
                key_problems(key)
                    .into_iter()
                    .map(|problem| invalid(field, key, problem)),
            );

            problems.extend(
                value_problems(text)
                    .into_iter()
                    .map(|problem| invalid(field, text, problem)),
            );
        } else {
            // Upstream names the path in the singular here.
            let found = key_problems(&key.to_lowercase()).into_iter();
            problems.extend(found.map(|problem| invalid("annotation", key, problem)));
        }
    }

    if field == "annotations" && bytes > ANNOTATION_BYTES_MAX {
        problems.push(format!(
            "metadata.annotation: Too long: may not be more than {ANNOTATION_BYTES_MAX} bytes"
        ));
    }

    match problems.as_slice() {
        [] => Ok(()),
        [one] => Err(one.clone()),
        many => Err(format!("[{}]", many.join(", "))),
    }
}

/// The name of a JSON type in Go.
fn go_type(value: &Tree) -> &'static str {
    match value {
        Tree::Null => "<nil>",
        Tree::Bool(_) => "bool",
        Tree::Number(number) if number.is_f64() => "float64",
        Tree::Number(_) => "int64",
        Tree::String(_) => "string",
        Tree::Array(_) => "[]interface {}",
        Tree::Object(_) => "map[string]interface {}",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Compares what becomes of the answer to a request for one object in version `v2`. `change` is merged into a correct
    /// answer.
    fn check(change: Tree, expect: Result<Tree, &str>) {
        let original = json!({"apiVersion": "g/v1", "kind": "K",
            "metadata": {"name": "a", "uid": "u", "labels": {"x": "y"}, "finalizers": ["f"]}});

        let converted = json!({"apiVersion": "g/v2", "kind": "K", "metadata": {"name": "a", "uid": "u"}});
        let converted = schema::patch::merge(&converted, &change).expect("a merge patch");
        let got = accept(Ok(vec![converted]), vec![original], "g/v2");
        let expect = expect.map(|tree| vec![tree]);

        assert_eq!(
            got,
            expect.map_err(|why| format!("conversion webhook for g/v1, Kind=K returned {why}"))
        );
    }

    #[test]
    fn only_labels_and_annotations_of_the_metadata_can_change() {
        let whole = |metadata: Tree| json!({"apiVersion": "g/v2", "kind": "K", "metadata": metadata});
        let plain = json!({"name": "a", "uid": "u", "finalizers": ["f"]});
        check(json!({}), Ok(whole(plain)));
        let labelled = json!({"name": "a", "uid": "u", "finalizers": ["f"], "labels": {"b": "c"}});

        check(
            json!({"metadata": {"labels": {"b": "c"}, "finalizers": []}}),
            Ok(whole(labelled)),
        );

        let name = "invalid object: must have the same name: a != b";
        check(json!({"metadata": {"name": "b"}}), Err(name));

        check(
            json!({"metadata": {"uid": "v"}}),
            Err("invalid object: must have the same UID: u != v"),
        );

        let version = "invalid object at index 0: invalid groupVersion (expected g/v2, received g/v1)";
        check(json!({"apiVersion": "g/v1"}), Err(version));

        check(
            json!({"kind": "L"}),
            Err("invalid object at index 0: invalid kind (expected K, received L)"),
        );

        check(
            json!({"metadata": null}),
            Err("invalid object: must have the same name: a != "),
        );

        let number =
            "invalid metadata: metadata.labels[n] must be a string, but is int64 in converted object";

        check(json!({"metadata": {"labels": {"n": 1}}}), Err(number));
    }

    #[test]
    fn answers_without_objects_name_the_reason() {
        let check = |response: Tree, version: &str, expect: &str| {
            let review = json!({"kind": "ConversionReview", "apiVersion": format!("{GROUP}/{version}"), "response": response});

            assert_eq!(
                read(review.to_string().as_bytes(), version, "u"),
                Err(expect.to_owned())
            );
        };

        check(Tree::Null, "v1", "no response provided");

        check(
            json!({"uid": "x"}),
            "v1",
            "expected response.uid=\"u\", got \"x\"",
        );

        check(
            json!({"uid": "x"}),
            "v1beta1",
            "response.result.status was '', not 'Success'",
        );

        check(
            json!({"uid": "u", "result": {"status": "Failure", "message": "no"}}),
            "v1",
            "no",
        );

        let short = accept(
            Ok(Vec::new()),
            vec![json!({"apiVersion": "g/v1", "kind": "K"})],
            "g/v2",
        );

        let text = "conversion webhook for g/v1, Kind=K returned 0 objects, expected 1";
        assert_eq!(short, Err(text.to_owned()));
    }
}
