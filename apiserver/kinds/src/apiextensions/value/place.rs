//! The position of a value, as upstream's validator prints it. Only an error creates the text.

use std::cell::OnceCell;
use std::fmt;

use schema::budget::{self, PATH_BYTES_MAX};

/// A position, linked from the inside out.
#[derive(Default)]
pub(super) struct ValuePath<'a> {
    above: Option<(&'a ValuePath<'a>, ValuePathStep<'a>)>,
    /// The length of the text before it is abridged.
    bytes: usize,
    /// Many errors can be found and dropped below one value.
    text: OnceCell<String>,
}

#[derive(Clone, Copy)]
enum ValuePathStep<'a> {
    /// A separator and a name.
    Name(&'a str, &'a str),
    Index(usize),
}

impl<'a> ValuePath<'a> {
    /// The position of a field that the schema names.
    pub(super) fn property(&'a self, name: &'a str) -> Self {
        let separator = if self.bytes == 0 { "" } else { "." };
        self.below(ValuePathStep::Name(separator, name), separator.len() + name.len())
    }

    /// The position of any other field. It has a dot also at the root.
    pub(super) fn key(&'a self, key: &'a str) -> Self {
        self.below(ValuePathStep::Name(".", key), 1 + key.len())
    }

    pub(super) fn index(&'a self, index: usize) -> Self {
        self.below(
            ValuePathStep::Index(index),
            "[0]".len() + index.checked_ilog10().unwrap_or(0) as usize,
        )
    }

    fn below(&'a self, step: ValuePathStep<'a>, bytes: usize) -> Self {
        Self {
            above: Some((self, step)),
            bytes: self.bytes.min(PATH_BYTES_MAX) + bytes,
            text: OnceCell::new(),
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn text(&self) -> &str {
        self.text.get_or_init(|| {
            budget::path(match self.above {
                None => String::new(),
                Some((above, ValuePathStep::Name(separator, name))) => {
                    [above.text(), separator, name].concat()
                }
                Some((above, ValuePathStep::Index(index))) => format!("{above}[{index}]"),
            })
        })
    }
}

impl fmt::Display for ValuePath<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.text())
    }
}
