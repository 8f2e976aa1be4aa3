//! The limits of JSON trees: depth, number of values and bytes.
//!
//! Each step that builds a tree from a client's input spends a [`TreeBudget`] *before* it allocates, so that a refusal is cheap.
//! docs/reference/limits.md lists the figures for users.
//!
//! The figures describe memory and not text. A value takes about 64 bytes, but a map with members takes several times as much,
//! also as a set of fields, so it counts as [`MAP`] values. A value also counts one byte for each level above it, because YAML and pretty JSON indent it.

use std::borrow::Cow;

use json_tree::Value as Tree;

/// Number of values that a map with members counts as.
pub const MAP: usize = 10;
/// Number of unknown fields, repeated keys and similar findings that are reported for one body, as in upstream.
pub const FINDINGS_MAX: usize = 100;
/// Length of a path in a message. Without a limit, each value below a long key would copy the key.
pub const PATH_BYTES_MAX: usize = 1024;

/// The size of a tree, or a limit for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct TreeSize {
    /// Levels of maps and lists. A scalar has none.
    pub depth: usize,
    /// Number of values.
    pub values: usize,
    /// Bytes of keys, texts and indentation.
    pub bytes: usize,
}

/// Any document that is decoded. The depth is the greatest that `serde_json` reads.
/// Every pass over a tree is recursive on a stack of 2 MiB, and a list of small maps takes 80 times its length in memory; the
/// largest published CRDs have about 40 levels and 250,000 values.
pub const DOCUMENT: TreeSize = TreeSize {
    depth: 127,
    values: 1_000_000,
    bytes: 16 << 20,
};

/// Levels that a message may put around a stored object. The row of a Table in a watch event has the most.
const ENVELOPE: usize = 4;

/// A stored object, with its managedFields. Every reader of documents can read it, also inside of a list or a review.
pub const OBJECT: TreeSize = TreeSize {
    depth: DOCUMENT.depth - ENVELOPE,
    ..DOCUMENT
};

/// What one step may add to its input: aliases, copies, defaults, the result of an expression. The bytes are upstream's limit for
/// the copies of a JSON patch.
pub const GROWTH: TreeSize = TreeSize {
    values: 250_000,
    bytes: 3 << 20,
    ..DOCUMENT
};

/// The limit that a tree exceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TreeLimitError {
    /// It is nested too deeply.
    #[error("more than {0} levels of maps and lists")]
    Depth(usize),
    /// It has too many values.
    #[error("more than {0} values (a map counts as {MAP})")]
    Values(usize),
    /// It is too long.
    #[error("more than {0} bytes")]
    Bytes(usize),
}

/// What has been built so far, and the limit for it. After the first excess of values or bytes, every call fails.
#[derive(Debug, Clone)]
pub struct TreeBudget {
    limit: TreeSize,
    spent: TreeSize,
}

impl TreeSize {
    /// Measures a tree that has been built within a budget, or by `serde_json`.
    pub fn of(tree: &Tree) -> Self {
        let mut budget = TreeBudget::new(Self {
            depth: usize::MAX,
            values: usize::MAX,
            bytes: usize::MAX,
        });

        budget.tree(tree, 0).expect("there is no limit");
        budget.spent
    }

    /// Checks a tree against this limit. A map that has its text is parsed only if the tree is near the limit.
    pub fn check(self, tree: &Tree) -> Result<(), TreeLimitError> {
        let mut left = self;

        left.take_at_most(tree, 0)
            .map_or_else(|| TreeBudget::new(self).tree(tree, 0), Ok)
    }

    /// Subtracts at least what [`TreeBudget::tree`] spends. Returns `None` if too little is left.
    #[inline]
    fn take_at_most(&mut self, tree: &Tree, level: usize) -> Option<()> {
        match tree {
            Tree::Object(_) | Tree::Array(_) => self.take_container_at_most(tree, level),
            Tree::String(text) => self.take(1, level + text.len()),
            _ => self.take(1, level),
        }
    }

