//! Conflicts about fields that another manager owns with another value, and their error messages.

use std::fmt;

use super::super::managers::Manager;
use super::super::set::Set;
use schema::fields::Operation;
use schema::go::quote;

const LISTED_MAX: usize = 1000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflicts(Vec<(Manager, Set)>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    pub manager: String,
    pub field: String,
}

impl Conflict {
    pub fn message(&self) -> String {
        format!("conflict with {}", self.manager)
    }
}

impl Conflicts {
    pub(super) fn of(mut owned: Vec<(Manager, Set)>) -> Option<Self> {
        owned.retain(|(_, set)| !set.is_empty());
        owned.sort_by(|(a, _), (b, _)| identity(a).cmp(&identity(b)));
        (!owned.is_empty()).then_some(Self(owned))
    }

    pub(super) fn without(mut self, fields: &Set) -> Option<Self> {
        self.0.iter_mut().for_each(|(_, set)| set.subtract(fields));
        Self::of(self.0)
    }

    pub fn listed(&self) -> Vec<Conflict> {
        let mut listed = Vec::new();
        for (manager, set) in self.0.iter().take(LISTED_MAX) {
            let fields = set.described(LISTED_MAX - listed.len());
            listed.extend(fields.into_iter().map(|field| Conflict { manager: called(manager), field }));
        }
        listed
    }
}

fn identity(manager: &Manager) -> (&str, Operation, &str, &str) {
    (&manager.name, manager.operation, &manager.api_version, &manager.subresource)
}

fn called(manager: &Manager) -> String {
    let mut text = quote(&manager.name);
    if !manager.subresource.is_empty() {
        text.push_str(&format!(" with subresource {}", quote(&manager.subresource)));
    }
    if manager.operation == Operation::Update {
        text.push_str(&format!(" using {}", manager.api_version));
    }
    text
}

impl fmt::Display for Conflicts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (listed, count) = (self.listed(), self.0.iter().map(|(_, set)| set.count()).sum::<usize>());
        if let [conflict] = &listed[..] {
            return write!(f, "Apply failed with 1 conflict: {}: {}", conflict.message(), conflict.field);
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
