//! Computes the transaction that takes a namespace or an object back to an earlier state.
//!
//! The crate `restoration` decides what happens to each object. This module writes the result to the store without admission, so it
//! also keeps what admission would: each object has its namespace, and each address of a Service its IPAddress.

mod addresses;
mod images;
mod sources;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use access::seal::{AssociatedData, Keyring};
use api_objects::ids::VolumeName;
use api_objects::kept::DatasetLineage;
use api_objects::tree::str_at;
use apiserver::transfer::StorageConverter;
use command::failure::{Failure, FailureCode};
use jiff::Timestamp;
use json_tree::Value;
use raft_store::{Entry, Key, Precondition, StoredObject, Transaction, View, WriteOperation, WriteOrigin};
use restoration::{ObjectDecision, RestorationRefusal, RestoreMode, StateAtRevision, shown};
use restore_plan::{DataChoice, RestoreReportRow};
use serde::{Deserialize, Serialize};

pub(crate) use self::sources::RestoreSources;
use crate::history;
use crate::moment::RestoreTarget;

const DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";
const NAMESPACES: &str = "namespaces";

/// A namespace, or one object.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RestoreSelection {
    /// The namespace that is restored, or that of the object.
    pub namespace: String,
    /// The resource and the name of a single object; `None` selects the whole namespace.
    pub object: Option<(String, String)>,
    /// Whether the caller restores the data of the claims afterwards.
    #[serde(default)]
    pub with_data: bool,
}

/// A claim of the selection that had a volume in the restored state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoredClaim {
    /// The name of the PersistentVolumeClaim.
    pub name: String,
    /// The volume that it had, if that was a built-in one. The backups of the data have this name.
    pub volume: Option<VolumeName>,
    /// The `spec` that it had.
    pub spec: Value,
    /// The data that this volume has had until then. `None` if the user has asked for a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub then: Option<DatasetLineage>,
    /// The other claims of its pods at that time. These pods may not exist again yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub partners: Vec<String>,
    /// Its data, as far as that is decided without the backups. Servers of earlier versions decide nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<DataChoice>,
}

/// What happens to an object that differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RestoreEffect {
    /// The object was deleted, and is created again.
    #[serde(rename = "returns")]
    Created,
    /// The object gets its earlier content.
    #[serde(rename = "changes")]
    Updated,
    /// The object did not exist then, and is deleted.
    #[serde(rename = "goes")]
    Deleted,
    /// It stays as it is now, because only its controller can change or remove it safely.
    #[serde(rename = "stays")]
    Kept,
}

/// The transaction, and its effects by `RESOURCE/NAME`.
#[derive(Default)]
pub(crate) struct SelectionPlan {
    pub(crate) transaction: Transaction,
    pub(crate) effects: BTreeMap<String, RestoreEffect>,
    pub(crate) warnings: Vec<String>,
    /// The volumes and images that need no operation.
    pub(crate) parts: Vec<RestoreReportRow>,
    /// Whether a name gets an earlier image.
    pub(crate) replaces_image: bool,
    pub(crate) is_undo: bool,
    /// The claims that had a volume, except those of ephemeral ones.
    pub(crate) claims: Vec<RestoredClaim>,
    /// Whether the object, the namespace or a claim with data does not exist now, so that the present revision cannot undo this.
    pub(crate) creates_scope: bool,
    /// The claims that get their volumes back, each with the volume as it is afterwards.
    returning: BTreeMap<Key, Value>,
    /// The volumes that come back with other data than they had then.
    rewritten: BTreeMap<Key, ObjectDecision>,
}

/// The states before and after a restore.
#[derive(Clone, Copy)]
pub(crate) struct RestoreStates<'a> {
    pub(crate) now: &'a View,
    pub(crate) then: &'a View,
    /// Decodes an object, also an encrypted one.
    pub(crate) open: &'a dyn Fn(&StoredObject) -> Option<Value>,
}