    fn take_container_at_most(&mut self, tree: &Tree, level: usize) -> Option<()> {
        (level < self.depth).then_some(())?;

        match tree {
            Tree::Object(members) => match members.text().zip(members.outline()) {
                // The most values in a text are in maps that contain each other: `{"":` and `}` count as `MAP`.
                Some((text, outline)) if level + outline.depth <= self.depth => {
                    self.take(text.len() * MAP.div_ceil(5), text.len() * (level + outline.depth))
                }
                Some(_) => None,
                None => {
                    self.take(MAP, level)?;

                    members.iter().try_for_each(|(key, value)| {
                        self.take(0, key.len())?;
                        self.take_at_most(value, level + 1)
                    })
                }
            },
            _ => {
                self.take(1, level)?;

                tree.as_array()?
                    .iter()
                    .try_for_each(|item| self.take_at_most(item, level + 1))
            }
        }
    }

    #[inline]
    fn take(&mut self, values: usize, bytes: usize) -> Option<()> {
        let values_left = self.values.checked_sub(values)?;
        let bytes_left = self.bytes.checked_sub(bytes)?;

        self.values = values_left;
        self.bytes = bytes_left;
        Some(())
    }

    /// The greater of each figure.
    #[must_use]
    pub fn max(self, other: Self) -> Self {
        Self {
            depth: self.depth.max(other.depth),
            values: self.values.max(other.values),
            bytes: self.bytes.max(other.bytes),
        }
    }
}

impl TreeBudget {
    /// A budget of which nothing is spent.
    pub fn new(limit: TreeSize) -> Self {
        Self {
            limit,
            spent: TreeSize::default(),
        }
    }

    /// Spends values and bytes.
    #[inline]
    pub fn spend(&mut self, values: usize, bytes: usize) -> Result<(), TreeLimitError> {
        self.spent.values += values;
        self.spent.bytes += bytes;

        if self.spent.values > self.limit.values {
            return Err(TreeLimitError::Values(self.limit.values));
        }

        if self.spent.bytes > self.limit.bytes {
            Err(TreeLimitError::Bytes(self.limit.bytes))
        } else {
            Ok(())
        }
    }

    /// Spends a scalar with this many bytes of text. `level` is the number of maps and lists around it.
    #[inline]
    pub fn scalar(&mut self, level: usize, bytes: usize) -> Result<(), TreeLimitError> {
        self.spend(1, level + bytes)
    }

    /// Spends an empty map or list.
    #[inline]
    pub fn container(&mut self, level: usize) -> Result<(), TreeLimitError> {
        if level >= self.limit.depth {
            return Err(TreeLimitError::Depth(self.limit.depth));
        }

        self.spent.depth = self.spent.depth.max(level + 1);
        self.spend(1, level)
    }

    /// Spends a key of a map, which has this many members so far.
    #[inline]
    pub fn key(&mut self, key: &str, members: usize) -> Result<(), TreeLimitError> {
        self.spend(if members == 0 { MAP - 1 } else { 0 }, key.len())
    }

    /// Spends a whole tree. The time that it takes is limited by the budget.
    pub fn tree(&mut self, tree: &Tree, level: usize) -> Result<(), TreeLimitError> {
        match tree {
            Tree::Object(members) => self.members(members, level),
            Tree::Array(items) => {
                self.container(level)?;
                items.iter().try_for_each(|item| self.tree(item, level + 1))
            }
            Tree::String(text) => self.scalar(level, text.len()),
            _ => self.scalar(level, 0),
        }
    }

    /// Spends a whole map.
    pub fn members(&mut self, members: &json_tree::Map, level: usize) -> Result<(), TreeLimitError> {
        self.container(level)?;

        members.iter().enumerate().try_for_each(|(before, (key, value))| {
            self.key(key, before)?;
            self.tree(value, level + 1)
        })
    }
}

/// Leaves out the middle of a text that is longer than `bytes_max`.
pub fn abridged<'a>(text: impl Into<Cow<'a, str>>, bytes_max: usize) -> Cow<'a, str> {
    const GAP: &str = "...";
    let text = text.into();

    if text.len() <= bytes_max {
        return text;
    }

    let half = bytes_max.saturating_sub(GAP.len()) / 2;
    let head = text.floor_char_boundary(half);
    let tail = text.ceil_char_boundary(text.len() - half);
    Cow::Owned([&text[..head], GAP, &text[tail..]].concat())
}

