//! Describes the pushed images and the volumes of an undelete or a revert to the crate `restore-plan`.
//!
//! These requests may come from tenants, and read no backups. A plan names the command of an administrator where that would give
//! more.

use super::item::{GeneratedItem, ItemLink, TransactionItem};
use crate::handlers::history::{self, reach, unreadable};
use crate::resources::status::ApiResult;
use crate::state::context::RequestContext;
use access::rbac::RequestAttributes;
use api_objects::directories::HOSTNAME;
use api_objects::ids::VolumeName;
use api_objects::images::{self, PushedImageRecord};
use api_objects::kept::DatasetLineage;
use kinds::tree;
use mvcc::{Key, Revision, View};
use raft_store::history::{HistoryReader, HistoryScope};
use restore_plan::{
    CurrentVolume, DataChoice, ImageChoice, ImageStates, ObjectSource, ObjectsAtRevision, RestoreCommand,
    RestoreInventory, RestorePoint, RestoreReportRow, RestoreRequest, VolumeStates,
};
use schema::Tree;
use std::collections::{BTreeMap, BTreeSet};

const SYSTEM: &str = "kube-system";
const CONFIG_MAPS: &str = "configmaps";

/// The images of a namespace at a revision.
pub(super) struct ImagesAtRevision<'a> {
    pub(super) namespace: &'a str,
    /// The uid that the namespace had.
    pub(super) uid: &'a str,
    pub(super) revision: Revision,
    /// The names that a single object uses; `None` for the whole namespace.
    pub(super) used: Option<BTreeSet<String>>,
}

