//! The entries of `managedFields` during a write. They borrow from the object, their fields are read when they are needed, and
//! an entry that does not change remains the map that it was.
//!
//! Upstream: `k8s.io/apimachinery/pkg/util/managedfields/internal`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use json_tree::JsonKey;
use smallvec::SmallVec;

use super::element::{self, FieldsError};
use super::set::FieldSet;
use crate::node::Schema;
use crate::{JsonObject, Tree};

/// Number of entries up to which each is compared with all others.
const FEW: usize = 8;

/// The kind of write with which a manager became an owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ManagerOperation {
    /// Server-side apply.
    Apply,
    /// Any other write.
    Update,
}

/// An entry of `managedFields`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldManager {
    /// The name of the manager.
    pub name: String,
    /// The kind of write.
    pub operation: ManagerOperation,
    /// The `group/version` of the paths.
    pub api_version: String,
    /// The subresource that was written, or empty.
    pub subresource: String,
    /// The time of the last change in RFC 3339 with whole seconds, or `None` if it is unknown.
    pub time: Option<String>,
    /// The fields that the manager owns.
    pub fields: FieldSet,
}

/// A [`FieldManager`] without its fields.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct ManagerHeader<'a> {
    pub(super) name: &'a str,
    pub(super) operation: ManagerOperation,
    pub(super) api_version: &'a str,
    pub(super) subresource: &'a str,
    pub(super) time: Option<&'a str>,
}

/// An entry during a write. At least one of `encoded` and `set` is present.
pub(super) struct ManagerRecord<'a> {
    head: ManagerHeader<'a>,
    /// The entry that was read, as long as encoding this record would result in the same.
    entry: Option<&'a Tree>,
    /// The fields as `fieldsV1`. Those that are not canonical remain only until they are read.
    encoded: Option<Tree>,
    set: Option<FieldSet>,
}

/// Parses `managedFields`. The error is upstream's message.
pub fn decode_managers(tree: &Tree) -> Result<Vec<FieldManager>, String> {
    Ok(decode(tree)?
        .into_iter()
        .map(|record| record.head.with(record.into_fields()))
        .collect())
}

/// Encodes `managedFields` in upstream's order. Returns `null` if there are no managers.
pub fn encode_managers(mut managers: Vec<FieldManager>) -> Tree {
    let records = managers.iter_mut().map(|manager| {
        let fields = std::mem::take(&mut manager.fields);
        ManagerRecord::new(FieldManager::head(manager), fields)
    });

    encode(records.collect())
}

/// Like [`decode_managers`].
pub(super) fn decode(tree: &Tree) -> Result<Vec<ManagerRecord<'_>>, String> {
    records(tree, tree, |record| {
        record
            .read()
            .map_err(|error| format!("error decoding set: {error}"))
    })
}

/// Returns the entries of a stored object without reading their fields. There are none if one of them is invalid. `parsed` is an
/// equal list that is parsed already.
pub(super) fn stored<'a>(tree: Option<&'a Tree>, parsed: Option<&'a Tree>) -> Vec<ManagerRecord<'a>> {
    tree.and_then(|tree| records(tree, parsed.unwrap_or(tree), |_| Ok(())).ok())
        .unwrap_or_default()
}

fn records<'a>(
    tree: &'a Tree,
    parsed: &'a Tree,
    check: fn(&mut ManagerRecord<'_>) -> Result<(), String>,
) -> Result<Vec<ManagerRecord<'a>>, String> {
    let [entries, parsed] = [tree, parsed].map(|list| list.as_array().map_or(&[][..], Vec::as_slice));

    // There is room for the writer.
    let mut records = Vec::with_capacity(entries.len().min(FEW) + 1);

    for (index, (entry, parsed)) in entries.iter().zip(parsed).enumerate() {
        let mut record = ManagerRecord::of_entry(parsed, index)?;
        record.entry = record.entry.and(Some(entry));
        check(&mut record)?;
        records.push(record);
    }

    keep_last_of_each(&mut records);
    Ok(records)
}

