//! Computes the nftables commands that turn one set of objects into another. The order keeps all references valid:
//! first new sets and chains, then rules and elements, and last the removal of what is not referenced any more. The
//! kernel executes all commands or none.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use super::base::syntax;
use super::element::NftElement;
use crate::model::IpFamily;

/// Objects in the table of one address family. If they are equal, the table needs no change.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct TableObjects {
    /// Chains: name → rules.
    pub chains: BTreeMap<String, Vec<String>>,
    /// Sets: name → definition.
    pub sets: BTreeMap<String, String>,
    /// Elements of verdict maps: (map, key) → verdict.
    pub verdicts: BTreeMap<(&'static str, String), String>,
    /// Elements of sets and of other maps.
    pub elements: BTreeSet<NftElement>,
}

impl TableObjects {
    /// Adds further objects.
    pub fn merge(&mut self, other: Self) {
        self.chains.extend(other.chains);
        self.sets.extend(other.sets);
        self.verdicts.extend(other.verdicts);
        self.elements.extend(other.elements);
    }
}

/// An element that is added to its set or removed from it.
#[allow(missing_docs, reason = "the field names say everything")]
#[derive(Debug)]
pub struct ElementChange {
    pub family: IpFamily,
    pub is_added: bool,
    pub element: NftElement,
}

/// Changes of the tables with one name.
#[derive(Debug, Default)]
pub struct NftTransaction {
    /// The name of the tables.
    pub table: &'static str,
    /// The commands that precede the changes of elements.
    pub before: String,
    /// In each family, removals come first: a key can get another value.
    pub elements: Vec<ElementChange>,
    /// The commands that follow the changes of elements.
    pub after: String,
}

impl NftTransaction {
    /// A transaction that changes nothing.
    pub fn new(table: &'static str) -> Self {
        Self {
            table,
            ..Self::default()
        }
    }

    /// Adds the commands that turn `old` into `new` in the table of `family`.
    pub fn change(&mut self, family: IpFamily, old: &TableObjects, new: &TableObjects) {
        let table = format!("{} {}", syntax(family).ip, self.table);
        add_objects(&mut self.before, &table, old, new);
        change_chains(&mut self.before, &table, old, new);
        change_verdicts(&mut self.before, &table, old, new);

        for (is_added, has, lacks) in [(false, old, new), (true, new, old)] {
            let changed = has.elements.difference(&lacks.elements).cloned();

            self.elements.extend(changed.map(|element| ElementChange {
                family,
                is_added,
                element,
            }));
        }

        remove_objects(&mut self.after, &table, old, new);
    }

    /// All changes in the syntax of `nft`.
    pub fn script(&self) -> String {
        let mut script = self.before.clone();

        let is_alike = |one: &ElementChange, next: &ElementChange| {
            (one.family, one.is_added, &one.element.set) == (next.family, next.is_added, &next.element.set)
        };

        for changes in self.elements.chunk_by(is_alike) {
            let ElementChange {
                family,
                is_added,
                element,
            } = &changes[0];

            let verb = if *is_added { "add" } else { "delete" };

            let _ = writeln!(
                script,
                "{verb} element {} {} {} {{",
                syntax(*family).ip,
                self.table,
                element.set
            );

            for change in changes {
                let _ = writeln!(script, "{},", change.element);
            }

            script.push_str("}\n");
        }

        script + &self.after
    }
}

fn add_objects(script: &mut String, table: &str, old: &TableObjects, new: &TableObjects) {
    for (set, definition) in new.sets.iter().filter(|(set, _)| !old.sets.contains_key(*set)) {
        let _ = writeln!(script, "add set {table} {set} {{ {definition} }}");
    }

    for chain in new.chains.keys().filter(|chain| !old.chains.contains_key(*chain)) {
        let _ = writeln!(script, "add chain {table} {chain}");
    }
}

fn change_chains(script: &mut String, table: &str, old: &TableObjects, new: &TableObjects) {
    for (chain, rules) in new
        .chains
        .iter()
        .filter(|(chain, rules)| old.chains.get(*chain) != Some(rules))
    {
        if old.chains.contains_key(chain) {
            let _ = writeln!(script, "flush chain {table} {chain}");
        }

        for rule in rules {
            let _ = writeln!(script, "add rule {table} {chain} {rule}");
        }
    }
}

fn change_verdicts(script: &mut String, table: &str, old: &TableObjects, new: &TableObjects) {
    for ((map, key), verdict) in old
        .verdicts
        .iter()
        .filter(|(key, verdict)| new.verdicts.get(*key) != Some(verdict))
    {
        let _ = writeln!(script, "delete element {table} {map} {{ {key} : {verdict} }}");
    }

    for ((map, key), verdict) in new
        .verdicts
        .iter()
        .filter(|(key, verdict)| old.verdicts.get(*key) != Some(verdict))
    {
        let _ = writeln!(script, "add element {table} {map} {{ {key} : {verdict} }}");
    }
}

fn remove_objects(script: &mut String, table: &str, old: &TableObjects, new: &TableObjects) {
    let removed: Vec<&String> = old
        .chains
        .keys()
        .filter(|chain| !new.chains.contains_key(*chain))
        .collect();

    for chain in &removed {
        let _ = writeln!(script, "flush chain {table} {chain}");
    }

    for chain in &removed {
        let _ = writeln!(script, "delete chain {table} {chain}");
    }

    for set in old.sets.keys().filter(|set| !new.sets.contains_key(*set)) {
        let _ = writeln!(script, "delete set {table} {set}");
    }
}
