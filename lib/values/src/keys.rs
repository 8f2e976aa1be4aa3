//! Finds all unknown keys of a configuration file, each with the nearest known one.
//!
//! A *shape* lists the known keys, separated by blanks. The keys below a key follow it in braces, and apply to each item if
//! its value is a list: `kind rules{level users}`. The value of a key without braces is not examined. `*` stands for any key.

use json_tree::Value;

/// Characters of a key that are compared. The cost of a comparison grows with the product of both lengths.
const COMPARED_MAX: usize = 100;

/// The keys of a file that its shape lacks.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .messages.join("; "))]
pub struct UnknownKeysError {
    /// One for each key, as [`unknown`] returns them.
    pub messages: Vec<String>,
}

/// Fails with one line that names every unknown key of the tree.
///
/// # Errors
/// The tree has keys that the shape lacks.
pub fn check(tree: &Value, shape: &str) -> Result<(), UnknownKeysError> {
    let messages = unknown(tree, shape, "");

    if messages.is_empty() {
        Ok(())
    } else {
        Err(UnknownKeysError { messages })
    }
}

/// Returns a message for each unknown key. `path` is the place of the tree in its file, or empty.
pub fn unknown(tree: &Value, shape: &str, path: &str) -> Vec<String> {
    let object = match tree {
        Value::Object(object) => object,
        Value::Array(items) => {
            let of_item = |(at, item)| unknown(item, shape, &format!("{path}[{at}]"));
            return items.iter().enumerate().flat_map(of_item).collect();
        }
        _ => return Vec::new(),
    };

    let known = fields(shape);
    let mut found = Vec::new();

    for (key, value) in object {
        let path = if path.is_empty() {
            key.clone()
        } else {
            format!("{path}.{key}")
        };

        match known.iter().find(|(name, _)| name == key || *name == "*") {
            Some((_, Some(inner))) => found.extend(unknown(value, inner, &path)),
            Some((_, None)) => {}
            None => found.push(match nearest(key, known.iter().map(|(name, _)| *name)) {
                Some(nearest) => format!("unknown field `{path}` (nearest: `{nearest}`)"),
                None => format!("unknown field `{path}`"),
            }),
        }
    }

    found
}

/// Returns the name that differs least from `wrong`. Case, dashes and underscores do not count.
pub fn nearest<'a>(wrong: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let wrong = letters(wrong);

    known.into_iter().min_by_key(|name| {
        let name = letters(name);
        let distance = distance(&wrong, &name);

        let (short, long) = if wrong.len() < name.len() {
            (&wrong, &name)
        } else {
            (&name, &wrong)
        };

        // A name with a word more or less is nearer than an unrelated one of the same length.
        let is_part = short.len() >= 4 && long.windows(short.len()).any(|part| part == short.as_slice());
        (if is_part { distance.min(2) } else { distance }, distance)
    })
}

/// The keys at the top of a shape, with the shapes below them.
fn fields(shape: &str) -> Vec<(&str, Option<&str>)> {
    let mut fields = Vec::new();
    let mut rest = shape.trim_start();

    while !rest.is_empty() {
        let (name, after) = rest.split_at(rest.find([' ', '\n', '{']).unwrap_or(rest.len()));
        let mut depth = 0;

        let end = after.starts_with('{').then(|| {
            let closing = after.find(|letter| {
                depth += i32::from(letter == '{') - i32::from(letter == '}');
                depth == 0
            });

            closing.expect("the braces of a shape are balanced")
        });

        fields.push((name, end.map(|end| &after[1..end])));
        rest = after[end.map_or(0, |end| end + 1)..].trim_start();
    }

    fields
}

fn letters(name: &str) -> Vec<char> {
    let kept = name.chars().filter(|letter| !matches!(letter, '-' | '_'));

    kept.take(COMPARED_MAX)
        .map(|letter| letter.to_ascii_lowercase())
        .collect()
}

/// The number of letters that are added, removed, replaced, or exchanged with their neighbour.
fn distance(one: &[char], other: &[char]) -> usize {
    let mut rows = vec![(0..=other.len()).collect::<Vec<_>>()];

    for (i, letter) in one.iter().enumerate() {
        let mut row = vec![i + 1];

        for (j, compared) in other.iter().enumerate() {
            let replaced = rows[i][j] + usize::from(letter != compared);
            let mut least = replaced.min(rows[i][j + 1] + 1).min(row[j] + 1);

            if i > 0 && j > 0 && *letter == other[j - 1] && one[i - 1] == *compared {
                least = least.min(rows[i - 1][j - 1] + 1);
            }

            row.push(least);
        }

        rows.push(row);
    }

    rows[one.len()][other.len()]
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn all_unknown_keys_are_named() {
        let shape = "kind labels rules{level resources{group}}\n hosts{*{endpoint}} none{}";
        let good = json!({"labels": {"any": 1}, "rules": [{"level": 1}], "hosts": {"a": {"endpoint": []}}});
        assert_eq!(check(&good, shape), Ok(()));

        let bad = json!({
            "hosts": {"a": {"endpoints": []}}, "knid": 1, "none": {"x": 1},
            "rules": [{}, {"Level": 1, "resources": [{"groups": ""}]}],
        });

        let expected = [
            "unknown field `hosts.a.endpoints` (nearest: `endpoint`)",
            "unknown field `knid` (nearest: `kind`)",
            "unknown field `none.x`",
            "unknown field `rules[1].Level` (nearest: `level`)",
            "unknown field `rules[1].resources[0].groups` (nearest: `group`)",
        ];

        assert_eq!(unknown(&bad, shape, ""), expected);
    }

    #[test]
    fn the_nearest_name_is_found() {
        let known = [
            "bind",
            "data-dir",
            "kubeconfig",
            "name",
            "node-label",
            "peer-port",
            "port",
        ];

        for (wrong, right) in [
            ("prot", "port"),
            ("dataDir", "data-dir"),
            ("peer_prt", "peer-port"),
            ("label", "node-label"),
            ("bind-address", "bind"),
            ("write-kubeconfig", "kubeconfig"),
        ] {
            assert_eq!(nearest(wrong, known), Some(right), "{wrong}");
        }
    }
}