/// Encodes the objects that do not come back exactly as they were.
struct RestoreEncoder<'a> {
    converter: StorageConverter,
    states: RestoreStates<'a>,
    /// The custom resources whose definitions the converter has.
    defined: BTreeSet<Arc<str>>,
}

/// Decodes a stored object, and first decrypts it if necessary. Returns `None` if its key is missing or it is damaged.
pub fn open(object: &StoredObject, keyring: Option<&Keyring>) -> Option<Value> {
    let Key {
        resource,
        namespace,
        name,
    } = &object.key;

    match object.sealing {
        None => serde_json::from_slice(&object.bytes.read()).ok(),
        Some(_) => serde_json::from_slice(
            &keyring?
                .open(
                    AssociatedData {
                        resource,
                        namespace,
                        name,
                        uid: &object.uid,
                    },
                    &object.bytes.read(),
                )
                .ok()?,
        )
        .ok(),
    }
}

/// What a restore of the whole cluster to the state `then` makes valid again or runs again. `from` and `at` have selected that state.
pub fn revived(from: &Path, at: RestoreTarget, then: &View, keyring: &Keyring) -> Vec<String> {
    let directory = history::directory_of(from);
    let open = |object: &StoredObject| open(object, Some(keyring));
    let mut warnings = Vec::new();
    let mut since = "the last backup";

    if at != RestoreTarget::Latest || directory != from {
        let latest = history::load(directory, None, RestoreTarget::Latest).map(|(latest, _)| latest);
        let cluster = crate::folder::cluster_of(then);

        match latest
            .ok()
            .filter(|latest| crate::folder::cluster_of(latest.state.view()) == cluster)
        {
            Some(latest) => {
                let [then, latest] =
                    [then, latest.state.view()].map(|view| StateAtRevision { view, open: &open });

                warnings.extend(restoration::revived(then, latest).iter().map(ToString::to_string));
            }
            None => since = "the restored state",
        }
    }

    warnings.push(format!(
        "secrets/* and other objects are as they were: tokens and permissions that were revoked after {since} are valid again, and Jobs that have ended since then run again"
    ));

    warnings
}

fn refused(what: String, fix: &str) -> Failure {
    Failure::new(FailureCode::Conflict, what)
        .why("nothing was restored")
        .fix(fix)
}

impl RestoreSelection {
    fn keys(&self, RestoreStates { now, then, .. }: RestoreStates<'_>) -> Result<BTreeSet<Key>, Failure> {
        let namespace = self.namespace.as_str();

        let missing =
            |what: String| Failure::new(FailureCode::NotFound, format!("{what} did not exist then"));

        let Some((wanted, name)) = &self.object else {
            let own = then.find("namespaces", "", namespace).ok_or_else(|| {
                missing(format!("the namespace {namespace}")).fix("choose another time with --at")
            })?;

            let inside = now
                .entries()
                .chain(then.entries())
                .filter(|entry| *entry.object.key.namespace == *namespace);

            return Ok(inside
                .chain([own])
                .map(|entry| entry.object.key.clone())
                .collect());
        };

        let fits = |resource: &str| {
            resource == wanted
                || resource
                    .split('.')
                    .next()
                    .is_some_and(|plural| plural == wanted || plural.strip_suffix('s') == Some(wanted))
        };

        let found = then
            .resources()
            .filter(|resource| fits(resource))
            .filter_map(|resource| {
                then.find(resource, namespace, name)
                    .or_else(|| then.find(resource, "", name))
            });

        let keys: Vec<&Key> = found.map(|entry| &entry.object.key).collect();

        match (keys.iter().find(|key| *key.resource == **wanted), &keys[..]) {
            (Some(key), _) | (None, [key]) => Ok([(*key).clone()].into()),
            (None, []) => Err(missing(format!("{wanted}/{name}"))
                .fix("check --namespace and --at, and write the resource as `kontiki backup inspect` does")),
            (None, _) => Err(refused(
                format!("several groups have {wanted}/{name}"),
                &format!("add the group, as in {}", shown(keys[0])),
            )),
        }
    }

