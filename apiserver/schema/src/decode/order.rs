//! Decoding errors in the order of the text.
//!
//! This module runs only for bodies with errors. It reads the text a second time, because the tree contains neither the
//! order of the keys nor the original form of numbers.

use super::conform::Conformer;
use super::position::TypedPath;
use super::scan::{JsonScanner, PathStep, StrictErrors};
use super::{DecodeError, MismatchedValue, TypeError, duplicate_field, unknown_field};
use crate::node::{Schema, SchemaShape};

/// Returns the unknown and duplicate fields in Go's order, or the type error that Go reports first.
pub(super) fn strict(schema: &Schema, bytes: &[u8]) -> Result<Vec<String>, DecodeError> {
    let mut walk = ErrorCollector {
        scanner: JsonScanner::new(bytes),
        complaints: StrictErrors::default(),
        first: None,
    };

    match walk.value(schema, None) {
        Err(stop) => Err(stop),
        Ok(()) => match walk.first {
            Some(error) => Err(error.into()),
            None => Ok(walk.complaints.texts),
        },
    }
}

struct ErrorCollector<'a> {
    scanner: JsonScanner<'a>,
    complaints: StrictErrors,
    first: Option<TypeError>,
}

impl ErrorCollector<'_> {
    fn value(&mut self, schema: &Schema, at: Option<&TypedPath<'_>>) -> Result<(), DecodeError> {
        match (&schema.shape, self.scanner.peek()) {
            (SchemaShape::Any | SchemaShape::Embedded, _) => self.skip(),
            (SchemaShape::Struct(_) | SchemaShape::Map(_), b'{') => self.object(schema, at),
            (SchemaShape::List(list), b'[') => self.items(&list.item, at),
            (SchemaShape::Either { object, .. }, b'{') => self.value(object, at),
            (SchemaShape::Either { other, .. }, _) => self.value(other, at),
            _ => self.leaf(schema, at),
        }
    }

    fn skip(&mut self) -> Result<(), DecodeError> {
        self.scanner.value(None).map(drop).map_err(DecodeError::Syntax)
    }

    fn object(&mut self, schema: &Schema, at: Option<&TypedPath<'_>>) -> Result<(), DecodeError> {
        self.scanner.advance();
        let mut seen = std::collections::BTreeSet::new();

        while self.scanner.peek() != b'}' {
            let key = self.scanner.key().map_err(DecodeError::Syntax)?;
            let owner = matches!(schema.shape, SchemaShape::Struct(_)).then_some(schema);

            let here = TypedPath {
                parent: at,
                step: PathStep::Key(&key),
                owner,
            };

            let child = match &schema.shape {
                SchemaShape::Struct(inner) => inner.field(&key).map(|field| &*field.child),
                SchemaShape::Map(map) => Some(&*map.value),
                _ => None,
            };

            let preserved = schema.as_struct().is_some_and(|inner| inner.preserve_unknown);

            if child.is_none() && !preserved {
                self.complaints.report(|| unknown_field(&here.path()));
            } else if seen.contains(&key) {
                self.complaints.report(|| duplicate_field(&here.path()));
            }

            match child {
                Some(child) => self.value(child, Some(&here))?,
                None => self.skip()?,
            }

            seen.insert(key);

            if self.scanner.peek() == b',' {
                self.scanner.advance();
            }
        }

        self.scanner.advance();
        Ok(())
    }

    fn items(&mut self, item: &Schema, at: Option<&TypedPath<'_>>) -> Result<(), DecodeError> {
        self.scanner.advance();
        let mut index = 0;

        while self.scanner.peek() != b']' {
            self.value(
                item,
                Some(&TypedPath {
                    parent: at,
                    step: PathStep::Index(index),
                    owner: None,
                }),
            )?;

            index += 1;

            if self.scanner.peek() == b',' {
                self.scanner.advance();
            }
        }

        self.scanner.advance();
        Ok(())
    }

    fn leaf(&mut self, schema: &Schema, at: Option<&TypedPath<'_>>) -> Result<(), DecodeError> {
        let numeric = matches!(self.scanner.peek(), b'-' | b'0'..=b'9');

        let (mut tree, text) = if numeric {
            let text = self.scanner.scalar_text();

            (
                super::scan::number(text, !text.contains(['.', 'e', 'E'])),
                Some(text),
            )
        } else {
            (self.scanner.value(None).map_err(DecodeError::Syntax)?, None)
        };

        let mut conformer = Conformer::default();

        // Only the first mismatch needs its place.
        conformer.value(schema, &mut tree, at.filter(|_| self.first.is_none()));

        match conformer.error {
            None => Ok(()),
            // An error of a value with a custom encoding stops Go's decoder immediately.
            Some(stop @ TypeError::Value(_)) => Err(stop.into()),
            Some(error) => {
                self.first.get_or_insert_with(|| spelled(error, text));
                Ok(())
            }
        }
    }
}

/// Replaces the number in an error by the text in the body.
fn spelled(error: TypeError, text: Option<&str>) -> TypeError {
    match (error, text) {
        (
            TypeError::Mismatch {
                value: MismatchedValue::Number(_),
                place,
                go,
                kinds,
            },
            Some(text),
        ) => TypeError::Mismatch {
            value: MismatchedValue::Number(text.to_owned()),
            place,
            go,
            kinds,
        },
        (error, _) => error,
    }
}