fn keep_last_of_each(records: &mut Vec<ManagerRecord<'_>>) {
    let is_first = |at: usize| {
        records[..at]
            .iter()
            .all(|other| !other.head.is_same(&records[at].head))
    };

    if records.len() <= FEW && (1..records.len()).all(is_first) {
        return;
    }

    let mut is_last = vec![true; records.len()];
    let mut places = BTreeMap::new();

    for (at, record) in records.iter().enumerate() {
        if let Some(earlier) = places.insert(record.head.identity(), at) {
            is_last[earlier] = false;
        }
    }

    let mut is_last = is_last.into_iter();
    records.retain(|_| is_last.next() == Some(true));
}

/// Like [`encode_managers`].
pub(super) fn encode(mut records: Vec<ManagerRecord<'_>>) -> Tree {
    records.retain(|record| !record.is_empty());

    if records.is_empty() {
        return Tree::Null;
    }

    sort(&mut records);
    Tree::Array(records.iter_mut().map(ManagerRecord::encode).collect())
}

/// Sorts entries by their operation, and then from the oldest to the newest.
fn sort(records: &mut [ManagerRecord<'_>]) {
    records.sort_by_key(|ManagerRecord { head, .. }| {
        (
            head.operation,
            head.time,
            head.name,
            head.api_version,
            head.subresource,
        )
    });
}

impl FieldManager {
    pub(super) fn head(&self) -> ManagerHeader<'_> {
        let Self {
            name,
            operation,
            api_version,
            subresource,
            time,
            ..
        } = self;

        ManagerHeader {
            name,
            operation: *operation,
            api_version,
            subresource,
            time: time.as_deref(),
        }
    }
}

impl<'a> ManagerHeader<'a> {
    /// Returns whether two entries belong to the same manager. For server-side apply, the API version makes no
    /// difference.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.identity() == other.identity()
    }

    fn identity(&self) -> (ManagerOperation, &'a str, &'a str, &'a str) {
        let version = if self.operation == ManagerOperation::Apply {
            ""
        } else {
            self.api_version
        };

        (self.operation, self.name, self.subresource, version)
    }

    /// Returns upstream's text for the manager, by which it orders conflicts and the managers that it merges.
    pub(super) fn identifier(&self) -> String {
        let (operation, name, subresource, version) = self.identity();

        let operation = if operation == ManagerOperation::Apply {
            "Apply"
        } else {
            "Update"
        };

        let members = [
            ("manager", name),
            ("operation", operation),
            ("apiVersion", version),
            ("subresource", subresource),
        ];

        let members = members.into_iter().filter(|(_, text)| !text.is_empty());

        let members: Vec<String> = members
            .map(|(key, text)| format!("\"{key}\":{}", element::json(&text.into())))
            .collect();

        format!("{{{}}}", members.join(","))
    }

    pub(super) fn with(self, fields: FieldSet) -> FieldManager {
        FieldManager {
            name: self.name.to_owned(),
            operation: self.operation,
            api_version: self.api_version.to_owned(),
            subresource: self.subresource.to_owned(),
            time: self.time.map(str::to_owned),
            fields,
        }
    }
}

impl<'a> ManagerRecord<'a> {
    pub(super) fn new(head: ManagerHeader<'a>, fields: FieldSet) -> Self {
        Self {
            head,
            entry: None,
            encoded: None,
            set: Some(fields),
        }
    }

    /// Parses an entry without its fields.
    fn of_entry(entry: &'a Tree, index: usize) -> Result<Self, String> {
        let [
            mut api_version,
            mut fields_type,
            mut name,
            mut operation,
            mut subresource,
            mut time,
        ] = [None; 6];

        let mut encoded = None;
        let mut is_canonical = true;

        for (key, value) in entry.as_object().into_iter().flatten() {
            let text = value.as_str();

            match key.as_str() {
                "apiVersion" => api_version = text,
                "fieldsType" => fields_type = text,
                "manager" => name = text,
                "operation" => operation = text,
                "subresource" => subresource = text,
                "time" => time = text,
                "fieldsV1" => {
                    encoded = Some(value);
                    continue;
                }
                _ => is_canonical = false,
            }

            is_canonical &= text.is_some_and(|text| !text.is_empty());
        }

        let operation = match operation {
            Some("Apply") => ManagerOperation::Apply,
            Some("Update") => ManagerOperation::Update,
            _ => return Err("operation must be `Apply` or `Update`".to_owned()),
        };

        let Some(api_version) = api_version.filter(|version| !version.is_empty()) else {
            return Err("apiVersion must not be empty".to_owned());
        };

        match fields_type.unwrap_or_default() {
            "FieldsV1" => {}
            "" => return Err(format!("missing fieldsType in managed fields entry {index}")),
            other => {
                let other = crate::go::quote(other);

                return Err(format!(
                    "invalid fieldsType {other} in managed fields entry {index}"
                ));
            }
        }

        let name = name.unwrap_or_default();
        let subresource = subresource.unwrap_or_default();

        let head = ManagerHeader {
            name,
            operation,
            api_version,
            subresource,
            time,
        };

        let encoded = Some(encoded.cloned().unwrap_or_default());

        Ok(Self {
            head,
            entry: is_canonical.then_some(entry),
            encoded,
            set: None,
        })
    }

