//! Gives a custom resource a version and fields that its present definition has. One stored object in an unknown version makes
//! its whole kind unreadable.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_objects::tree::{at, list_at, list_at_mut, remove, set, str_at, strings_at};
use json_tree::{Value, json};
use kinds::Strategy as _;
use kinds::apiextensions::{CustomDefinition, CustomStrategy, DefinitionLoader};
use mvcc::Key;
use values::command_line;

use crate::lookups::PresentDefinition;
use crate::state::{DEFINITIONS, arguments, shown};
use crate::{
    ObjectDraft, RestorationObstacle, RestorationPlanner, RestorationRefusal, RestorationRequest, RestoreMode,
};

/// The number of fields that a warning names.
const FIELDS_MAX: usize = 5;

pub(crate) fn is_custom(resource: &str) -> bool {
    kinds::all()
        .iter()
        .all(|strategy| strategy.resource().stored_as != resource)
}

fn version_of(api_version: &str) -> &str {
    api_version.rsplit('/').next().unwrap_or_default()
}

impl RestorationPlanner<'_> {
    pub(crate) fn defined(&mut self, resource: &Arc<str>) -> Option<Arc<PresentDefinition>> {
        let RestorationRequest { now, then, mode, .. } = self.request;
        let key = Key::new(DEFINITIONS, "", resource.clone());

        let read = || {
            let tree = now.get(&key)?;

            let is_unchanged = mode == RestoreMode::Import
                || mode == RestoreMode::Restore
                    && then.get(&key).is_some_and(|then| then["spec"] == tree["spec"]);

            let stored_versions = strings_at(&tree, "status.storedVersions")
                .into_iter()
                .map(str::to_owned);

            let stored_versions = stored_versions.collect();
            let whole = tree.clone();
            let loader: DefinitionLoader = Arc::new(move || whole.clone());
            let definition = Arc::new(CustomDefinition::read(&tree, &loader)?);

            Some(Arc::new(PresentDefinition {
                definition,
                stored_versions,
                is_unchanged,
            }))
        };

        self.definitions
            .0
            .entry(resource.clone())
            .or_insert_with(read)
            .clone()
    }

    pub(crate) fn fit_version(&mut self, key: &Key, object: &mut Value) -> Result<(), RestorationObstacle> {
        let mode = self.request.mode;
        let own = Key::new(DEFINITIONS, "", key.resource.clone());

        if !is_custom(&key.resource) {
            return Ok(());
        }

        let Some(defined) = self.defined(&key.resource) else {
            return Err(match self.request.now.has(&own) {
                true => RestorationObstacle::new(
                    "its definition is not established",
                    self.then_again("correct that", key),
                ),
                false => RestorationObstacle::new(
                    format!("it needs {}, which is gone", shown(&own)),
                    self.then_again(&self.retrieval(&own), key),
                ),
            });
        };

        let definition = &defined.definition;
        let by_hand = self.by_hand(key);

        if definition.terminating && mode != RestoreMode::Import {
            let fix = self.then_again("wait until it is gone, and bring it back", key);
            return Err(RestorationObstacle::new("its definition is being deleted", fix));
        }

        let is_other = definition.namespaced == key.namespace.is_empty() || object["kind"] != definition.kind;

        if is_other && mode != RestoreMode::Import {
            return Err(RestorationObstacle::new(
                "its definition has another kind or scope now",
                by_hand,
            ));
        }

        let from = version_of(str_at(object, "apiVersion")).to_owned();
        let places = self.places(key, &defined, &from);

        let mut why =
            format!("it was stored as {from}, and only the webhook of its definition could convert it");

        if !definition.converted_by_webhook {
            why = "its definition serves no version".to_owned();
        }

        for place in &places {
            match self.fitted(key, &defined, *place, object) {
                Ok(fitted) => {
                    *object = fitted;

                    if places
                        .iter()
                        .all(|place| definition.versions[*place].name != from)
                    {
                        let to = &definition.versions[*place].name;

                        self.remark(
                            key,
                            format!("is converted from {from} to {to}, which its definition uses now"),
                        );
                    }

                    return Ok(());
                }
                Err(reason) => why = reason,
            }
        }

        Err(RestorationObstacle::new(why, by_hand))
    }

    fn by_hand(&self, key: &Key) -> String {
        match self.request.mode {
            RestoreMode::Import => "give the definition that version again on the source".to_owned(),
            _ => format!(
                "create it from your own manifest, or bring it back in a copy of the cluster (kontiki dev --from) \
                 and read it there: {}",
                command_line!("kubectl get {}", arguments(key))
            ),
        }
    }

    /// The positions of the versions in which the object can be written, the best first.
    fn places(&self, key: &Key, defined: &PresentDefinition, from: &str) -> Vec<usize> {
        let CustomDefinition {
            versions,
            storage,
            converted_by_webhook,
            ..
        } = &*defined.definition;

        let mode = self.request.mode;

        // An update mixes the earlier object with the present one, which must therefore have the same form.
        let is_mixed = mode == RestoreMode::Revert
            && *converted_by_webhook
            && self
                .request
                .now
                .object(key)
                .is_some_and(|present| version_of(&present.version) != from);

        let is_usable = |place: &usize| match mode {
            RestoreMode::Import => true,
            // An administrator may remove any other version from the definition.
            RestoreMode::Restore => {
                place == storage || defined.stored_versions.contains(&versions[*place].name)
            }
            RestoreMode::Undelete | RestoreMode::Revert => versions[*place].served && !is_mixed,
        };

        let own = versions
            .iter()
            .position(|version| version.name == from)
            .filter(is_usable);

        if *converted_by_webhook || (mode == RestoreMode::Import && own.is_some()) {
            return own.into_iter().collect::<Vec<_>>();
        }

        let current = [*storage].into_iter().chain(0..versions.len()).find(is_usable);

        current
            .into_iter()
            .chain(own.filter(|own| Some(*own) != current))
            .collect()
    }

    /// The object in a version, or why that version cannot take it.
    fn fitted(
        &mut self,
        key: &Key,
        defined: &PresentDefinition,
        place: usize,
        earlier: &Value,
    ) -> Result<Value, String> {
        let strategy = CustomStrategy::new(defined.definition.clone(), place, String::new());
        let name = &strategy.version().name;
        let api_version = strategy.resource().api_version();
        let is_converted = earlier["apiVersion"] != api_version;
        let mut object = earlier.clone();

        for manager in list_at_mut(&mut object, "metadata.managedFields") {
            let version = version_of(str_at(manager, "apiVersion"));

            if defined
                .definition
                .versions
                .iter()
                .all(|known| known.name != version)
            {
                set(manager, "apiVersion", api_version.as_str());
            }
        }

        if defined.is_unchanged && !is_converted {
            return Ok(earlier.clone());
        }

        set(&mut object, "apiVersion", api_version);
        let whole = object.clone();
        let mut lost = Vec::new();
        strategy.remove_unknown(&mut object);
        add_lost(&whole, &object, "", &mut lost);
        let lost = lost.join(", ");

        if is_converted && !lost.is_empty() {
            return Err(format!(
                "the version {name} of its definition lacks the fields {lost}"
            ));
        }

        let defaulted = strategy.revived(object.clone());

        // The API checks an object that the user has named, with the help of its webhooks.
        if !matches!(self.request.mode, RestoreMode::Undelete | RestoreMode::Revert) || !self.is_named(key) {
            let mut checked = defaulted.clone();

            if strategy.version().status {
                remove(&mut checked, "status");
            }

            if let Some(error) = strategy.validate(&checked).first() {
                return Err(format!(
                    "the version {name} of its definition refuses it: {error}"
                ));
            }
        }

        if !lost.is_empty() {
            self.remark(
                key,
                format!("loses the fields {lost}, which its definition no longer has"),
            );
        }

        // The objects of a definition that has never changed are served without a look at its defaults.
        Ok(if defined.definition.is_original {
            defaulted
        } else {
            object
        })
    }

    /// A definition must keep the versions in which objects are stored.
    pub(crate) fn check_definition(&mut self, draft: &mut ObjectDraft<'_>) -> Result<(), RestorationRefusal> {
        let ObjectDraft {
            key, object, present, ..
        } = draft;

        if &*key.resource != DEFINITIONS {
            return Ok(());
        }

        let now = self.request.now;

        let used: BTreeSet<&str> = now
            .objects(&key.name, None)
            .map(|one| version_of(&one.version))
            .collect();

        let versions = list_at(object, "spec.versions");

        if let Some(version) = used
            .iter()
            .find(|used| versions.iter().all(|known| known["name"] != **used))
        {
            return Err(RestorationRefusal {
                what: format!(
                    "{} had no version {version}, in which objects are stored now",
                    shown(key)
                ),
                fix: "apply a definition that has both versions".to_owned(),
            });
        }

        if present
            .as_ref()
            .is_some_and(|now| !used.is_empty() && list_at(now, "spec.versions") != versions)
        {
            self.warn(
                key,
                "applies its earlier schema to the existing objects, which lose the fields that it lacks when they are written",
            );
        }

        if self.request.mode == RestoreMode::Restore && at(object, "status").is_some() {
            let mut stored = strings_at(object, "status.storedVersions");

            let missing: Vec<_> = used
                .into_iter()
                .filter(|version| !stored.contains(version))
                .collect();

            stored.extend(missing);
            let stored = json!(stored);
            set(object, "status.storedVersions", stored);
        }

        Ok(())
    }
}

/// Adds the paths of the fields that `kept` lacks. The status belongs to the controller, which writes it again.
fn add_lost(whole: &Value, kept: &Value, path: &str, lost: &mut Vec<String>) {
    match (whole, kept) {
        _ if whole == kept => {}
        (Value::Object(whole), Value::Object(kept)) => {
            for (name, value) in whole
                .iter()
                .filter(|(name, _)| !path.is_empty() || *name != "status")
            {
                let path = if path.is_empty() {
                    name.clone()
                } else {
                    format!("{path}.{name}")
                };

                match kept.get(name) {
                    _ if lost.len() == FIELDS_MAX => return,
                    Some(rest) => add_lost(value, rest, &path, lost),
                    None if lost.contains(&path) => {}
                    None => lost.push(path),
                }
            }
        }
        (Value::Array(whole), Value::Array(kept)) => {
            whole
                .iter()
                .zip(kept)
                .for_each(|(item, rest)| add_lost(item, rest, path, lost));
        }
        _ => {}
    }
}
