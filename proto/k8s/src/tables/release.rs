//! The choice between the tables of the served release alone, and those with the rows that the next release adds.

use super::{FieldRow, MessageRow, definitions, protobuf};

/// The release of Kubernetes whose fields are known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum ApiRelease {
    /// The release that `/version` names.
    #[default]
    Served,
    /// The same, with the fields that the next release adds to its types.
    Preview,
}

impl ApiRelease {
    /// Like [`super::definition`]. The fields of the next release follow the others.
    pub fn definition(self, name: &str) -> impl Iterator<Item = FieldRow> + use<> {
        let added = (self == Self::Preview).then(|| definitions::preview_definition(name));
        definitions::definition(name).chain(added.into_iter().flatten())
    }

    /// Like [`super::static_name`].
    pub fn static_name(self, name: &str) -> Option<&'static str> {
        match self {
            Self::Served => definitions::static_name(name),
            Self::Preview => definitions::static_name(name).or_else(|| definitions::preview_name(name)),
        }
    }

    /// Like [`super::message`].
    pub fn message(self, package: &str, name: &str) -> impl Iterator<Item = MessageRow> + use<> {
        let added = (self == Self::Preview).then(|| protobuf::preview_message(package, name));
        protobuf::message(package, name).chain(added.into_iter().flatten())
    }
}
