//! The managers of an object, with the fields that they have set.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::compare::{Comparison, compare};
use super::set::Set;
use schema::Schema;
use schema::decode;
use schema::fields::{Operation, Write};
use schema::{Object, Tree};

const UPDATE_MANAGERS_MAX: usize = 10;
const ANCIENT: &str = "ancient-changes";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Manager {
    pub name: String,
    pub operation: Operation,
    pub api_version: String,
    pub subresource: String,
    pub time: Option<String>,
    pub fields: Set,
}

impl Manager {
    pub fn is_same(&self, other: &Self) -> bool {
        self.identity() == other.identity()
    }

    fn identity(&self) -> (Operation, &str, &str, &str) {
        let version = if self.operation == Operation::Apply { "" } else { &self.api_version };
        (self.operation, &self.name, &self.subresource, version)
    }
}

pub fn update_managers(schema: &Schema, old: Option<&Tree>, new: &mut Tree, write: &Write<'_>) {
    let given = take_managers(new);
    let live = old.and_then(|old| old.pointer("/metadata/managedFields"));
    let untouched = given.is_none() || !write.subresource.is_empty() || given.as_ref() == live;
    let mut records = if untouched { stored(live) } else { given_or_stored(given.as_ref(), live) };
    if records.is_empty() && old.is_some() {
        return;
    }

    let nothing;
    let before = match old {
        Some(old) => old,
        None => {
            nothing = decode::zero(schema);
            &nothing
        }
    };
    let comparison = compare(schema, before, new).without(&Set::of(write.reset));
    // Only the schemas of custom resources change under their objects.
    let is_custom = schema.custom.is_some();
    if is_custom {
        reconcile(&mut records, schema, write);
    } else if untouched && comparison.is_empty() {
        if let Some(live) = live {
            put_managers(new, live.clone());
        }
        return;
    }
    take_from_all(&mut records, &comparison, write);
    give_to_writer(&mut records, comparison, write);
    cap(&mut records);
    let encoded = encode(records);
    if !encoded.is_null() {
        put_managers(new, encoded);
    }
}

struct Record {
    manager: Manager,
    stored: Option<Tree>,
}

impl Record {
    fn is_empty(&self) -> bool {
        match &self.stored {
            Some(tree) => tree.as_object().is_none_or(Object::is_empty),
            None => self.manager.fields.is_empty(),
        }
    }

    fn fields(&mut self) -> &mut Set {
        if let Some(tree) = self.stored.take() {
            // The stored fields were encoded by this module and are valid.
            self.manager.fields = Set::from_tree(&tree).unwrap_or_default();
        }
        &mut self.manager.fields
    }

    fn take(&mut self, gone: &Set) {
        if self.stored.as_ref().is_none_or(|tree| gone.meets(tree)) {
            self.fields().subtract(gone);
        }
    }

    fn add(&mut self, fields: Set) {
        self.fields().add(fields);
    }
}

impl From<Manager> for Record {
    fn from(manager: Manager) -> Self {
        Self { manager, stored: None }
    }
}

fn stored(tree: Option<&Tree>) -> Vec<Record> {
    let mut records: Vec<Record> = Vec::new();
    for (index, entry) in tree.and_then(Tree::as_array).into_iter().flatten().enumerate() {
        let Ok((manager, fields)) = decode_head(entry, index) else { return Vec::new() };
        records.push(Record { manager, stored: fields.cloned() });
    }
    distinct(records, |record| &record.manager)
}

fn distinct<T>(mut entries: Vec<T>, manager: impl Fn(&T) -> &Manager) -> Vec<T> {
    if entries.len() < 2 {
        return entries;
    }
    let mut is_last = vec![true; entries.len()];
    let mut places = BTreeMap::new();
    for (at, entry) in entries.iter().enumerate() {
        if let Some(earlier) = places.insert(manager(entry).identity(), at) {
            is_last[earlier] = false;
        }
    }
    let mut is_last = is_last.into_iter();
    entries.retain(|_| is_last.next() == Some(true));
    entries
}

pub(super) fn take_managers(object: &mut Tree) -> Option<Tree> {
    object.get_mut("metadata")?.as_object_mut()?.remove("managedFields")
}

pub(super) fn put_managers(object: &mut Tree, managers: Tree) {
    let Some(object) = object.as_object_mut() else { return };
    let metadata = object.entry("metadata").or_insert_with(|| Tree::Object(Object::new()));
    if let Some(metadata) = metadata.as_object_mut() {
        metadata.insert("managedFields".to_owned(), managers);
    }
}