    pub(super) fn head(&self) -> ManagerHeader<'a> {
        self.head
    }

    pub(super) fn set_head(&mut self, head: ManagerHeader<'a>) {
        if head != self.head {
            self.head = head;
            self.entry = None;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        match (&self.set, &self.encoded) {
            (Some(set), _) => set.is_empty(),
            (_, Some(Tree::Object(map))) => map.is_empty(),
            _ => true,
        }
    }

    /// Returns the fields. Stored ones that are invalid count as none.
    pub(super) fn fields(&mut self) -> &FieldSet {
        if self.read().is_err() {
            self.set_fields(FieldSet::default());
        }

        self.set.get_or_insert_default()
    }

    pub(super) fn into_fields(mut self) -> FieldSet {
        self.fields();
        self.set.unwrap_or_default()
    }

    pub(super) fn set_fields(&mut self, fields: FieldSet) {
        self.entry = None;
        self.encoded = None;
        self.set = Some(fields);
    }

    /// Sets the fields to the text of a canonical `fieldsV1`.
    pub(super) fn set_text(&mut self, text: Vec<u8>) {
        if self
            .encoded
            .as_ref()
            .and_then(|encoded| encoded.as_object()?.text())
            != Some(&text[..])
        {
            self.entry = None;
            self.set = None;
            self.encoded = Some(Tree::Object(JsonObject::from_printed(text.into())));
        }
    }

    /// Removes paths from the fields.
    pub(super) fn lose(&mut self, paths: &FieldSet) {
        if self.set.is_none()
            && !self
                .encoded
                .as_ref()
                .is_some_and(|encoded| paths.meets_encoded(encoded))
        {
            return;
        }

        let fields = self.fields();

        if fields.meets(paths) {
            let rest = fields.difference(paths);
            self.set_fields(rest);
        }
    }

    /// Gives the owner of a part of a value the complete value if its schema has become atomic.
    pub(super) fn reconcile(&mut self, schema: &Schema) {
        if let Some(fields) = self.fields().reconciled(schema) {
            self.set_fields(fields);
        }
    }

    fn read(&mut self) -> Result<(), FieldsError> {
        let (None, Some(encoded)) = (&self.set, &self.encoded) else {
            return Ok(());
        };

        match FieldSet::from_canonical(encoded) {
            Some(set) => self.set = Some(set),
            None => self.set_fields(FieldSet::from_tree(encoded)?),
        }

        Ok(())
    }

    fn encode(&mut self) -> Tree {
        static KEYS: LazyLock<[JsonKey; 7]> = LazyLock::new(|| {
            [
                "apiVersion",
                "fieldsType",
                "fieldsV1",
                "manager",
                "operation",
                "subresource",
                "time",
            ]
            .map(JsonKey::from)
        });

        if let Some(entry) = self.entry {
            return entry.clone();
        }

        let ManagerHeader {
            name,
            operation,
            api_version,
            subresource,
            time,
        } = self.head;

        let operation = if operation == ManagerOperation::Apply {
            "Apply"
        } else {
            "Update"
        };

        let texts = [
            Some(api_version),
            Some("FieldsV1"),
            None,
            Some(name),
            Some(operation),
            Some(subresource),
        ];

        let mut members: SmallVec<(JsonKey, Tree), 7> = SmallVec::new();

        for (key, text) in KEYS.iter().zip(texts.into_iter().chain([time.or(Some(""))])) {
            let value = match text {
                Some("") => continue,
                Some(text) => Tree::String(text.to_owned()),
                None => self.encoded.take().unwrap_or_else(|| self.fields().to_tree()),
            };

            members.push((key.clone(), value));
        }

        Tree::Object(JsonObject::from_sorted(members.drain(..), 0))
    }
}