/// A path for a message, abridged if it is longer than [`PATH_BYTES_MAX`].
pub fn path(path: String) -> String {
    abridged(path, PATH_BYTES_MAX).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    fn nested(depth: usize) -> Tree {
        (0..depth).fold(json!(1), |inner, _| json!([inner]))
    }

    #[test]
    fn maps_with_members_count_more() {
        assert_eq!(
            TreeSize::of(&json!("abc")),
            TreeSize {
                depth: 0,
                values: 1,
                bytes: 3
            }
        );

        assert_eq!(
            TreeSize::of(&json!([{}, 1])),
            TreeSize {
                depth: 2,
                values: 3,
                bytes: 2
            }
        );

        assert_eq!(
            TreeSize::of(&json!({"ab": {"c": "d"}})),
            TreeSize {
                depth: 2,
                values: 2 * MAP + 1,
                bytes: 7
            }
        );
    }

    #[test]
    fn a_tree_may_reach_each_limit_and_not_exceed_it() {
        let tree = json!({"a": ["text", {"b": 1}]});
        let size = TreeSize::of(&tree);
        assert_eq!(size.check(&tree), Ok(()));

        assert_eq!(
            TreeSize { depth: 2, ..size }.check(&tree),
            Err(TreeLimitError::Depth(2))
        );

        assert_eq!(
            TreeSize { values: 22, ..size }.check(&tree),
            Err(TreeLimitError::Values(22))
        );

        assert_eq!(
            TreeSize {
                bytes: size.bytes - 1,
                ..size
            }
            .check(&tree),
            Err(TreeLimitError::Bytes(size.bytes - 1))
        );
    }

    #[test]
    fn a_tree_that_has_its_text_has_the_same_limits() {
        let around =
            |open: &str, inner: &str, close: &str| [&open.repeat(20), inner, &close.repeat(20)].concat();

        let items = format!("[{}]", ["1"; 200].join(","));
        let long = format!("{:?}", "a".repeat(300));

        for inner in ["1", "{}", "[]", &items, &long] {
            for text in [
                around(r#"{"":"#, inner, "}"),
                around(r#"[{"":"#, inner, "}]"),
                format!(r#"{{"":{inner}}}"#),
            ] {
                let lazy = || json_tree::parse_lazily(text.clone().into()).unwrap();
                let size = TreeSize::of(&serde_json::from_str(&text).unwrap());
                let TreeSize { depth, values, bytes } = size;
                assert_eq!(size.check(&lazy()), Ok(()));

                assert_eq!(
                    TreeSize {
                        depth: depth - 1,
                        ..DOCUMENT
                    }
                    .check(&lazy()),
                    Err(TreeLimitError::Depth(depth - 1))
                );

                assert_eq!(
                    TreeSize {
                        values: values - 1,
                        ..DOCUMENT
                    }
                    .check(&lazy()),
                    Err(TreeLimitError::Values(values - 1))
                );

                assert_eq!(
                    TreeSize {
                        bytes: bytes - 1,
                        ..DOCUMENT
                    }
                    .check(&lazy()),
                    Err(TreeLimitError::Bytes(bytes - 1))
                );
            }
        }
    }

    #[test]
    fn the_depth_of_documents_is_that_of_serde_json() {
        let is_read = |depth| serde_json::from_str::<Tree>(&nested(depth).to_string()).is_ok();
        assert!(is_read(DOCUMENT.depth));
        assert!(!is_read(DOCUMENT.depth + 1));
        assert_eq!(DOCUMENT.check(&nested(DOCUMENT.depth)), Ok(()));
        assert!(DOCUMENT.check(&nested(DOCUMENT.depth + 1)).is_err());
    }

    #[test]
    fn long_texts_keep_both_ends() {
        assert_eq!(abridged("abcdefghi", 9), "abcdefghi");
        assert_eq!(abridged("abcdefghij", 9), "abc...hij");
        assert_eq!(abridged("ääääää", 9), "ä...ä");
    }
}