    pub(crate) fn plan(
        &self,
        states: RestoreStates<'_>,
        sources: &RestoreSources<'_>,
        keyring: &Arc<Keyring>,
    ) -> Result<SelectionPlan, Failure> {
        let RestoreStates { now, then, open } = states;
        let keys = self.keys(states)?;
        let time = Timestamp::now();
        let named = keys.first().filter(|_| self.object.is_some()).cloned();
        let mut plan = SelectionPlan::default();
        let mut keys = volumes::with_claims(keys, states);
        plan.require_namespace(named.as_ref(), &self.namespace, states)?;

        let rules = restoration::plan(restoration::RestorationRequest {
            way: RestoreMode::Restore,
            now: StateAtRevision { view: now, open },
            then: StateAtRevision { view: then, open },
            keys: &keys,
            named: named.as_ref(),
            is_last_state: false,
            time,
            node_ports: addresses::node_ports(states),
            new_uid: &new_uid,
            may_list: &|_, _| true,
        });

        let mut rules = rules.map_err(|RestorationRefusal { what, fix }| refused(what, &fix))?;

        plan.warnings
            .extend(rules.warnings.iter().map(ToString::to_string));

        // An object that is left out needs no volume.
        keys.retain(|key| rules.decisions.contains_key(key) || now.entry(key).is_some());
        plan.add_volumes(&keys, self.with_data, states, sources.past)?;
        plan.fit_claims(&mut rules.decisions, states);
        let images = plan.choose_sources(self, named.as_ref(), sources, states);
        let scope = named.unwrap_or_else(|| Key::new(NAMESPACES, "", &*self.namespace));
        plan.creates_scope = now.entry(&scope).is_none() || (self.with_data && !plan.returning.is_empty());

        for owner in rules.owners.iter().filter_map(|key| now.entry(key)) {
            let StoredObject { key, uid, .. } = &owner.object;

            plan.transaction
                .preconditions
                .push(Precondition::Uid(key.clone(), uid.clone()));
        }

        let mut encoder = RestoreEncoder {
            converter: StorageConverter::new(keyring.clone()),
            states,
            defined: BTreeSet::new(),
        };

        plan.execute(rules.decisions, &mut encoder)?;
        plan.write_images(&images, time, &mut encoder)?;
        let [user, client, request] = ["kontiki-restore", "kontiki", "restore"].map(Into::into);

        plan.transaction.origin = Some(
            WriteOrigin {
                time_us: time.as_microsecond(),
                user,
                client,
                request,
            }
            .into(),
        );

        Ok(plan)
    }
}

fn new_uid() -> String {
    uuid::Uuid::new_v4().to_string()
}

impl SelectionPlan {
    /// The controller of namespaces deletes whatever is put into one that is being deleted.
    fn require_namespace(
        &mut self,
        named: Option<&Key>,
        selected: &str,
        RestoreStates { now, open, .. }: RestoreStates<'_>,
    ) -> Result<(), Failure> {
        let inner = named.filter(|key| &*key.resource != NAMESPACES);
        let name = inner.map_or(named.map_or(selected, |key| &key.name), |key| &key.namespace);
        let namespace = Key::new(NAMESPACES, "", name);

        let Some(entry) = now.entry(&namespace) else {
            return inner.filter(|_| !name.is_empty()).map_or(Ok(()), |key| {
                let what = format!("{} needs {}, which is gone", shown(key), shown(&namespace));
                Err(refused(what, "restore or create that first"))
            });
        };

        if open(&entry.object).is_some_and(|tree| tree["metadata"]["deletionTimestamp"].is_string()) {
            return Err(refused(
                format!("the namespace {name} is being deleted"),
                "wait until it is gone, and repeat the command",
            ));
        }

        self.transaction
            .preconditions
            .push(Precondition::AtRevision(namespace, entry.revision));

        Ok(())
    }

