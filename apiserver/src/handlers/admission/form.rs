//! Converts the objects of a write to the version and kind in which a webhook or policy sees them, and describes the
//! request to it. Pure.

use crate::resources::catalog::{ConversionCache, ServedKind, SubresourceInfo};
use crate::state::reviewers::{AdmissionOperation, ReviewedWrite, WriteTarget};
use json_tree::{Map, json};
use kinds::autoscaling::scale;
use kinds::tree;
use schema::budget::{DOCUMENT, TreeSize};
use schema::go::quote;
use schema::{Schema, Tree, decode};
use std::borrow::Cow;

/// The form in which a webhook or policy sees objects: another version of the kind, or the kind of a subresource such as Scale.
#[derive(Clone, Copy)]
pub(super) struct ReviewedForm<'a> {
    /// The kind of the request.
    sent: &'a ServedKind,
    /// The kind of the rule that matches.
    pub(super) kind: &'a ServedKind,
    sub: &'a str,
    /// What a conversion webhook has answered.
    translated: &'a ConversionCache,
}

/// What happens to fields that the schema does not have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum UnknownFields {
    Dropped,
    Refused,
}

/// Returns the first text, or the second if it is empty.
fn or_own<'a>(text: &'a str, own: &'a str) -> &'a str {
    if text.is_empty() { own } else { text }
}

impl<'a> ReviewedForm<'a> {
    /// Conversions that are not known yet are noted in `translated`; see [`ConversionCache::complete`].
    pub(super) fn new(
        target: &WriteTarget<'a>,
        kind: &'a ServedKind,
        translated: &'a ConversionCache,
    ) -> Self {
        Self {
            sent: target.kind,
            kind,
            sub: target.sub,
            translated,
        }
    }

    fn is_other_version(&self) -> bool {
        self.sent.api_version != self.kind.api_version
    }

    /// The subresource, if its objects have another kind than its resource.
    fn other_kind(&self) -> Option<&'a SubresourceInfo> {
        self.kind
            .subresource(self.sub)
            .filter(|sub| *sub.kind != *self.kind.resource.kind)
    }

    /// The object as it is seen. It is copied only if it is converted.
    pub(super) fn show<'t>(&self, object: &'t Tree) -> Cow<'t, Tree> {
        if object.is_null() {
            return Cow::Borrowed(object);
        }

        if self.sub == "scale" {
            return Cow::Owned(self.kind.scale_of(object));
        }

        if self.is_other_version() && self.other_kind().is_none() {
            return Cow::Owned(
                self.translated
                    .in_version(self.sent, self.kind, object)
                    .unwrap_or_default(),
            );
        }

        Cow::Borrowed(object)
    }

    /// The schema of the object as it is seen; `None` if there is none, for example for the options of a connection.
    pub(super) fn schema(&self) -> Option<&'a Schema> {
        let Some(sub) = self.other_kind() else {
            return Some(&self.kind.schema);
        };

        let resource = &self.kind.resource;
        let group = or_own(sub.kind_group, &resource.group);
        let version = or_own(sub.kind_version, &resource.version);
        schema::kind(group, version, &sub.kind)
    }

    /// The object of the request after what was seen has changed.
    pub(super) fn take_back(
        &self,
        mut shown: Tree,
        object: &Tree,
        unknown: UnknownFields,
    ) -> Result<Tree, String> {
        let wanted = self
            .other_kind()
            .map_or(&*self.kind.resource.kind, |sub| &*sub.kind);

        let kind = tree::str_at(&shown, "kind");

        if kind != wanted {
            return Err(format!("the patch changes the kind to {}", quote(kind)));
        }

        if let Some(schema) = self.schema() {
            let fields = decode::conform(schema, &mut shown).map_err(|error| error.to_string())?;

            if unknown == UnknownFields::Refused && !fields.is_empty() && self.kind.custom.is_none() {
                let fields: Vec<String> = fields.iter().map(|path| decode::unknown_field(path)).collect();
                return Err(format!("strict decoding error: {}", fields.join(", ")));
            }

            schema::default::apply(schema, &mut shown).map_err(|error| error.to_string())?;
        }

        // Each mutation is limited, but many of them add up.
        let within = |limit: TreeSize| limit.check(&shown);
        let limited = within(DOCUMENT).or_else(|_| within(DOCUMENT.max(TreeSize::of(object))));
        limited.map_err(|excess| format!("the changed object has {excess}"))?;

        if self.sub == "scale" {
            let mut object = object.clone();
            scale::apply(&shown, &mut object, self.kind.replicas_path());
            return Ok(object);
        }

        if self.other_kind().is_some() {
            return Ok(shown);
        }

        // An empty list would stop the tracking of field managers, which only clients may ask for.
        if tree::list_at(&shown, "metadata.managedFields").is_empty() {
            tree::remove(&mut shown, "metadata.managedFields");
        }

        self.kind.strategy.default(&mut shown);

        if !self.is_other_version() {
            return Ok(shown);
        }

        Ok(self
            .translated
            .in_version(self.kind, self.sent, &shown)
            .unwrap_or_default())
    }
}

/// `kind` and `resource` of a request for a subresource or the object itself.
fn names(kind: &ServedKind, sub: &str) -> (Tree, Tree) {
    let resource = &kind.resource;

    let (group, version, word) = match kind.subresource(sub) {
        Some(sub) => (
            or_own(sub.kind_group, &resource.group),
            or_own(sub.kind_version, &resource.version),
            &*sub.kind,
        ),
        None => (
            resource.group.as_str(),
            resource.version.as_str(),
            resource.kind.as_str(),
        ),
    };

    (
        json!({"group": group, "version": version, "kind": word}),
        json!({"group": resource.group, "version": resource.version, "resource": resource.plural}),
    )
}

/// The name of the object that a write is about. That of a new object is in the object, and a collection has none.
pub(super) fn name<'a>(write: &ReviewedWrite<'a>, object: &'a Tree) -> &'a str {
    if write.target.operation == AdmissionOperation::Create && write.target.sub.is_empty() {
        tree::str_at(object, "metadata.name")
    } else {
        write.name
    }
}

/// The attributes of a request without its objects, as AdmissionReviews and expressions contain them.
pub(super) fn attributes(write: &ReviewedWrite<'_>, form: ReviewedForm<'_>, object: &Tree) -> Map {
    let target = &write.target;
    let (kind, resource) = names(form.kind, target.sub);
    let (request_kind, request_resource) = names(form.sent, target.sub);
    let mut request = Map::new();
    let mut set = |name: &str, value: Tree| drop(request.insert(name.to_owned(), value));
    set("kind", kind);
    set("resource", resource);
    set("requestKind", request_kind);
    set("requestResource", request_resource);

    if !target.sub.is_empty() {
        set("subResource", json!(target.sub));
        set("requestSubResource", json!(target.sub));
    }

    let own_name = name(write, object);

    let namespace = if target.is_namespace() {
        own_name
    } else {
        target.namespace
    };

    for (name, value) in [("name", own_name), ("namespace", namespace)] {
        if !value.is_empty() {
            set(name, json!(value));
        }
    }

    set("operation", json!(target.operation.name()));
    set("userInfo", json!(write.user));
    set("dryRun", json!(write.dry_run));
    set("options", write.options.clone());
    request
}
