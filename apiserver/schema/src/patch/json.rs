//! JSON patch (RFC 6902) with the behaviour of the library that upstream uses.
//!
//! `replace` adds a missing key, `copy` of a missing key and `add` without a value result in `null`, negative indexes
//! count from the end, and the first part of a path without a leading slash is ignored.
//!
//! Upstream: `gopkg.in/evanphx/json-patch.v4`.

use std::borrow::Cow;
use std::sync::OnceLock;

use k8s::tables::{ApiRelease, Omission};

use super::PatchError;
use crate::Tree;
use crate::budget::{DOCUMENT, GROWTH, TreeBudget, TreeLimitError, TreeSize};
use crate::list_kind::ListKind;
use crate::node::{ChildSchema, ListSchema, PatchStrategy, Schema, SchemaShape, StructField, StructSchema};

/// Maximum number of operations in a patch. The response to larger ones is 413.
pub const OPERATIONS_MAX: usize = 10_000;

/// Number of values that the operations of a patch may move. Moving takes no memory, but time.
const MOVED_MAX: usize = 10 * DOCUMENT.values;
/// Number of list items that count as one moved value when an operation shifts them.
const SHIFTED: usize = 16;

type PatchResult<T> = Result<T, PatchError>;

/// Applies a list of operations in order. If one of them fails, none is applied.
pub fn json(original: &Tree, patch: &Tree) -> Result<Tree, PatchError> {
    let Tree::Array(operations) = patch else {
        let found = crate::decode::json_type(patch);

        return Err(PatchError::Malformed(format!(
            "json: cannot unmarshal {found} into Go value of type jsonpatch.Patch"
        )));
    };

    let mut document = original.clone();
    let mut patcher = JsonPatcher::default();

    operations
        .iter()
        .try_for_each(|operation| patcher.apply(&mut document, operation))?;

    DOCUMENT.check(&document).map_err(too_large)?;
    Ok(document)
}

/// Applies the operations of one patch. It limits what they copy, and no operation makes the document too deep.
pub struct JsonPatcher {
    added: TreeBudget,
    copied: TreeBudget,
    moved: TreeBudget,
}

impl Default for JsonPatcher {
    fn default() -> Self {
        let moved = TreeBudget::new(TreeSize {
            values: MOVED_MAX,
            bytes: usize::MAX,
            ..DOCUMENT
        });

        Self {
            added: TreeBudget::new(DOCUMENT),
            copied: TreeBudget::new(GROWTH),
            moved,
        }
    }
}

impl JsonPatcher {
    /// Applies one operation. If it fails, the document is unchanged or `move` has removed the value.
    pub fn apply(&mut self, document: &mut Tree, operation: &Tree) -> Result<(), PatchError> {
        let text = |name: &str| {
            operation
                .get(name)
                .and_then(Tree::as_str)
                .ok_or(PatchError::Refused)
        };

        let path = text("path")?;
        let value = operation.get("value").unwrap_or(&Tree::Null);
        let level = |path: &str| path.matches('/').count();

        match text("op")? {
            op @ ("add" | "replace") => {
                self.added.tree(value, level(path)).map_err(too_large)?;

                if op == "add" {
                    self.add(document, path, value.clone())
                } else {
                    replace(document, path, value.clone())
                }
            }
            "remove" => self.remove(document, path).map(drop),
            "move" => {
                let moved = self.remove(document, text("from")?)?;

                if level(path) > level(text("from")?) {
                    self.moved.tree(&moved, level(path)).map_err(moves_too_much)?;
                }

                self.add(document, path, moved)
            }
            "copy" => {
                let copied = get(document, text("from")?)?.unwrap_or(&Tree::Null);
                self.copied.tree(copied, level(path)).map_err(copies_too_much)?;
                let copied = copied.clone();
                self.add(document, path, copied)
            }
            "test" => test(document, path, value),
            _ => Err(PatchError::Refused),
        }
    }

