//! Conflicts about fields that another manager owns with another value, and their error messages.

use std::fmt;

use super::super::record::{FieldManager, ManagerOperation};
use super::super::set::FieldSet;
use crate::go::quote;

/// Number of conflicts that an error lists.
const LISTED_MAX: usize = 1000;

/// The other managers, each with the fields that it owns with other values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldConflicts(Vec<FieldManager>);

/// A field that another manager owns with another value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldConflict {
    /// The other manager as in the message: `"m" with subresource "status" using apps/v1`.
    pub manager: String,
    /// The path of the field as in the messages.
    pub field: String,
}

impl FieldConflict {
    /// Returns the message of the cause in the Status.
    pub fn message(&self) -> String {
        format!("conflict with {}", self.manager)
    }
}

impl FieldConflicts {
    /// The conflicts for the owned fields of some managers, if there are any.
    pub(super) fn of(mut owned: Vec<FieldManager>) -> Option<Self> {
        owned.retain(|manager| !manager.fields.is_empty());
        owned.sort_by_cached_key(|manager| manager.head().identifier());
        (!owned.is_empty()).then_some(Self(owned))
    }

    /// The conflicts about other fields than these, if there are any.
    pub(super) fn without(mut self, fields: &FieldSet) -> Option<Self> {
        self.0
            .iter_mut()
            .for_each(|manager| manager.fields = manager.fields.difference(fields));

        Self::of(self.0)
    }

    /// Returns the first conflicts.
    pub fn listed(&self) -> Vec<FieldConflict> {
        let mut listed = Vec::new();

        for manager in self.0.iter().take(LISTED_MAX) {
            let fields = manager.fields.described(LISTED_MAX - listed.len());

            listed.extend(fields.into_iter().map(|field| FieldConflict {
                manager: called(manager),
                field,
            }));
        }

        listed
    }
}

fn called(manager: &FieldManager) -> String {
    let mut text = quote(&manager.name);

    if !manager.subresource.is_empty() {
        text.push_str(&format!(" with subresource {}", quote(&manager.subresource)));
    }

    if manager.operation == ManagerOperation::Update {
        text.push_str(&format!(" using {}", manager.api_version));
    }

    text
}

/// Prints the message of the failed apply.
impl fmt::Display for FieldConflicts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let listed = self.listed();
        let count = self.0.iter().map(|manager| manager.fields.count()).sum::<usize>();

        if let [conflict] = &listed[..] {
            return write!(
                f,
                "Apply failed with 1 conflict: {}: {}",
                conflict.message(),
                conflict.field
            );
        }

        let mut lines: Vec<String> = Vec::new();
        let mut before = None;

        for conflict in &listed {
            if before != Some(&conflict.manager) {
                lines.push(format!("conflicts with {}:", conflict.manager));
                before = Some(&conflict.manager);
            }

            lines.push(format!("- {}", conflict.field));
        }

        lines.extend((count > listed.len()).then(|| format!("and {} more", count - listed.len())));
        write!(f, "Apply failed with {count} conflicts: {}", lines.join("\n"))
    }
}
