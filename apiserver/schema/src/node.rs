//! The data structures of a schema. `builtin` builds them from the tables, and `custom` from a structural schema.
//!
//! ```text
//! Deployment            Struct
//!   spec                  Struct                 (a named definition, built on first use)
//!     replicas              Integer { bits: 32 }
//!     template.spec         Struct
//!       containers            List { Map(["name"]) } of Struct
//!       nodeSelector          Map { atomic } of String
//! ```
//!
//! Upstream: `sigs.k8s.io/structured-merge-diff/v6/schema`.

mod builtin;
mod custom;
mod names;

use std::borrow::Cow;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use json_tree::JsonKey;
use k8s::tables::{ApiRelease, Omission};

use crate::structural::StructuralSchema;
use crate::{ListKind, Tree};

pub use builtin::{definition, definition_in, kind, kind_in};
pub(crate) use names::{NAMES_MAX, NameIndex};

/// The name of the definition of object metadata.
pub(crate) const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// A part of a schema: the form of a value, and how it is merged.
#[derive(Debug)]
pub struct Schema {
    /// The name of the definition (`io.k8s.api.core.v1.Pod`), or empty if it has none.
    pub name: Cow<'static, str>,
    /// The Go type of the value in decoding errors (`v1.ObjectMeta`, `[]v1.Container`).
    pub go: Cow<'static, str>,
    /// The form of the value.
    pub shape: SchemaShape,
    /// The schema of a custom resource, which decides instead of `shape` how an object is decoded and which defaults it gets.
    /// Only the root of such a schema has it.
    pub custom: Option<Arc<StructuralSchema>>,
    /// The release whose fields a built-in definition has.
    pub release: ApiRelease,
}

/// The form of a value.
#[derive(Debug)]
pub enum SchemaShape {
    /// Any JSON, which is not changed.
    Any,
    /// A complete object of another kind, which is not changed.
    Embedded,
    /// A string.
    String,
    /// A string in base64.
    Bytes,
    /// A boolean.
    Boolean,
    /// A whole number.
    Integer {
        /// The size in bits, 32 or 64.
        bits: u8,
    },
    /// A double.
    Number,
    /// A 32-bit whole number or a string.
    IntOrString,
    /// A resource quantity such as `500m`, in canonical form.
    Quantity,
    /// A time with whole seconds.
    Time,
    /// A time with microseconds.
    MicroTime,
    /// An object with known fields.
    Struct(StructSchema),
    /// An object with arbitrary keys and values of one form.
    Map(MapSchema),
    /// A list with items of one form.
    List(ListSchema),
    /// A value that is either an object or something else. Parts of CustomResourceDefinition schemas have this form.
    Either {
        /// The form of an object.
        object: ChildSchema,
        /// The form of other values.
        other: ChildSchema,
    },
}

/// The known fields of an object.
#[derive(Debug, Default)]
pub struct StructSchema {
    /// The fields in ascending order of their names.
    pub fields: Vec<StructField>,
    /// Whether the object is owned and replaced as a whole.
    pub atomic: bool,
    /// Whether unknown fields are kept, which custom resources can request.
    pub preserve_unknown: bool,
    /// The indexes in `fields` of the fields that Go prints even if they are not set.
    pub(crate) always: Vec<usize>,
    /// The indexes in `fields` of the fields with a static default that has an effect, found on first use.
    pub(crate) defaulted: OnceLock<Box<[usize]>>,
    /// The index of the names, built on first use.
    pub(crate) names: OnceLock<NameIndex>,
    /// The fields that get a value if they are missing, found on first use.
    pub(crate) fills: OnceLock<Box<[MissingValue]>>,
}

/// The value of a missing field.
#[derive(Debug)]
pub(crate) struct MissingValue {
    /// The index of the field.
    pub(crate) position: usize,
    /// What Go prints, if it prints the field.
    pub(crate) zero: Option<Tree>,
    /// The value with the static defaults.
    pub(crate) defaulted: Tree,
    /// A bound for the size of both, in values.
    pub(crate) weight: usize,
}

