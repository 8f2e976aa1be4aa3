//! This server's index of all CustomResourceDefinitions. Their schemas stay in the store, because they are large.

use super::conversion::WebhookConverter;
use crate::resources::catalog::{CustomResourceConverter, DEFINITIONS, ServedKind};
use crate::resources::storage::codec::StorageCodec;
use crate::state::ApiServerState;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kinds::apiextensions::{CLEANUP, CustomDefinition, CustomStrategy, DefinitionLoader};
use kinds::tree;
use mvcc::{Change, ChangeKind, Entry, Revision};
use schema::Tree;
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// The name under which panics are counted.
pub(super) const COMPONENT: &str = "definitions";

/// The definitions by name.
#[derive(Default)]
pub(super) struct DefinitionIndex {
    /// Each definition without its versions.
    known: BTreeMap<Arc<str>, Tree>,
    /// The new kinds of each resource that has changed.
    changed: HashMap<Arc<str>, Vec<Arc<ServedKind>>>,
    /// Definitions whose names are to be decided.
    open: BTreeSet<Arc<str>>,
    /// The conversion webhooks by definition, with their configuration.
    converters: HashMap<Arc<str>, (Tree, Arc<WebhookConverter>)>,
    /// Definitions whose objects are being deleted.
    pub(super) cleaned: BTreeSet<Arc<str>>,
}

impl DefinitionIndex {
    /// Applies a change in the store.
    pub(super) fn apply(&mut self, server: &Arc<ApiServerState>, change: &Change) {
        let name = change.key().name.clone();

        if change.kind == ChangeKind::Deleted {
            self.forget(&name);
        } else {
            self.insert(server, &change.entry);
        }
    }

    /// Replaces everything by the definitions of a view.
    pub(super) fn replace_all<'a>(
        &mut self,
        server: &Arc<ApiServerState>,
        entries: impl Iterator<Item = &'a Arc<Entry>>,
    ) {
        let mut gone: BTreeSet<Arc<str>> = self.known.keys().cloned().collect();

        for entry in entries {
            gone.remove(&entry.object.key.name);
            self.insert(server, entry);
        }

        gone.iter().for_each(|name| self.forget(name));
    }

    fn forget(&mut self, name: &Arc<str>) {
        if let Some(definition) = self.known.remove(name) {
            self.reopen(tree::str_at(&definition, "spec.group").to_owned());
        }

        self.open.remove(name);
        self.converters.remove(name);
        self.cleaned.remove(name);

        // The name of a definition is that of its resource in the store.
        self.changed.insert(name.clone(), Vec::new());
    }

    /// A definition that causes a panic keeps the kinds that it had, and does not affect the others.
    fn insert(&mut self, server: &Arc<ApiServerState>, entry: &Arc<Entry>) {
        panics::contain(COMPONENT, &entry.object.key.name, || self.read(server, entry));
    }

    fn read(&mut self, server: &Arc<ApiServerState>, entry: &Arc<Entry>) {
        let catalog = server.catalog();

        let Some(kind) = catalog.find("apiextensions.k8s.io", "v1", "customresourcedefinitions") else {
            return;
        };

        let Ok(mut definition) = server.codec.tree(kind, entry, entry.revision) else {
            return;
        };

        let name = entry.object.key.name.clone();
        let source = source(&server.codec, kind, entry);
        let translator = self.translator(server, &name, &definition);
        let read = CustomDefinition::read(&definition, &source);

        let kinds = read.map_or_else(Vec::new, |definition| {
            kinds(definition, entry.revision, translator)
        });

        self.changed.insert(name.clone(), kinds);
        tree::remove(&mut definition, "spec.versions");
        tree::remove(&mut definition, "metadata.managedFields");
        let names = |tree: Option<&Tree>| tree::at(tree?, "status.acceptedNames").cloned();

        if names(self.known.get(&name)) != names(Some(&definition)) {
            self.reopen(tree::str_at(&definition, "spec.group").to_owned());
        }

        if !is_terminating(&definition) {
            // A reset or a restore can take a deletion back, and the next one needs a task again.
            self.cleaned.remove(&name);
        }

        self.open.insert(name.clone());
        self.known.insert(name, definition.detached());
    }

    /// The webhook that converts the objects of a definition, if it has one. It keeps its connections until the definition
    /// names another one.
    fn translator(
        &mut self,
        server: &Arc<ApiServerState>,
        name: &Arc<str>,
        definition: &Tree,
    ) -> Option<Arc<dyn CustomResourceConverter>> {
        let conversion = tree::at(definition, "spec.conversion");
        let conversion = conversion.filter(|conversion| tree::str_at(conversion, "strategy") == "Webhook");

        let Some(conversion) = conversion else {
            self.converters.remove(name);
            return None;
        };

        if let Some((known, converter)) = self.converters.get(name)
            && known == conversion
        {
            return Some(converter.clone());
        }

        let converter = Arc::new(WebhookConverter::read(Arc::downgrade(server), conversion));

        self.converters
            .insert(name.clone(), (conversion.detached(), converter.clone()));

        Some(converter)
    }

    /// Looks again at the definitions of a group that did not get their names.
    fn reopen(&mut self, group: String) {
        let refused = self.known.iter().filter(|(_, definition)| {
            tree::str_at(definition, "spec.group") == group && !is_accepted(definition)
        });

        self.open.extend(refused.map(|(name, _)| name.clone()));
    }

    /// The changed kinds since the last call.
    pub(super) fn take_changes(&mut self) -> HashMap<Arc<str>, Vec<Arc<ServedKind>>> {
        std::mem::take(&mut self.changed)
    }

    /// The next definition whose names are to be decided.
    pub(super) fn next_open(&mut self) -> Option<Arc<str>> {
        self.open.pop_first()
    }

    /// Definitions whose names could not be written.
    pub(super) fn open_again(&mut self, names: Vec<Arc<str>>) {
        self.open.extend(names);
    }

    /// The other definitions of the same group.
    pub(super) fn others<'a>(&'a self, name: &'a str, group: &'a str) -> impl Iterator<Item = &'a Tree> {
        let others = self.known.iter().filter(move |(other, _)| &***other != name);

        others
            .map(|(_, definition)| definition)
            .filter(move |other| tree::str_at(other, "spec.group") == group)
    }

    /// Notes the status that was just written, before the store reports it.
    pub(super) fn set_status(&mut self, name: &str, settled: &Tree) {
        let Some(definition) = self.known.get_mut(name) else {
            return;
        };

        let names = "status.acceptedNames";
        let is_renamed = tree::at(definition, names) != tree::at(settled, names);
        tree::carry_over(definition, settled, "status");

        if is_renamed {
            // Another definition may have waited for a name that is free now.
            self.reopen(tree::str_at(settled, "spec.group").to_owned());
        }
    }

    /// The definitions that are marked for deletion and still have their finalizer.
    pub(super) fn terminating(&self) -> Vec<Arc<str>> {
        let waiting = self
            .known
            .iter()
            .filter(|(_, definition)| is_terminating(definition));

        waiting.map(|(name, _)| name.clone()).collect()
    }
}