fn decoded(tree: Option<&Tree>) -> Vec<Manager> {
    tree.and_then(|tree| decode_managers(tree).ok()).unwrap_or_default()
}

fn given_or_stored(given: Option<&Tree>, live: Option<&Tree>) -> Vec<Record> {
    let items = given.and_then(Tree::as_array);
    let reset = items.is_some_and(|items| {
        items.is_empty() || (items.len() == 1 && items[0].as_object().is_some_and(Object::is_empty))
    });
    if reset {
        return Vec::new();
    }
    let given = decoded(given);
    if given.is_empty() { stored(live) } else { given.into_iter().map(Record::from).collect() }
}

fn reconcile(records: &mut [Record], schema: &Schema, write: &Write<'_>) {
    for record in records {
        let version = &record.manager.api_version;
        let other = write.others.iter().find(|other| other.api_version == version);
        let schema =
            if version == write.api_version { Some(schema) } else { other.map(|other| other.schema) };
        if let Some(schema) = schema {
            let fields = record.fields();
            *fields = fields.reconciled(schema);
        }
    }
}

fn take_from_all(records: &mut Vec<Record>, comparison: &Comparison, write: &Write<'_>) {
    let mut versions: Vec<(&str, Cow<'_, Comparison>)> = vec![(write.api_version, Cow::Borrowed(comparison))];
    records.retain_mut(|record| {
        let version = &record.manager.api_version;
        let at = match versions.iter().position(|(known, _)| known == version) {
            Some(at) => at,
            None => match write.others.iter().find(|other| other.api_version == version) {
                Some(other) => {
                    let comparison = compare(other.schema, other.old, other.new);
                    let comparison = comparison.without_in_other_version(
                        other.schema,
                        write.subresource,
                        &Set::of(write.reset),
                    );
                    versions.push((other.api_version, Cow::Owned(comparison)));
                    versions.len() - 1
                }
                // A manager for a version that no longer exists loses its fields.
                None => return false,
            },
        };
        let changed = &versions[at].1;
        // The fields of a writer that gains some are read in any case.
        let gains = !changed.modified.union(&changed.added).difference(never_owned()).is_empty();
        if gains && record.manager.is_same(&writer(write)) {
            record.fields();
        }
        record.take(&changed.modified.union(&changed.added).union(&changed.removed));
        !record.is_empty()
    });
}

fn give_to_writer(records: &mut Vec<Record>, comparison: Comparison, write: &Write<'_>) {
    let mut fields = comparison.modified;
    fields.add(comparison.added);
    fields.subtract(never_owned());
    if fields.is_empty() {
        return;
    }
    let mut entry = writer(write);
    match records.iter_mut().find(|record| record.manager.is_same(&entry)) {
        Some(record) => {
            record.add(fields);
            record.manager.time = entry.time;
        }
        None => {
            entry.fields = fields;
            records.push(entry.into());
        }
    }
}

fn writer(write: &Write<'_>) -> Manager {
    Manager {
        name: if write.manager.is_empty() { "unknown".to_owned() } else { write.manager.to_owned() },
        operation: Operation::Update,
        api_version: write.api_version.to_owned(),
        subresource: write.subresource.to_owned(),
        time: Some(write.time.to_owned()),
        fields: Set::default(),
    }
}

pub(super) fn never_owned() -> &'static Set {
    static SET: LazyLock<Set> = LazyLock::new(|| Set::of_fields(NEVER_OWNED));
    &SET
}

const NEVER_OWNED: &[&[&str]] = &[
    &["apiVersion"],
    &["kind"],
    &["metadata"],
    &["metadata", "name"],
    &["metadata", "namespace"],
    &["metadata", "creationTimestamp"],
    &["metadata", "selfLink"],
    &["metadata", "uid"],
    &["metadata", "clusterName"],
    &["metadata", "generation"],
    &["metadata", "managedFields"],
    &["metadata", "resourceVersion"],
];

