//! Stored JSON that is nested more deeply than [`OBJECT`] allows. No write stores such an object, but earlier releases did.
//!
//! Readers get it with the deepest maps and lists emptied, so that it can be listed and deleted, and its rules still apply. The stored
//! bytes stay as they are. If more than managedFields is missing, the object gets the annotation [`TRUNCATED`], and an update that
//! keeps the annotation is refused.

use schema::Tree;
use schema::budget::OBJECT;

/// Marks an object of which the server shows only a part.
pub(crate) const TRUNCATED: &str = "kontiki.local/truncated";

/// Whether a JSON text has more levels than an object may have.
pub(crate) fn is_excessive(json: &[u8]) -> bool {
    json_tree::is_deeper_than(json, OBJECT.depth)
}

/// Parses an object for which [`is_excessive`] holds.
pub(crate) fn truncated(json: &[u8]) -> Result<Tree, serde_json::Error> {
    let mut kept = Vec::new();
    let mut from = 0;

    // The start of the present map or list of the last level, and whether it contains another one.
    let mut start = 0;
    let mut is_cut = false;

    for (at, level) in brackets(json).filter(|(_, level)| *level >= OBJECT.depth) {
        match json[at] {
            _ if level > OBJECT.depth => is_cut = true,
            b'{' | b'[' => {
                start = at;
                is_cut = false;
            }
            _ if is_cut => {
                kept.extend_from_slice(&json[from..=start]);
                from = at;
            }
            _ => {}
        }
    }

    kept.extend_from_slice(&json[from..]);
    let mut tree: Tree = serde_json::from_slice(&kept)?;

    if loses_content(json) {
        let text = format!("maps and lists below level {} are left out", OBJECT.depth);

        if let Some(metadata) = tree.get_mut("metadata").filter(|metadata| metadata.is_object()) {
            metadata["annotations"][TRUNCATED] = text.into();
        }
    }

    Ok(tree)
}

/// Whether anything besides managedFields is too deep.
pub(crate) fn loses_content(json: &[u8]) -> bool {
    !super::without_managed_fields::parse(json)
        .is_ok_and(|tree| schema::budget::TreeSize::of(&tree).depth <= OBJECT.depth)
}

/// The positions of the brackets outside of texts, each with the level of its map or list. The root has level 1.
fn brackets(json: &[u8]) -> impl Iterator<Item = (usize, usize)> {
    let mut bytes = json.iter().enumerate();
    let mut level = 0_usize;

    std::iter::from_fn(move || {
        loop {
            match bytes.next()? {
                (_, b'"') => {
                    while *bytes.find(|(_, byte)| matches!(byte, b'"' | b'\\'))?.1 == b'\\' {
                        bytes.next();
                    }
                }
                (at, b'{' | b'[') => {
                    level += 1;
                    return Some((at, level));
                }
                (at, b'}' | b']') => {
                    level = level.saturating_sub(1);
                    return Some((at, level + 1));
                }
                _ => {}
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use schema::budget::TreeSize;

    fn nested(levels: usize) -> String {
        format!("{}1{}", r#"{"f:\"{":"#.repeat(levels), "}".repeat(levels))
    }

    #[test]
    fn brackets_in_texts_do_not_count() {
        assert!(!is_excessive(nested(OBJECT.depth).as_bytes()));
        assert!(is_excessive(nested(OBJECT.depth + 1).as_bytes()));

        assert!(!is_excessive(
            format!(r#"["\\", "{}"]"#, "[".repeat(1000)).as_bytes()
        ));
    }

    #[test]
    fn only_what_is_too_deep_is_left_out() {
        let fits = nested(OBJECT.depth - 1);
        let deep = nested(100_000);
        let json = format!(r#"{{"metadata":{{"name":"a"}},"deep":{deep},"fits":{fits}}}"#);
        let tree = truncated(json.as_bytes()).expect("JSON");
        assert_eq!(TreeSize::of(&tree).depth, OBJECT.depth);
        assert_eq!(tree["fits"].to_string(), fits);
        assert!(tree["metadata"]["annotations"][TRUNCATED].is_string());

        let json = format!(r#"{{"metadata":{{"managedFields":[{deep}]}},"fits":{fits}}}"#);
        let tree = truncated(json.as_bytes()).expect("JSON");
        assert_eq!(tree["metadata"].get("annotations"), None, "no content is missing");
    }
}
