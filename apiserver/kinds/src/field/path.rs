//! The path of a field. It is a chain of steps on the stack, and becomes text only in an error or a warning.

use std::fmt::{self, Write as _};

use schema::budget::{self, PATH_BYTES_MAX, abridged};

/// The path of a value in an object, such as `spec.ports[0].name`. A very long path is abridged.
///
/// A path borrows its parent, so a variable can hold only a path that is one step below another variable.
#[derive(Debug, Clone, Copy)]
pub struct FieldPath<'a> {
    parent: Option<&'a FieldPath<'a>>,
    step: FieldPathStep<'a>,
}

#[derive(Debug, Clone, Copy)]
enum FieldPathStep<'a> {
    Child(&'a str),
    Key(&'a str),
    Index(usize),
    Item(&'a str, usize),
}

impl<'a> FieldPath<'a> {
    /// A path of one or more dotted names.
    #[inline]
    pub const fn new(name: &'a str) -> Self {
        Self {
            parent: None,
            step: FieldPathStep::Child(name),
        }
    }

    /// The path of the object itself. Its children are printed without a leading dot.
    #[inline]
    pub const fn root() -> Self {
        Self::new("")
    }

    /// A field below this one.
    #[inline]
    pub const fn child(&'a self, name: &'a str) -> Self {
        Self {
            parent: Some(self),
            step: FieldPathStep::Child(name),
        }
    }

    /// An element of a list.
    #[inline]
    pub const fn index(&'a self, index: usize) -> Self {
        Self {
            parent: Some(self),
            step: FieldPathStep::Index(index),
        }
    }

    /// An element of a list below this field.
    #[inline]
    pub const fn item(&'a self, list: &'a str, index: usize) -> Self {
        Self {
            parent: Some(self),
            step: FieldPathStep::Item(list, index),
        }
    }

    /// An entry of a map.
    #[inline]
    pub const fn key(&'a self, key: &'a str) -> Self {
        Self {
            parent: Some(self),
            step: FieldPathStep::Key(key),
        }
    }

    pub(super) fn text(&self) -> String {
        let mut text = self.parent.map_or_else(String::new, Self::text);

        // The middle of a long name is never shown, and many errors can have the name in their path.
        let ends = |name| abridged(name, 4 * PATH_BYTES_MAX);

        match self.step {
            FieldPathStep::Child(name) | FieldPathStep::Item(name, _) => {
                let dot = if text.is_empty() { "" } else { "." };
                text.extend([dot, &ends(name)]);
                text = budget::path(text);
            }
            FieldPathStep::Key(key) => {
                text.extend(["[", &ends(key), "]"]);
                text = budget::path(text);
            }
            FieldPathStep::Index(_) => {}
        }

        if let FieldPathStep::Index(index) | FieldPathStep::Item(_, index) = self.step {
            write!(text, "[{index}]").expect("a string accepts all text");
        }

        text
    }
}

impl fmt::Display for FieldPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_print_names_indexes_and_keys() {
        assert_eq!(
            FieldPath::new("spec")
                .child("ports")
                .index(2)
                .child("name")
                .to_string(),
            "spec.ports[2].name"
        );

        assert_eq!(
            FieldPath::new("spec").item("ports", 2).to_string(),
            "spec.ports[2]"
        );

        assert_eq!(FieldPath::new("data").key("a/b").to_string(), "data[a/b]");
        assert_eq!(FieldPath::root().child("spec").to_string(), "spec");
    }

    #[test]
    fn a_long_path_is_abridged_after_each_name() {
        let lengths = [0, 1, 509, 1022, 1024, 1025, 4096, 4097, 20_000];
        let name = |length| "aé€b0".chars().cycle().take(length).collect::<String>();

        for (first, second) in lengths
            .iter()
            .flat_map(|&first| lengths.map(|second| (first, second)))
        {
            let first = name(first);
            let second = name(second);
            let mut expected = budget::path(format!("spec.{first}"));
            expected = budget::path(format!("{expected}[7][{second}]"));
            expected = budget::path(format!("{expected}.{first}")) + "[3]";

            assert_eq!(
                FieldPath::new("spec")
                    .item(&first, 7)
                    .key(&second)
                    .child(&first)
                    .index(3)
                    .to_string(),
                expected
            );
        }
    }
}
