//! The list of the errors of an object. It is bounded while it is built: a few bytes of a body can cause an error of hundreds.

use std::ops::{Deref, DerefMut};

use super::FieldError;

/// Number of errors that are kept.
const COUNT_MAX: usize = 1000;
/// Total size of the errors that are kept. The error that reaches it is kept whole.
const BYTES_MAX: usize = 1 << 20;

/// The first errors of an object. Errors that are added to a full list are dropped, so a list is never empty by mistake.
///
/// Almost all lists are empty. Such a list is a null pointer, which costs nothing to return, to append and to drop.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct FieldErrors(Option<Box<ErrorList>>);

#[derive(Debug, Clone, Default, PartialEq)]
struct ErrorList {
    kept: Vec<FieldError>,
    bytes: usize,
}

/// The errors of a list, by value.
pub struct IntoIter(Option<Box<std::vec::IntoIter<FieldError>>>);

impl FieldErrors {
    /// No errors.
    #[inline]
    pub const fn new() -> Self {
        Self(None)
    }

    /// Whether there is no error.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Whether further errors are dropped. A loop can then stop.
    pub fn is_full(&self) -> bool {
        self.len() >= COUNT_MAX || self.bytes() >= BYTES_MAX
    }

    /// The memory of the texts and values of the errors.
    pub(crate) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |list| list.bytes)
    }

    /// Adds an error at the end.
    #[cold]
    pub fn push(&mut self, error: FieldError) {
        self.insert(self.len(), error);
    }

    /// Adds an error at a position.
    pub(crate) fn insert(&mut self, index: usize, error: FieldError) {
        if !self.is_full() {
            let list = self.0.get_or_insert_default();
            list.bytes += error.bytes();
            list.kept.insert(index, error);
        }
    }

    #[inline(never)]
    fn append(&mut self, mut errors: impl Iterator<Item = FieldError>) {
        while !self.is_full()
            && let Some(error) = errors.next()
        {
            self.push(error);
        }
    }
}

impl Deref for FieldErrors {
    type Target = [FieldError];

    fn deref(&self) -> &[FieldError] {
        self.0.as_ref().map_or(&[], |list| &list.kept)
    }
}

impl DerefMut for FieldErrors {
    fn deref_mut(&mut self) -> &mut [FieldError] {
        self.0.as_mut().map_or(&mut [], |list| &mut list.kept)
    }
}

/// The iterator is not advanced once the list is full.
impl Extend<FieldError> for FieldErrors {
    #[inline]
    fn extend<T: IntoIterator<Item = FieldError>>(&mut self, errors: T) {
        let errors = errors.into_iter();

        if errors.size_hint().1 != Some(0) {
            self.append(errors);
        }
    }
}

impl FromIterator<FieldError> for FieldErrors {
    #[inline]
    fn from_iter<T: IntoIterator<Item = FieldError>>(errors: T) -> Self {
        let mut list = Self::new();
        list.extend(errors);
        list
    }
}

impl From<FieldError> for FieldErrors {
    #[cold]
    fn from(error: FieldError) -> Self {
        Self(Some(Box::new(ErrorList {
            bytes: error.bytes(),
            kept: vec![error],
        })))
    }
}

impl IntoIterator for FieldErrors {
    type Item = FieldError;
    type IntoIter = IntoIter;

    #[inline]
    fn into_iter(self) -> IntoIter {
        #[cold]
        #[expect(
            clippy::boxed_local,
            reason = "the callers should not contain the code that frees the box"
        )]
        fn unpack(list: Box<ErrorList>) -> Box<std::vec::IntoIter<FieldError>> {
            Box::new(list.kept.into_iter())
        }

        IntoIter(self.0.map(unpack))
    }
}

impl Iterator for IntoIter {
    type Item = FieldError;

    #[inline]
    fn next(&mut self) -> Option<FieldError> {
        self.0.as_mut()?.next()
    }

    #[inline]
    fn size_hint(&self) -> (usize, Option<usize>) {
        (0, self.0.is_none().then_some(0))
    }
}

impl<'a> IntoIterator for &'a FieldErrors {
    type Item = &'a FieldError;
    type IntoIter = std::slice::Iter<'a, FieldError>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::field::{FieldPath, invalid, required};

    #[test]
    fn an_endless_source_of_errors_is_cut_off() {
        let path = FieldPath::new("spec");
        let small: FieldErrors = std::iter::repeat_with(|| required(&path, "")).collect();
        assert_eq!(small.len(), COUNT_MAX);
        let value = json_tree::json!(["x".repeat(BYTES_MAX / 4)]);
        let large: FieldErrors = std::iter::repeat_with(|| invalid(&path, &value, "")).collect();
        assert_eq!(large.len(), 4);
        assert!(small.is_full() && large.is_full());
    }
}
