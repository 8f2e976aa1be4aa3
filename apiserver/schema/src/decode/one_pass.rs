//! Decodes an ordinary object in one pass, which follows the schema and conforms, defaults and counts on the way.
//!
//! The sources are JSON text, a tree and, in [`crate::protobuf`], a message. Each gives the members of a struct to an
//! [`ObjectAssembler`], which allocates the map once. A source returns `None` for anything unusual: an error, an unknown or repeated
//! field, a null in a list, or a size that may be near a limit. The caller then takes the general steps, which have Go's messages
//! and count exactly. `tests/one_pass.rs` compares both ways.

pub(super) mod json;
mod printed;
pub(super) mod tree;

use json_tree::JsonKey;

use super::conform::{is_empty, may_stay_empty, unset};
use super::empties::{EmptyCollections, SELECTOR};
use super::leaf;
use super::scan::PathStep;
use crate::budget::{MAP, TreeSize};
use crate::node::{MissingValue, NAMES_MAX, Schema, StructField, StructSchema};
use crate::{JsonObject, Tree, default};

/// The greatest input in bytes, the greatest weight and the greatest depth. Together they keep a result below
/// [`crate::budget::DOCUMENT`], its additions below [`crate::budget::GROWTH`], and the work for a refused body small.
const BYTES_MAX: usize = 4 << 20;
const WEIGHT_MAX: usize = 170_000;
const DEPTH_MAX: usize = 60;

/// An object that is conformed and has the defaults of its schema.
#[derive(Debug)]
pub struct ConformedObject {
    /// The object.
    pub tree: Tree,
    /// The empty lists and maps that were left out.
    pub empties: EmptyCollections,
}

/// Whether a pass sets the static defaults.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum DefaultsMode {
    Set,
    Leave,
}

/// The state of one pass.
pub(crate) struct ObjectAssembler {
    defaults: DefaultsMode,
    /// The values of the open structs, and the members of the open maps.
    values: Vec<Tree>,
    members: Vec<(JsonKey, Tree)>,
    empties: EmptyCollections,
    /// At least the number of values that were read or added.
    weight: usize,
    depth: usize,
}

/// A struct whose fields are being read. A bit of a mask stands for the field at that position.
pub(crate) struct OpenStruct<'s> {
    inner: &'s StructSchema,
    seen: u64,
    kept: u64,
    /// The positions of the kept values, counted from `first_value`.
    places: [u8; NAMES_MAX],
    first_value: usize,
    first_empty: usize,
}

impl OpenStruct<'_> {
    /// Fails if the field has occurred before.
    #[inline]
    pub(crate) fn claim(&mut self, position: usize) -> Option<()> {
        let is_new = self.seen & (1 << position) == 0;
        self.seen |= 1 << position;
        is_new.then_some(())
    }
}

impl ObjectAssembler {
    /// Starts a pass over an input of this length.
    pub(crate) fn new(defaults: DefaultsMode, bytes: usize) -> Option<Self> {
        let values = Vec::new();
        let members = Vec::new();
        let empties = EmptyCollections::default();

        (bytes <= BYTES_MAX).then_some(Self {
            defaults,
            values,
            members,
            empties,
            weight: 0,
            depth: 0,
        })
    }

    pub(crate) fn finish(self, tree: Tree) -> Option<ConformedObject> {
        (self.weight <= WEIGHT_MAX).then_some(ConformedObject {
            tree,
            empties: self.empties,
        })
    }

    /// Counts values.
    #[inline]
    pub(crate) fn count(&mut self, values: usize) -> Option<()> {
        self.weight += values;
        (self.weight <= WEIGHT_MAX).then_some(())
    }

    /// Enters a map or a list.
    #[inline]
    pub(crate) fn enter(&mut self) -> Option<()> {
        self.depth += 1;
        self.count(MAP).filter(|()| self.depth <= DEPTH_MAX)
    }

    #[inline]
    pub(crate) fn leave(&mut self) {
        self.depth -= 1;
    }

