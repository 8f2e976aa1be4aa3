//! Makes one list, map or text of a valid object large.

use json_tree::json;
use schema::Tree;

/// How the items of a list or the members of a map differ.
#[derive(Debug, Clone, Copy)]
pub(super) enum Filling {
    /// All are the same.
    Copies,
    /// Their names, or all their texts and numbers, differ, so that many are valid.
    Renamed,
    Numbered,
    /// They are as short as possible, so that there are many, and most are invalid.
    Empty,
}

pub(super) const FILLINGS: [Filling; 4] = [
    Filling::Copies,
    Filling::Renamed,
    Filling::Numbered,
    Filling::Empty,
];

/// The JSON pointers of all lists, maps and texts below the root.
pub(super) fn places(tree: &Tree) -> Vec<String> {
    let children: Vec<(String, &Tree)> = match tree {
        Tree::Object(members) => members
            .iter()
            .map(|(key, value)| (key.replace('/', "~1"), value))
            .collect(),
        Tree::Array(items) => items
            .iter()
            .enumerate()
            .map(|(at, item)| (at.to_string(), item))
            .collect(),
        _ => Vec::new(),
    };

    let mut found = Vec::new();

    for (step, child) in children {
        if child.is_object() || child.is_array() || child.is_string() {
            found.push(format!("/{step}"));
        }

        found.extend(places(child).into_iter().map(|below| format!("/{step}{below}")));
    }

    found
}

/// Makes a value about this many bytes long.
pub(super) fn inflate(value: &mut Tree, filling: Filling, bytes: usize) {
    inflate_from(value, filling, bytes, 0);
}

/// Like [`inflate`], with the number of the first item or member that is added.
pub(super) fn inflate_from(value: &mut Tree, filling: Filling, bytes: usize, first: usize) {
    let count =
        |one: &Tree, besides: usize| bytes / (varied(one, filling, 10_000).to_string().len() + besides);

    match value {
        Tree::Array(items) => {
            let one = items.last().cloned().unwrap_or_default();
            items.extend((first..first + count(&one, 1)).map(|number| varied(&one, filling, number)));
        }
        Tree::Object(members) => {
            let one = members.values().next().cloned().unwrap_or_default();

            let key = |number| {
                if matches!(filling, Filling::Empty) {
                    format!("-{number}")
                } else {
                    format!("a.b/k{number}")
                }
            };

            members.extend(
                (first..first + count(&one, 12)).map(|number| (key(number), varied(&one, filling, number))),
            );
        }
        Tree::String(text) => {
            let piece = match filling {
                Filling::Copies => text.clone() + ",",
                Filling::Renamed => "a.".to_owned(),
                Filling::Numbered => "1".to_owned(),
                Filling::Empty => "(".to_owned(),
            };

            *text = piece.repeat(bytes / piece.len()) + text;
        }
        _ => {}
    }
}

fn varied(one: &Tree, filling: Filling, number: usize) -> Tree {
    match (one, filling) {
        (_, Filling::Copies) => one.clone(),
        (Tree::Object(_), Filling::Empty) => json!({}),
        (Tree::String(_), Filling::Empty) => json!(""),
        (Tree::Object(members), Filling::Renamed) => {
            let is_name = |key: &str| {
                ["name", "key", "type", "port", "ip", "uid"]
                    .iter()
                    .any(|word| key.to_lowercase().ends_with(word))
            };

            let names = members
                .iter()
                .filter(|(key, value)| is_name(key) && !value.is_object());

            names
                .map(|(key, value)| (key.clone(), varied(value, filling, number)))
                .collect()
        }
        (Tree::Object(members), _) => members
            .iter()
            .map(|(key, value)| (key.clone(), varied(value, filling, number)))
            .collect(),
        (Tree::Array(items), _) => items
            .iter()
            .take(1)
            .map(|item| varied(item, filling, number))
            .collect(),
        (Tree::String(text), _)
            if text.starts_with(|first: char| first.is_ascii_digit()) && text.contains('.') =>
        {
            let range = if text.contains('/') { "/32" } else { "" };

            json!(format!(
                "11.{}.{}.{}{range}",
                number >> 16,
                number >> 8 & 255,
                number & 255
            ))
        }
        // Words of enumerations start with a capital letter.
        (Tree::String(text), _) if !text.starts_with(char::is_uppercase) => json!(format!("{text}{number}")),
        (Tree::Number(_), _) => json!(number + 1),
        _ => one.clone(),
    }
}