    fn add(&mut self, document: &mut Tree, path: &str, value: Tree) -> PatchResult<()> {
        let (parent, key) = parent(document, path)?;

        match parent {
            Tree::Object(object) => {
                object.put(key.into(), value);
            }
            Tree::Array(items) if key == "-" => items.push(value),
            Tree::Array(items) => {
                // The index may be one past the end, so that it is checked against a longer list.
                let at = index(&key, items.len() + 1)?;
                self.shift(items.len() - at)?;
                items.insert(at, value);
            }
            _ => return Err(PatchError::Refused),
        }

        Ok(())
    }

    fn remove(&mut self, document: &mut Tree, path: &str) -> PatchResult<Tree> {
        let (parent, key) = parent(document, path)?;

        match parent {
            Tree::Object(object) => object.remove(&key).ok_or(PatchError::Refused),
            Tree::Array(items) => {
                let at = index(&key, items.len())?;
                self.shift(items.len() - at)?;
                Ok(items.remove(at))
            }
            _ => Err(PatchError::Refused),
        }
    }

    fn shift(&mut self, items: usize) -> PatchResult<()> {
        self.moved.spend(items / SHIFTED, 0).map_err(moves_too_much)
    }
}

fn too_large(excess: TreeLimitError) -> PatchError {
    PatchError::TooLarge(format!("the result of the patch would have {excess}"))
}

fn copies_too_much(excess: TreeLimitError) -> PatchError {
    match excess {
        TreeLimitError::Depth(_) => too_large(excess),
        _ => PatchError::TooLarge(format!(
            "the copy operations of the patch add {excess}; send the object instead"
        )),
    }
}

fn moves_too_much(excess: TreeLimitError) -> PatchError {
    match excess {
        TreeLimitError::Depth(_) => too_large(excess),
        _ => PatchError::TooLarge(format!(
            "the operations of the patch move {excess}; send the object instead"
        )),
    }
}

/// Returns the schema of a patch, which is used to find unknown and duplicate fields (`[0].foo`).
pub fn operations_schema() -> &'static Schema {
    static SCHEMA: OnceLock<Schema> = OnceLock::new();

    SCHEMA.get_or_init(|| {
        let text = || node("string", SchemaShape::String);

        let fields = vec![
            field("from", text()),
            field("op", text()),
            field("path", text()),
            field("value", node("interface {}", SchemaShape::Any)),
        ];

        let operation = node(
            "handlers.jsonPatchOp",
            SchemaShape::Struct(StructSchema {
                fields,
                ..StructSchema::default()
            }),
        );

        let list = SchemaShape::List(ListSchema {
            item: operation,
            kind: ListKind::Atomic,
        });

        Schema {
            name: "".into(),
            go: "[]handlers.jsonPatchOp".into(),
            shape: list,
            custom: None,
            release: ApiRelease::Served,
        }
    })
}

fn node(go: &str, shape: SchemaShape) -> ChildSchema {
    ChildSchema::Owned(Box::new(Schema {
        name: "".into(),
        go: go.to_owned().into(),
        shape,
        custom: None,
        release: ApiRelease::Served,
    }))
}

fn field(name: &str, child: ChildSchema) -> StructField {
    StructField {
        name: name.into(),
        key: name.into(),
        child,
        required: false,
        default: None,
        omission: Omission {
            omit_empty: true,
            ..Omission::default()
        },
        strategy: PatchStrategy::default(),
        atomic: None,
        is_preview: false,
        zero: OnceLock::new(),
    }
}

fn replace(document: &mut Tree, path: &str, value: Tree) -> PatchResult<()> {
    if path.is_empty() {
        if !matches!(value, Tree::Object(_) | Tree::Array(_)) {
            return Err(PatchError::Refused);
        }

        *document = value;
        return Ok(());
    }

    let (parent, key) = parent(document, path)?;

    match parent {
        Tree::Object(object) => {
            object.put(key.into(), value);
        }
        Tree::Array(items) => {
            let at = index(&key, items.len())?;
            items[at] = value;
        }
        _ => return Err(PatchError::Refused),
    }

    Ok(())
}

fn test(document: &Tree, path: &str, value: &Tree) -> PatchResult<()> {
    let found = if path.is_empty() {
        Some(document)
    } else {
        get(document, path)?
    };

    if found.unwrap_or(&Tree::Null) == value {
        Ok(())
    } else {
        Err(PatchError::Refused)
    }
}