    pub(crate) fn open_struct<'s>(&mut self, inner: &'s StructSchema) -> Option<OpenStruct<'s>> {
        /// Most bodies never have more values in their open structs.
        const VALUES: usize = 32;

        if inner.fields.len() > NAMES_MAX || inner.preserve_unknown {
            return None;
        }

        self.enter()?;

        if self.values.capacity() == 0 {
            self.values.reserve(VALUES);
        }

        let first_value = self.values.len();
        let first_empty = self.empties.len();

        Some(OpenStruct {
            inner,
            seen: 0,
            kept: 0,
            places: [0; NAMES_MAX],
            first_value,
            first_empty,
        })
    }

    /// Gives a claimed field its conformed value.
    #[inline]
    pub(crate) fn set(&mut self, open: &mut OpenStruct<'_>, position: usize, value: Tree) -> Option<()> {
        match &value {
            Tree::Null => return Some(()),
            Tree::String(text) if !text.is_empty() => {}
            Tree::Array(items) if !items.is_empty() => {}
            _ => return self.set_possibly_empty(open, position, value),
        }

        self.keep(open, position, value);
        Some(())
    }

    fn set_possibly_empty(&mut self, open: &mut OpenStruct<'_>, position: usize, value: Tree) -> Option<()> {
        let field = &open.inner.fields[position];

        if field.omission.pointer {
            self.keep(open, position, value);
        } else if field.omission.omit_empty && is_empty(&field.child, &value) {
            if value.is_array() || value.is_object() {
                if may_stay_empty(&field.name) {
                    return None;
                }

                let first = self.empties.len();
                self.empties.add(value);
                self.locate_empties(first, PathStep::Key(&field.name))?;
            }
        } else {
            let is_unset = self.defaults == DefaultsMode::Set && value.as_str() == Some("");

            let default = if is_unset {
                default::meaningful(field)
            } else {
                None
            };

            self.keep(open, position, default.cloned().unwrap_or(value));
        }

        Some(())
    }

    #[inline]
    fn keep(&mut self, open: &mut OpenStruct<'_>, position: usize, value: Tree) {
        open.kept |= 1 << position;
        open.places[position] = (self.values.len() - open.first_value) as u8;
        self.values.push(value);
    }

    /// Adds the fields that are not set, and returns the map. It has room for most of the defaults of the kind.
    pub(crate) fn close_struct(&mut self, schema: &Schema, open: &mut OpenStruct<'_>) -> Tree {
        let inner = open.inner;

        for fill in inner.fills.get_or_init(|| fills(inner)) {
            let value = if self.defaults == DefaultsMode::Set {
                Some(&fill.defaulted)
            } else {
                fill.zero.as_ref()
            };

            if let Some(value) = value.filter(|_| open.kept & (1 << fill.position) == 0) {
                self.weight += fill.weight;
                self.keep(open, fill.position, value.clone());
            }
        }

        if self.empties.len() > open.first_empty && schema.name == SELECTOR {
            self.empties.truncate(open.first_empty);
        }

        self.leave();
        let values = &mut self.values[open.first_value..];

        if values.is_empty() {
            return Tree::Object(JsonObject::new());
        }

        let room = if inner.fields.len() < 4 {
            0
        } else {
            inner.fields.len().div_ceil(3)
        };

        let spare = room.min(inner.fields.len() - values.len());
        let mut rest = open.kept;

        let members = (0..values.len()).map(|_| {
            let position = rest.trailing_zeros() as usize;
            rest &= rest - 1;
            let value = std::mem::take(&mut values[usize::from(open.places[position])]);
            (inner.fields[position].key.clone(), value)
        });

        let object = JsonObject::from_sorted(members, spare);
        self.values.truncate(open.first_value);
        Tree::Object(object)
    }

    /// Enters a map with arbitrary keys, and returns the argument for [`Self::close_map`].
    pub(crate) fn open_map(&mut self) -> Option<usize> {
        self.enter().map(|()| self.members.len())
    }

    #[inline]
    pub(crate) fn put(&mut self, key: JsonKey, value: Tree) {
        self.members.push((key, value));
    }

    /// Fails if a key has occurred twice.
    pub(crate) fn close_map(&mut self, first: usize) -> Option<Tree> {
        self.leave();
        let count = self.members.len() - first;
        let object = JsonObject::split_off(&mut self.members, first);
        (object.len() == count).then_some(Tree::Object(object))
    }

    /// Reads the JSON text of an untyped value.
    pub(crate) fn untyped(&mut self, bytes: &[u8]) -> Option<Tree> {
        json::read_part(self, Some(&ANY), bytes)
    }

    /// Records that the empty values from `first` on are below a step.
    #[inline]
    fn locate_empties(&mut self, first: usize, step: PathStep<'_>) -> Option<()> {
        if self.empties.len() == first {
            return Some(());
        }

        let size = self.empties.prepend(first, step);
        self.count(size)
    }
}

static ANY: Schema = Schema::any();

/// Conforms a value that is neither a map nor a list.
#[inline]
pub(crate) fn scalar(schema: &Schema, mut value: Tree) -> Option<Tree> {
    leaf::conform(schema, &mut value, None).ok().map(|()| value)
}

/// Returns what the general steps make of the missing fields of a struct.
fn fills(inner: &StructSchema) -> Box<[MissingValue]> {
    let fill = |(position, field): (usize, &StructField)| {
        let zero = inner.always.contains(&position).then(|| unset(field));

        let defaulted = match zero.clone() {
            Some(mut value) => {
                default::of_present(field, &mut value, None);
                value
            }
            None => default::meaningful(field)?.clone(),
        };

        let size = TreeSize::of(&defaulted);

        Some(MissingValue {
            position,
            zero,
            defaulted,
            weight: size.values + size.bytes.div_ceil(8),
        })
    };

    inner.fields.iter().enumerate().filter_map(fill).collect()
}