    fn execute(
        &mut self,
        decisions: BTreeMap<Key, ObjectDecision>,
        encoder: &mut RestoreEncoder<'_>,
    ) -> Result<(), Failure> {
        let RestoreStates { now, then, .. } = encoder.states;

        // Namespaces have no namespace, and so come before their objects.
        let mut ordered: Vec<_> = decisions.into_iter().collect();
        ordered.sort_by(|(one, _), (other, _)| one.namespace.cmp(&other.namespace));
        let mut services = BTreeMap::new();
        let mut resources = BTreeSet::new();

        for (key, decision) in ordered {
            let present = now.entry(&key).map(AsRef::as_ref);

            let effect = match &decision {
                ObjectDecision::Write(_) => {
                    present.map_or(RestoreEffect::Created, |_| RestoreEffect::Updated)
                }
                ObjectDecision::Delete | ObjectDecision::Collect => RestoreEffect::Deleted,
                ObjectDecision::Keep => RestoreEffect::Kept,
            };

            self.effects.insert(shown(&key), effect);

            let wanted = match decision {
                ObjectDecision::Write(Some(tree)) => Some(encoder.encode(&key, tree)?),
                ObjectDecision::Write(None) => then.entry(&key).map(|entry| entry.object.clone()),
                ObjectDecision::Delete => None,
                ObjectDecision::Collect | ObjectDecision::Keep => continue,
            };

            self.write(&key, present, wanted.as_ref());
            resources.insert(key.resource.clone());

            if &*key.resource == "services" {
                services.insert(key, wanted);
            }
        }

        for entry in resources
            .iter()
            .filter_map(|resource| now.find(DEFINITIONS, "", resource))
        {
            let unchanged = Precondition::AtRevision(entry.object.key.clone(), entry.revision);
            self.transaction.preconditions.push(unchanged);
        }

        self.move_addresses(&services, encoder)
    }

    /// Watchers expect a deletion before an object with another uid.
    fn write(&mut self, key: &Key, present: Option<&Entry>, wanted: Option<&StoredObject>) {
        let Transaction {
            preconditions,
            operations,
            ..
        } = &mut self.transaction;

        preconditions.push(present.map_or_else(
            || Precondition::Absent(key.clone()),
            |entry| Precondition::AtRevision(key.clone(), entry.revision),
        ));

        let present = present.map(|entry| &entry.object);

        if present.is_some_and(|present| wanted.is_none_or(|wanted| wanted.uid != present.uid)) {
            operations.push(WriteOperation::Delete(key.clone()));
        }

        operations.extend(
            wanted
                .filter(|_| wanted != present)
                .cloned()
                .map(WriteOperation::Put),
        );
    }
}

impl RestoreEncoder<'_> {
    fn encode(&mut self, key: &Key, tree: Value) -> Result<StoredObject, Failure> {
        let RestoreStates { now, then, open } = self.states;
        let version = str_at(&tree, "apiVersion").to_owned();

        let failed = |error| {
            refused(
                format!("cannot encode {} of {version}: {error}", shown(key)),
                "restore the other objects by their names",
            )
        };

        if self.defined.insert(key.resource.clone())
            && let Some(definition) = now
                .find(DEFINITIONS, "", &key.resource)
                .and_then(|it| open(&it.object))
        {
            self.converter.adopt(definition).map_err(failed)?;
        }

        let is_sealed = [now, then]
            .iter()
            .any(|view| view.entry(key).is_some_and(|it| it.object.sealing.is_some()));

        self.converter
            .encrypt(is_sealed.then(|| key.resource.to_string()).into_iter().collect());

        self.converter
            .adopt(tree)
            .and_then(|decoded| self.converter.object(&decoded))
            .map_err(failed)
    }
}