/// Returns the value at a path, or `None` if the last key is missing in an object.
fn get<'a>(document: &'a Tree, path: &str) -> PatchResult<Option<&'a Tree>> {
    let (way, key) = steps(path)?;

    let member = |parent: &'a Tree, key: &str| match parent {
        Tree::Object(object) => Ok(object.get(key)),
        Tree::Array(items) => index(key, items.len()).map(|at| items.get(at)),
        _ => Err(PatchError::Refused),
    };

    let mut here = document;

    for part in way {
        here = member(here, &part)?.ok_or(PatchError::Refused)?;
    }

    member(here, &key)
}

/// Returns the container with the last key of a path, and this key.
fn parent<'a, 'p>(document: &'a mut Tree, path: &'p str) -> PatchResult<(&'a mut Tree, Cow<'p, str>)> {
    let (way, key) = steps(path)?;
    let mut here = document;

    for part in way {
        here = match here {
            Tree::Object(object) => object.get_mut(&part),
            Tree::Array(items) => {
                let at = index(&part, items.len())?;
                items.get_mut(at)
            }
            _ => None,
        }
        .ok_or(PatchError::Refused)?;
    }

    Ok((here, key))
}

/// Returns the keys of a path before the last one, and the last one.
fn steps(path: &str) -> PatchResult<(impl Iterator<Item = Cow<'_, str>>, Cow<'_, str>)> {
    let (way, key) = path.rsplit_once('/').ok_or(PatchError::Refused)?;
    Ok((way.split('/').skip(1).map(unescaped), unescaped(key)))
}

fn unescaped(part: &str) -> Cow<'_, str> {
    if part.contains('~') {
        part.replace("~1", "/").replace("~0", "~").into()
    } else {
        part.into()
    }
}