/// Whether a definition is marked for deletion and still has its finalizer.
pub(super) fn is_terminating(definition: &Tree) -> bool {
    tree::at(definition, "metadata.deletionTimestamp").is_some()
        && tree::strings_at(definition, "metadata.finalizers").contains(&CLEANUP)
}

fn is_accepted(definition: &Tree) -> bool {
    let mut conditions = tree::list_at(definition, "status.conditions").iter();

    conditions.any(|condition| {
        tree::str_at(condition, "type") == "NamesAccepted" && tree::str_at(condition, "status") == "True"
    })
}

/// Decodes the definition again when a schema is needed. The stored bytes are shared with the store.
fn source(codec: &StorageCodec, kind: &Arc<ServedKind>, entry: &Arc<Entry>) -> DefinitionLoader {
    let codec = codec.clone();
    let kind = kind.clone();
    let entry = entry.clone();
    Arc::new(move || codec.tree(&kind, &entry, entry.revision).unwrap_or_default())
}

/// The kinds of all served versions.
fn kinds(
    definition: CustomDefinition,
    defined_at: Revision,
    translator: Option<Arc<dyn CustomResourceConverter>>,
) -> Vec<Arc<ServedKind>> {
    let storage = &definition.versions[definition.storage].name;
    let digest = Sha256::digest(format!("{}/{storage}/{}", definition.group, definition.kind));
    let hash = STANDARD.encode(&digest[..8]);
    let definition = Arc::new(definition);

    let plain = |place: usize| {
        ServedKind::custom(Arc::new(CustomStrategy::new(
            definition.clone(),
            place,
            hash.clone(),
        )))
    };

    let translation = translator.map(|translator| {
        (
            Arc::new(plain(definition.storage).translated(translator.clone(), None)),
            translator,
        )
    });

    let kind = |place: usize| match &translation {
        None => plain(place),
        Some((storage, translator)) => {
            let storage = (place != definition.storage).then(|| storage.clone());
            plain(place).translated(translator.clone(), storage)
        }
    };

    let (served, unserved): (Vec<usize>, Vec<usize>) =
        (0..definition.versions.len()).partition(|place| definition.versions[*place].served);

    let unserved: Vec<Arc<ServedKind>> = unserved.into_iter().map(|place| Arc::new(kind(place))).collect();

    served
        .into_iter()
        .map(|place| {
            Arc::new(ServedKind {
                unserved: unserved.clone(),
                defined_at,
                ..kind(place)
            })
        })
        .collect()
}

/// The definition with this name as it is stored now.
pub(super) fn stored(server: &ApiServerState, name: &str) -> Option<(Arc<ServedKind>, Arc<Entry>, Tree)> {
    let kind = server
        .catalog()
        .find("apiextensions.k8s.io", "v1", "customresourcedefinitions")?
        .clone();

    let entry = server.store.view().find(DEFINITIONS, "", name)?.clone();
    let definition = server.codec.tree(&kind, &entry, entry.revision).ok()?;
    Some((kind, entry, definition))
}
