//! Finds a field by its name with one comparison of texts.

/// Number of names that an index takes. The largest built-in struct has 44 fields. The bound also limits the collisions that
/// the names of a custom resource can cause.
pub(crate) const NAMES_MAX: usize = 64;
const PLACES: usize = 2 * NAMES_MAX;

/// A hash table of positions in a list of names. Each place has a position plus one, or zero.
#[derive(Debug)]
pub(crate) struct NameIndex(Box<[u8; PLACES]>);

impl NameIndex {
    /// Indexes the first [`NAMES_MAX`] names.
    pub(crate) fn new<'a>(names: impl Iterator<Item = &'a str>) -> Self {
        let mut places = Box::new([0; PLACES]);

        for (number, name) in (1..).zip(names.take(NAMES_MAX)) {
            let mut at = hash(name.as_bytes());

            while places[at % PLACES] != 0 {
                at += 1;
            }

            places[at % PLACES] = number;
        }

        Self(places)
    }

    /// Returns the position of a name. `name_at` returns the name at a position of the list.
    #[inline]
    pub(crate) fn find<'a>(&self, name: &[u8], name_at: impl Fn(usize) -> &'a str) -> Option<usize> {
        let mut at = hash(name);

        loop {
            let position = usize::from(self.0[at % PLACES].checked_sub(1)?);

            if name_at(position).as_bytes() == name {
                return Some(position);
            }

            at += 1;
        }
    }
}

#[inline]
fn hash(name: &[u8]) -> usize {
    let Some(first) = name.first() else {
        return 0;
    };

    let Some(last) = name.last() else {
        return 0;
    };

    name.len() * 17 + usize::from(*first) * 5 + usize::from(*last)
}