/// Parses an index into a list of `length` items. Negative ones count from the end.
fn index(key: &str, length: usize) -> PatchResult<usize> {
    let number: i64 = key.parse().map_err(|_| PatchError::Refused)?;
    let length = i64::try_from(length).map_err(|_| PatchError::Refused)?;
    let at = if number < 0 { number + length } else { number };

    if (0..length).contains(&at) {
        usize::try_from(at).map_err(|_| PatchError::Refused)
    } else {
        Err(PatchError::Refused)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    /// Applies an operation to a small ConfigMap and checks what has changed, or `refused`.
    fn check(operation: Tree, expected: &str) {
        let object = json!({"data": {"a": "1", "b": "2"}, "metadata": {"annotations": {"example.com/x": "3"}, "finalizers": ["a", "b"]}});

        let got = match json(&object, &json!([operation])) {
            Err(error) => {
                assert_eq!(error, PatchError::Refused);
                "refused".to_owned()
            }
            Ok(patched) => format!(
                "{} {} {}",
                patched["data"],
                patched["metadata"]["annotations"]["example.com/x"],
                patched["metadata"]["finalizers"]
            ),
        };

        assert_eq!(got, expected, "{operation}");
    }

    #[test]
    fn operations_have_the_same_result_as_in_upstream() {
        check(
            json!({"op": "add", "path": "/data/c", "value": "n"}),
            r#"{"a":"1","b":"2","c":"n"} "3" ["a","b"]"#,
        );

        check(
            json!({"op": "add", "path": "/data/a", "value": "n"}),
            r#"{"a":"n","b":"2"} "3" ["a","b"]"#,
        );

        check(
            json!({"op": "replace", "path": "/data/a", "value": "n"}),
            r#"{"a":"n","b":"2"} "3" ["a","b"]"#,
        );

        check(
            json!({"op": "remove", "path": "/data/a"}),
            r#"{"b":"2"} "3" ["a","b"]"#,
        );

        check(
            json!({"op": "move", "path": "/data/c", "from": "/data/a"}),
            r#"{"b":"2","c":"1"} "3" ["a","b"]"#,
        );

        check(
            json!({"op": "copy", "path": "/data/c", "from": "/data/a"}),
            r#"{"a":"1","b":"2","c":"1"} "3" ["a","b"]"#,
        );

        check(
            json!({"op": "test", "path": "/data/zz", "value": null}),
            r#"{"a":"1","b":"2"} "3" ["a","b"]"#,
        );

        check(
            json!({"op": "replace", "path": "/metadata/annotations/example.com~1x", "value": "n"}),
            r#"{"a":"1","b":"2"} "n" ["a","b"]"#,
        );

        check(
            json!({"op": "add", "path": "/metadata/finalizers/-", "value": "c"}),
            r#"{"a":"1","b":"2"} "3" ["a","b","c"]"#,
        );

        check(
            json!({"op": "add", "path": "/metadata/finalizers/0", "value": "c"}),
            r#"{"a":"1","b":"2"} "3" ["c","a","b"]"#,
        );

        check(
            json!({"op": "add", "path": "/metadata/finalizers/-1", "value": "c"}),
            r#"{"a":"1","b":"2"} "3" ["a","b","c"]"#,
        );

        check(
            json!({"op": "remove", "path": "/metadata/finalizers/-1"}),
            r#"{"a":"1","b":"2"} "3" ["a"]"#,
        );

        check(
            json!({"op": "replace", "path": "/data/zz", "value": "1"}),
            r#"{"a":"1","b":"2","zz":"1"} "3" ["a","b"]"#,
        );

        check(
            json!({"op": "copy", "path": "/data/c", "from": "/data/zz"}),
            r#"{"a":"1","b":"2","c":null} "3" ["a","b"]"#,
        );

        check(
            json!({"op": "add", "path": "/data/c"}),
            r#"{"a":"1","b":"2","c":null} "3" ["a","b"]"#,
        );

        check(
            json!({"op": "replace", "path": "data/a", "value": "1"}),
            r#"{"a":"1","b":"2"} "3" ["a","b"]"#,
        );

        check(
            json!({"op": "replace", "path": "", "value": {"data": {"only": "1"}}}),
            r#"{"only":"1"} null null"#,
        );
    }

    #[test]
    fn operations_that_cannot_be_applied_are_refused() {
        for operation in [
            json!({"op": "test", "path": "/data/a", "value": "2"}),
            json!({"op": "test", "path": "/data/zz", "value": "2"}),
            json!({"op": "add", "path": "/metadata/finalizers/9", "value": "c"}),
            json!({"op": "add", "path": "/metadata/finalizers/x", "value": "c"}),
            json!({"op": "remove", "path": "/data/zz"}),
            json!({"op": "move", "path": "/data/c", "from": "/data/zz"}),
            json!({"op": "add", "path": "/binaryData/a", "value": "AA=="}),
            json!({"op": "merge", "path": "/data/a", "value": "1"}),
            json!({"path": "/data/a", "value": "1"}),
            json!({"op": "remove"}),
            json!({"op": "remove", "path": ""}),
            json!({"op": "add", "path": "", "value": {}}),
        ] {
            check(operation, "refused");
        }
    }

    #[test]
    fn all_operations_apply_or_none() {
        let object = json!({"data": {"a": "1"}});
        let patch = json!([{"op": "test", "path": "/data/a", "value": "1"}, {"op": "replace", "path": "/data/a", "value": "n"}]);
        assert_eq!(json(&object, &patch), Ok(json!({"data": {"a": "n"}})));

        let patch =
            json!([{"op": "replace", "path": "/data/a", "value": "n"}, {"op": "remove", "path": "/no/way"}]);

        assert_eq!(json(&object, &patch), Err(PatchError::Refused));
    }

    #[test]
    fn unknown_fields_of_operations_are_found() {
        let text = br#"[{"op":"add","op":"add","path":"/a","value":1,"x":2}]"#;

        let decoded = crate::decode::typed(operations_schema(), crate::decode::BodySyntax::Json, text)
            .expect("a patch");

        assert_eq!(
            decoded.strict,
            ["duplicate field \"[0].op\"", "unknown field \"[0].x\""]
        );

        let error = crate::decode::typed(operations_schema(), crate::decode::BodySyntax::Json, b"{}")
            .map_err(|error| error.to_string());

        assert_eq!(
            error,
            Err("json: cannot unmarshal object into Go value of type []handlers.jsonPatchOp".to_owned())
        );
    }
}
