//! Describes the pushed images and the volumes of an undelete or a revert to the crate `restore-plan`.
//!
//! These requests may come from tenants, and read no backups. A plan names the command of an administrator where that would give
//! more.

use super::item::{GeneratedItem, Item, Link};
use crate::handlers::history::{self, reach, unreadable};
use crate::resources::status::ApiResult;
use crate::state::context::Context;
use access::rbac::Attributes;
use api_objects::directories::HOSTNAME;
use api_objects::ids::VolumeName;
use api_objects::images::{self, Record};
use api_objects::kept::Lineage;
use kinds::tree;
use mvcc::{Key, Revision, View};
use raft_store::past::{Reader, Scope};
use restore_plan::{
    Command, Data, ImageChoice, ImageStates, Inventory, Moment, ObjectSource, ObjectState, Part, Present,
    Request, VolumeStates,
};
use schema::Tree;
use std::collections::{BTreeMap, BTreeSet};

const SYSTEM: &str = "kube-system";
const CONFIG_MAPS: &str = "configmaps";

/// The images of a namespace at a revision.
pub(super) struct Images<'a> {
    pub(super) namespace: &'a str,
    /// The uid that the namespace had.
    pub(super) uid: &'a str,
    pub(super) revision: Revision,
    /// The names that a single object uses; `None` for the whole namespace.
    pub(super) used: Option<BTreeSet<String>>,
}

impl Images<'_> {
    /// The choice for each image, with the key of its record.
    pub(super) fn choose(
        &self,
        context: &Context,
        reader: &mut Reader,
        command: Command,
    ) -> ApiResult<Vec<(Key, ImageChoice)>> {
        if self.used.as_ref().is_some_and(BTreeSet::is_empty) {
            return Ok(Vec::new());
        }
        let scope = Scope { resource: CONFIG_MAPS, namespace: Some(SYSTEM), name: None };
        let earlier = reader.view_at(&[scope], self.revision).map_err(unreadable)?.unwrap_or_default();
        let now = self.records(context, reader.now())?;
        // An image that was pushed after the revision comes back with its namespace too.
        let mut then = if self.used.is_none() { now.clone() } else { BTreeMap::new() };
        then.extend(self.records(context, &earlier)?);
        then.retain(|_, record| self.used.as_ref().is_none_or(|used| record.is_among(used)));
        let described = |(key, then): (&Key, &Record)| {
            let same = now.get(key).filter(|now| now.image.digest == then.image.digest);
            ImageStates::new(
                then.clone(),
                now.get(key).cloned(),
                now.values(),
                same.unwrap_or(then).backup.clone(),
            )
        };
        // A removed image may have been revoked, so it comes back only for a user who could push it again.
        let push = Attributes::resource("create", images::GROUP, "images").in_namespace(self.namespace);
        let is_whole = self.used.is_none() && reach::granted(context, &push).is_some();
        let scope = if is_whole { restore_plan::Scope::Whole } else { restore_plan::Scope::Object };
        let inventory = Inventory { images: then.iter().map(described).collect(), ..Inventory::default() };
        let plan = restore_plan::plan(&Request { command, scope, moment: Moment::default() }, &inventory);
        Ok(then.into_keys().zip(plan.images).collect())
    }

    fn records(&self, context: &Context, view: &View) -> ApiResult<BTreeMap<Key, Record>> {
        let (prefix, mut found) = (images::prefix(self.namespace), BTreeMap::new());
        let maps = view.list(CONFIG_MAPS, Some(SYSTEM), Some((SYSTEM, &prefix)));
        for entry in maps.take_while(|entry| entry.object.key.name.starts_with(&prefix)) {
            let record = Record::of(&context.server.codec.stored_tree(&entry.object)?);
            found.extend(
                record
                    .filter(|record| record.belongs_to(self.uid))
                    .map(|record| (entry.object.key.clone(), record)),
            );
        }
        Ok(found)
    }
}

/// The rows and the warnings for the images that one object uses.
pub(super) fn images_of(
    context: &Context,
    reader: &mut Reader,
    (key, object): (&Key, &Tree),
    (command, revision): (Command, Revision),
) -> ApiResult<(Vec<Part>, Vec<String>)> {
    let namespace = &*key.namespace;
    let Some(uid) = reader.now().find("namespaces", "", namespace).map(|entry| entry.object.uid.clone())
    else {
        return Ok(Default::default());
    };
    let images = Images { namespace, uid: &uid, revision, used: Some(images::named_in(object)) };
    let chosen = images.choose(context, reader, command)?;
    let warnings = chosen.iter().filter_map(|(_, image)| image.warning(namespace, revision.0)).collect();
    Ok((chosen.iter().map(|(_, image)| image.part(namespace)).collect(), warnings))
}

/// Gives a record to the namespace of the same transaction, so that no pod asks a registry for its name.
pub(super) fn image_item(
    key: &Key,
    record: &Record,
    present: Option<Revision>,
    namespace: &Key,
) -> GeneratedItem {
    let mut map = record.config_map(&key.name);
    let item = match present {
        Some(revision) => {
            tree::set(&mut map, "metadata.resourceVersion", revision.to_string());
            Item::Update(map)
        }
        None => Item::Create(map),
    };
    GeneratedItem { item, links: vec![Link::Namespace(namespace.clone())] }
}

/// The data of an undeleted claim that gets this volume. `None` if that is no built-in one.
pub(super) fn data_of(context: &Context, now: &View, claim: &Key, volume: &Tree) -> Option<Data> {
    let (name, lineage) = (VolumeName::new(tree::str_at(volume, "metadata.name")), Lineage::of(volume)?);
    let node_of = |host: &str| {
        let mut nodes = now.list("nodes", None, None);
        let node = nodes.find(|node| node.object.label(HOSTNAME).is_some_and(|label| **label == *host))?;
        context.server.codec.stored_tree(&node.object).ok()
    };
    let (claim, present) = (claim.name.to_string(), Present::Deleted(lineage));
    let states = VolumeStates { claim, name, then: None, present, held: Vec::new(), backups: None };
    let inventory =
        Inventory { volumes: vec![vec![states.with_kept_copies(&node_of)]], ..Inventory::default() };
    let request =
        Request { command: Command::Undelete, scope: restore_plan::Scope::Object, moment: Moment::default() };
    Some(restore_plan::plan(&request, &inventory).volumes.pop()?.1)
}

/// The row of the objects, which come from the history. `replaces` is the present revision, if one of them changes.
pub(super) fn objects_part(
    reader: &Reader,
    revision: Revision,
    replaces: Option<Revision>,
) -> ApiResult<Part> {
    let mut time_us = reader.oldest().time_us;
    let is_in_history = revision >= reader.oldest().revision;
    if is_in_history {
        let mut last = |record: &raft_store::past::Record| {
            time_us = time_us.max(record.time_us);
            Ok(false)
        };
        reader.changes(revision, &mut last).map_err(unreadable)?;
    }
    let state =
        ObjectState { source: ObjectSource::History, revision: revision.0, time: history::time(time_us) };
    let mut part = state.part(replaces.map(|revision| revision.0));
    // Of the time before its oldest state, the history has only the deletions.
    part.time.take_if(|_| !is_in_history);
    Ok(part)
}
