//! The position of a value in a typed object, as decoding errors print it.

use super::scan::PathStep;
use crate::budget::{self, PATH_BYTES_MAX};
use crate::node::Schema;

/// The position of a value, with the structs and fields that Go's decoding errors contain.
#[derive(Clone, Copy)]
pub(super) struct TypedPath<'a> {
    pub(super) parent: Option<&'a TypedPath<'a>>,
    pub(super) step: PathStep<'a>,
    /// The struct that contains the field, or `None` for list items and map values.
    pub(super) owner: Option<&'a Schema>,
}

impl TypedPath<'_> {
    pub(super) fn path(&self) -> String {
        fn write(position: &TypedPath<'_>, steps: &mut Vec<String>) {
            if let Some(parent) = position.parent {
                write(parent, steps);
            }

            match position.step {
                PathStep::Key(key) if steps.is_empty() => {
                    steps.push(budget::abridged(key, PATH_BYTES_MAX).into())
                }
                PathStep::Key(key) => steps.push(format!(".{}", budget::abridged(key, PATH_BYTES_MAX))),
                PathStep::Index(index) => steps.push(format!("[{index}]")),
            }
        }

        let mut steps = Vec::new();
        write(self, &mut steps);
        budget::path(steps.concat())
    }

    /// Returns the position as in Go's error messages: the innermost struct, then all fields from the root
    /// (`EnvVar.spec.containers.env.value`). Embedded structs are included:
    /// `NFSVolumeSource.spec.volumes.VolumeSource.nfs.path`.
    pub(super) fn go_place(position: Option<&Self>) -> String {
        let mut names = Vec::new();
        let mut innermost = None;
        let mut next = position.copied();

        while let Some(here) = next {
            if let (Some(owner), PathStep::Key(name)) = (here.owner, here.step) {
                innermost = innermost.or(Some(owner.go_name()));
                names.push(name);
                names.extend(k8s::tables::embedded_in(&owner.name, name).into_iter().rev());
            }

            next = here.parent.copied();
        }

        let Some(innermost) = innermost else {
            return String::new();
        };

        names.push(innermost);
        names.reverse();
        names.join(".")
    }
}