/// A field of a struct.
#[derive(Debug)]
pub struct StructField {
    /// The name in JSON.
    pub name: Box<str>,
    /// The name as the key of a map.
    pub key: JsonKey,
    /// The schema of the value.
    pub child: ChildSchema,
    /// Whether the published schema requires the field.
    pub required: bool,
    /// The static default.
    pub default: Option<Tree>,
    /// When the field is left out.
    pub omission: Omission,
    /// How a strategic merge patch changes the field.
    pub strategy: PatchStrategy,
    /// Overrides the setting of the definition whether a struct is owned as a whole.
    pub atomic: Option<bool>,
    /// Whether only the next release has the field.
    pub is_preview: bool,
    /// What Go prints for the field if it was never set.
    pub(crate) zero: OnceLock<Option<Tree>>,
}

/// How a strategic merge patch changes a field.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PatchStrategy {
    /// Whether a list is merged by item instead of being replaced.
    pub merge: bool,
    /// Whether a map is replaced as a whole.
    pub replace: bool,
    /// Whether the patch may contain `$retainKeys`.
    pub retain_keys: bool,
    /// The key that identifies the items of a list.
    pub merge_key: Option<Box<str>>,
}

/// An object with arbitrary keys.
#[derive(Debug)]
pub struct MapSchema {
    /// The schema of the values.
    pub value: ChildSchema,
    /// Whether the map is owned and replaced as a whole.
    pub atomic: bool,
}

/// A list.
#[derive(Debug)]
pub struct ListSchema {
    /// The schema of the items.
    pub item: ChildSchema,
    /// The identity of the items.
    pub kind: ListKind,
}

/// A schema below another one. Definitions can contain themselves, so that a definition is referred to by name and
/// looked up when it is first needed.
#[derive(Debug)]
pub enum ChildSchema {
    /// A schema without a name.
    Owned(Box<Schema>),
    /// The name of a definition, its release, and the definition after it was looked up.
    Named(&'static str, ApiRelease, OnceLock<&'static Schema>),
}

impl Schema {
    /// Returns a schema that accepts any JSON.
    pub const fn any() -> Self {
        Self {
            name: Cow::Borrowed(""),
            go: Cow::Borrowed("interface {}"),
            shape: SchemaShape::Any,
            custom: None,
            release: ApiRelease::Served,
        }
    }

    /// Returns the struct if the schema describes one.
    pub fn as_struct(&self) -> Option<&StructSchema> {
        match &self.shape {
            SchemaShape::Struct(inner) => Some(inner),
            _ => None,
        }
    }

    /// Returns the schema below this one for a path of field names. `[]` stands for the items of a list or the values
    /// of a map.
    pub fn at(&self, names: &[&str]) -> Option<&Schema> {
        let Some((first, rest)) = names.split_first() else {
            return Some(self);
        };

        let child = match &self.shape {
            SchemaShape::Struct(inner) => &inner.field(first)?.child,
            SchemaShape::Map(map) => &map.value,
            SchemaShape::List(list) => &list.item,
            _ => return None,
        };

        child.at(rest)
    }

    /// Returns the name of the struct in Go's decoding errors, which is the type without its package.
    pub(crate) fn go_name(&self) -> &str {
        self.go.rsplit_once('.').map_or(&*self.go, |(_, name)| name)
    }
}

impl StructSchema {
    /// Returns the field with this name. Names are case sensitive.
    pub fn field(&self, name: &str) -> Option<&StructField> {
        self.position(name).map(|at| &self.fields[at])
    }

    /// Returns the index in `fields` of the field with this name.
    #[inline]
    pub fn position(&self, name: &str) -> Option<usize> {
        if self.fields.len() > NAMES_MAX {
            return self.fields.binary_search_by(|field| (*field.name).cmp(name)).ok();
        }

        let names = self
            .names
            .get_or_init(|| NameIndex::new(self.fields.iter().map(|field| &*field.name)));

        names.find(name.as_bytes(), |at| &self.fields[at].name)
    }
}

impl Deref for ChildSchema {
    type Target = Schema;

    #[inline]
    fn deref(&self) -> &Schema {
        match self {
            ChildSchema::Owned(schema) => schema,
            ChildSchema::Named(name, release, cell) => cell.get_or_init(|| {
                definition_in(*release, name).expect("the table names only definitions that it holds")
            }),
        }
    }
}