impl ImagesAtRevision<'_> {
    /// The choice for each image, with the key of its record.
    pub(super) fn choose(
        &self,
        context: &RequestContext,
        reader: &mut HistoryReader,
        command: RestoreCommand,
    ) -> ApiResult<Vec<(Key, ImageChoice)>> {
        if self.used.as_ref().is_some_and(BTreeSet::is_empty) {
            return Ok(Vec::new());
        }

        let scope = HistoryScope {
            resource: CONFIG_MAPS,
            namespace: Some(SYSTEM),
            name: None,
        };

        let earlier = reader.view_at(&[scope], self.revision).map_err(unreadable)?;
        let now = self.records(context, reader.now())?;

        // The history of kube-system may be shorter than that of the namespace. A revert must not miss that a name was pushed again.
        let may_differ = |(key, record): (&Key, &PushedImageRecord)| {
            self.used.as_ref().is_some_and(|used| record.is_among(used))
                && reader
                    .now()
                    .entry(key)
                    .is_some_and(|entry| entry.revision > self.revision)
        };

        if earlier.is_none() && matches!(command, RestoreCommand::Revert) && now.iter().any(may_differ) {
            return Err(history::too_old(reader, CONFIG_MAPS));
        }

        let earlier = earlier.unwrap_or_default();

        // An image that was pushed after the revision comes back with its namespace too.
        let mut then = if self.used.is_none() {
            now.clone()
        } else {
            BTreeMap::new()
        };

        then.extend(self.records(context, &earlier)?);
        then.retain(|_, record| self.used.as_ref().is_none_or(|used| record.is_among(used)));

        let described = |(key, then): (&Key, &PushedImageRecord)| {
            let same = now.get(key).filter(|now| now.image.digest == then.image.digest);

            ImageStates::new(
                then.clone(),
                now.get(key).cloned(),
                now.values(),
                same.unwrap_or(then).backup.clone(),
            )
        };

        // A removed image may have been revoked, so it comes back only for a user who could push it again.
        let push =
            RequestAttributes::resource("create", images::GROUP, "images").in_namespace(self.namespace);

        let is_whole = self.used.is_none() && reach::granted(context, &push).is_some();

        let scope = if is_whole {
            restore_plan::RestoreScope::Whole
        } else {
            restore_plan::RestoreScope::Object
        };

        let inventory = RestoreInventory {
            images: then.iter().map(described).collect(),
            ..RestoreInventory::default()
        };

        let plan = restore_plan::plan(
            &RestoreRequest {
                command,
                scope,
                moment: RestorePoint::default(),
            },
            &inventory,
        );

        Ok(then.into_keys().zip(plan.images).collect())
    }

    fn records(&self, context: &RequestContext, view: &View) -> ApiResult<BTreeMap<Key, PushedImageRecord>> {
        let prefix = images::prefix(self.namespace);
        let mut found = BTreeMap::new();
        let maps = view.list(CONFIG_MAPS, Some(SYSTEM), Some((SYSTEM, &prefix)));

        for entry in maps.take_while(|entry| entry.object.key.name.starts_with(&prefix)) {
            let record = PushedImageRecord::of(&context.server.codec.stored_tree(&entry.object)?);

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
    context: &RequestContext,
    reader: &mut HistoryReader,
    (key, object): (&Key, &Tree),
    (command, revision): (RestoreCommand, Revision),
) -> ApiResult<(Vec<RestoreReportRow>, Vec<String>)> {
    let namespace = &*key.namespace;

    let Some(uid) = reader
        .now()
        .find("namespaces", "", namespace)
        .map(|entry| entry.object.uid.clone())
    else {
        return Ok(Default::default());
    };

    let images = ImagesAtRevision {
        namespace,
        uid: &uid,
        revision,
        used: Some(images::named_in(object)),
    };

    let chosen = images.choose(context, reader, command)?;

    let warnings = chosen
        .iter()
        .filter_map(|(_, image)| image.warning(namespace, revision.0))
        .collect();

    Ok((
        chosen.iter().map(|(_, image)| image.part(namespace)).collect(),
        warnings,
    ))
}

/// Gives a record to the namespace of the same transaction, so that no pod asks a registry for its name.
pub(super) fn image_item(
    key: &Key,
    record: &PushedImageRecord,
    present: Option<Revision>,
    namespace: &Key,
) -> GeneratedItem {
    let mut map = record.config_map(&key.name);

    let item = match present {
        Some(revision) => {
            tree::set(&mut map, "metadata.resourceVersion", revision.to_string());
            TransactionItem::Update(map)
        }
        None => TransactionItem::Create(map),
    };

    GeneratedItem {
        item,
        links: vec![ItemLink::Namespace(namespace.clone())],
    }
}

/// The data of an undeleted claim that gets this volume. `None` if that is no built-in one.
pub(super) fn data_of(
    context: &RequestContext,
    now: &View,
    claim: &Key,
    volume: &Tree,
) -> Option<DataChoice> {
    let name = VolumeName::new(tree::str_at(volume, "metadata.name"));
    let lineage = DatasetLineage::of(volume)?;

    let node_of = |host: &str| {
        let mut nodes = now.list("nodes", None, None);
        let node = nodes.find(|node| node.object.label(HOSTNAME).is_some_and(|label| **label == *host))?;
        context.server.codec.stored_tree(&node.object).ok()
    };

    let claim = claim.name.to_string();
    let present = CurrentVolume::Deleted(lineage);

    let states = VolumeStates {
        claim,
        name,
        then: None,
        present,
        held: Vec::new(),
        backups: None,
    };

    let inventory = RestoreInventory {
        volumes: vec![vec![states.with_kept_datasets(&node_of)]],
        ..RestoreInventory::default()
    };

    let request = RestoreRequest {
        command: RestoreCommand::Undelete,
        scope: restore_plan::RestoreScope::Object,
        moment: RestorePoint::default(),
    };

    Some(restore_plan::plan(&request, &inventory).volumes.pop()?.1)
}

/// The row of the objects, which come from the history. `replaces` is the present revision, if one of them changes.
pub(super) fn objects_part(
    reader: &HistoryReader,
    revision: Revision,
    replaces: Option<Revision>,
) -> ApiResult<RestoreReportRow> {
    let mut time_us = reader.oldest().time_us;
    let is_in_history = revision >= reader.oldest().revision;

    if is_in_history {
        let mut last = |record: &raft_store::history::HistoryRecord| {
            time_us = time_us.max(record.time_us);
            Ok(false)
        };

        reader.changes(revision, &mut last).map_err(unreadable)?;
    }

    let state = ObjectsAtRevision {
        source: ObjectSource::History,
        revision: revision.0,
        time: history::time(time_us),
    };

    let mut part = state.part(replaces.map(|revision| revision.0));

    // Of the time before its oldest state, the history has only the deletions.
    part.time.take_if(|_| !is_in_history);
    Ok(part)
}