fn cap(records: &mut Vec<Record>) {
    let is_update = |record: &Record| record.manager.operation == Operation::Update;
    let count = records.iter().filter(|record| is_update(record)).count();
    let Some(mut excess) = count.checked_sub(UPDATE_MANAGERS_MAX).filter(|excess| *excess > 0) else {
        return;
    };
    let (mut updates, rest): (Vec<Record>, Vec<Record>) =
        std::mem::take(records).into_iter().partition(is_update);
    updates.sort_by(|a, b| age(&a.manager).cmp(&age(&b.manager)));
    // By version: the place of the entry for merged managers, and that of the oldest manager.
    let (mut buckets, mut oldest) = (BTreeMap::new(), BTreeMap::new());
    for (index, record) in updates.iter().enumerate().filter(|(_, record)| is_bucket(&record.manager)) {
        buckets.entry(record.manager.api_version.clone()).or_insert(index);
    }
    let mut stays = vec![true; updates.len()];
    for index in 0..updates.len() {
        let version = &updates[index].manager.api_version;
        let first = *oldest.entry(version.clone()).or_insert(index);
        let bucket = buckets.get(version).copied().unwrap_or(first);
        if index == first || index == bucket {
            continue;
        }
        stays[index] = false;
        let (fields, time) = (std::mem::take(updates[index].fields()), updates[index].manager.time.take());
        let bucket = &mut updates[bucket];
        bucket.manager.name = ANCIENT.to_owned();
        bucket.manager.subresource.clear();
        bucket.add(fields);
        bucket.manager.time = time;
        excess -= 1;
        if excess == 0 {
            break;
        }
    }
    *records = rest;
    records.extend(updates.into_iter().zip(stays).filter_map(|(record, stays)| stays.then_some(record)));
}

fn age(manager: &Manager) -> (&Option<String>, &str, &str, &str) {
    (&manager.time, &manager.name, &manager.api_version, &manager.subresource)
}

fn is_bucket(manager: &Manager) -> bool {
    manager.name == ANCIENT && manager.subresource.is_empty()
}

pub fn decode_managers(tree: &Tree) -> Result<Vec<Manager>, String> {
    let entries = tree.as_array().into_iter().flatten().enumerate();
    let managers = entries.map(|(index, entry)| decode_manager(entry, index)).collect::<Result<_, _>>()?;
    Ok(distinct(managers, |manager| manager))
}

fn decode_manager(entry: &Tree, index: usize) -> Result<Manager, String> {
    let (mut manager, fields) = decode_head(entry, index)?;
    if let Some(fields) = fields {
        manager.fields = Set::from_tree(fields).map_err(|error| format!("error decoding set: {error}"))?;
    }
    Ok(manager)
}

fn decode_head(entry: &Tree, index: usize) -> Result<(Manager, Option<&Tree>), String> {
    let text = |name: &str| entry.get(name).and_then(Tree::as_str).unwrap_or("").to_owned();
    let operation = match text("operation").as_str() {
        "Apply" => Operation::Apply,
        "Update" => Operation::Update,
        _ => return Err("operation must be `Apply` or `Update`".to_owned()),
    };
    let api_version = text("apiVersion");
    if api_version.is_empty() {
        return Err("apiVersion must not be empty".to_owned());
    }
    match text("fieldsType").as_str() {
        "FieldsV1" => {}
        "" => return Err(format!("missing fieldsType in managed fields entry {index}")),
        other => {
            return Err(format!(
                "invalid fieldsType {} in managed fields entry {index}",
                schema::go::quote(other)
            ));
        }
    }
    let fields = entry.get("fieldsV1").filter(|fields| !fields.is_null());
    let time = entry.get("time").and_then(Tree::as_str).map(str::to_owned);
    let manager = Manager {
        name: text("manager"),
        operation,
        api_version,
        subresource: text("subresource"),
        time,
        fields: Set::default(),
    };
    Ok((manager, fields))
}

pub fn encode_managers(managers: Vec<Manager>) -> Tree {
    encode(managers.into_iter().map(Record::from).collect())
}

fn encode(mut records: Vec<Record>) -> Tree {
    records.retain(|record| !record.is_empty());
    if records.is_empty() {
        return Tree::Null;
    }
    records.sort_by(|a, b| {
        let (a, b) = (&a.manager, &b.manager);
        a.operation.cmp(&b.operation).then_with(|| age(a).cmp(&age(b)))
    });
    Tree::Array(records.into_iter().map(encode_record).collect())
}

fn encode_record(record: Record) -> Tree {
    let Record { manager, stored } = record;
    let mut entry = Object::new();
    let mut text = |name: &str, value: String| {
        if !value.is_empty() {
            entry.insert(name.to_owned(), Tree::String(value));
        }
    };
    text("apiVersion", manager.api_version);
    text("fieldsType", "FieldsV1".to_owned());
    text("manager", manager.name);
    text("operation", if manager.operation == Operation::Apply { "Apply" } else { "Update" }.to_owned());
    text("subresource", manager.subresource);
    text("time", manager.time.unwrap_or_default());
    entry.insert("fieldsV1".to_owned(), stored.unwrap_or_else(|| manager.fields.to_tree()));
    Tree::Object(entry)
}
