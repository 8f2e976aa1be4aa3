//! Computes the transaction that takes a namespace or an object back to an earlier state.
//!
//! The crate `restoration` decides what happens to each object. This module writes the result to the store without admission, so it
//! also keeps what admission would: each object has its namespace, and each address of a Service its IPAddress.

mod addresses;
mod cluster;
mod codec;
mod images;
mod sources;
mod undo;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use access::seal::Keyring;
use api_objects::credentials;
use api_objects::ids::VolumeName;
use api_objects::kept::DatasetLineage;
use command::failure::{Failure, FailureCode};
use jiff::Timestamp;
use json_tree::Value;
use raft_store::history::FLEETING;
use raft_store::{Entry, Key, Precondition, StoredObject, Transaction, View, WriteOperation, WriteOrigin};
use restoration::{ObjectDecision, RestorationRefusal, RestoreMode, StateAtRevision, shown};
use restore_plan::{DataChoice, RestoreReportRow};
use serde::{Deserialize, Serialize};

pub use self::cluster::{RestoredState, restored_cluster};
pub(crate) use self::codec::KeyringCodec;
use self::codec::RestoreEncoder;
pub(crate) use self::sources::RestoreSources;

const DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";
const NAMESPACES: &str = "namespaces";
/// The namespace in the key of an object that has none.
const CLUSTER_SCOPE: &str = "";

/// A namespace, or one object.
#[derive(Clone, Debug)]
pub struct RestoreSelection {
    /// The namespace that is restored, or that of the object.
    pub namespace: String,
    /// The resource and the name of a single object; `None` selects the whole namespace.
    pub object: Option<(String, String)>,
    /// Whether the caller restores the data of the claims afterwards.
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
    /// Its data, as far as that is decided without the backups.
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

/// An object that a restore leaves as it is, or absent, because it controls access. Of a namespace and of the
/// settings, only such fields stay.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeptAccess {
    /// Empty for an object without a namespace.
    pub namespace: String,
    /// `RESOURCE/NAME`.
    pub object: String,
    /// Whether it did not exist in the restored state.
    pub is_new: bool,
}

/// The transaction, and its effects by `RESOURCE/NAME`.
#[derive(Default)]
pub(crate) struct SelectionPlan {
    pub(crate) transaction: Transaction,
    pub(crate) effects: BTreeMap<String, RestoreEffect>,
    pub(crate) warnings: Vec<String>,
    pub(crate) kept_access: Vec<KeptAccess>,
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

/// Decodes a stored object, and first decrypts it if necessary. Returns `None` if its key is missing or it is damaged.
pub fn open(object: &StoredObject, keyring: Option<&Keyring>) -> Option<Value> {
    apiserver::stored::decode(object, keyring).ok()
}

fn did_not_exist(what: &str) -> Failure {
    Failure::new(FailureCode::NotFound, format!("{what} did not exist then"))
}

/// A user may omit the group of a resource, and then also its final `s`.
fn is_name_of(resource: &str, typed: &str) -> bool {
    let plural = resource
        .split_once('.')
        .map_or(resource, |(plural, _group)| plural);
    typed == resource || typed == plural || plural.strip_suffix('s') == Some(typed)
}

fn refused(what: String, fix: &str) -> Failure {
    Failure::new(FailureCode::Conflict, what)
        .why("nothing was restored")
        .fix(fix)
}

impl RestoreSelection {
    /// Whether it is a Lease or an Event, which the history does not keep.
    pub(crate) fn names_fleeting_object(&self) -> bool {
        let is_fleeting = |typed: &str| FLEETING.iter().any(|resource| is_name_of(resource, typed));
        self.object.as_ref().is_some_and(|(typed, _)| is_fleeting(typed))
    }

    fn keys(&self, states: RestoreStates<'_>) -> Result<BTreeSet<Key>, Failure> {
        match &self.object {
            None => self.namespace_keys(states),
            Some((resource, name)) => {
                let key = self.object_key(states.then, resource, name)?;
                Ok(BTreeSet::from([key]))
            }
        }
    }

    /// Includes the objects that exist only now, because the restore deletes them.
    fn namespace_keys(&self, states: RestoreStates<'_>) -> Result<BTreeSet<Key>, Failure> {
        let namespace = self.namespace.as_str();

        let Some(own) = states.then.find(NAMESPACES, CLUSTER_SCOPE, namespace) else {
            return Err(
                did_not_exist(&format!("the namespace {namespace}")).fix("choose another time with --at")
            );
        };

        let mut keys = BTreeSet::from([own.object.key.clone()]);

        for entry in states.now.entries().chain(states.then.entries()) {
            if *entry.object.key.namespace == *namespace {
                keys.insert(entry.object.key.clone());
            }
        }

        Ok(keys)
    }

    /// `wanted` is the resource as the user has typed it.
    fn object_key(&self, then: &View, wanted: &str, name: &str) -> Result<Key, Failure> {
        let mut candidates: Vec<&Key> = Vec::new();

        // An earlier version of such a record could undo a revocation.
        let restorable = then
            .resources()
            .filter(|resource| !credentials::is_record(resource));

        for resource in restorable.filter(|resource| is_name_of(resource, wanted)) {
            let namespaced = then.find(resource, &self.namespace, name);

            if let Some(entry) = namespaced.or_else(|| then.find(resource, CLUSTER_SCOPE, name)) {
                candidates.push(&entry.object.key);
            }
        }

        // The core group has no suffix with which the user could choose it.
        if let Some(&exact) = candidates.iter().find(|key| *key.resource == *wanted) {
            return Ok(exact.clone());
        }

        match candidates[..] {
            [] => Err(did_not_exist(&format!("{wanted}/{name}"))
                .fix("check --namespace and --at, and write the resource as `kontiki backup inspect` does")),
            [only] => Ok(only.clone()),
            [first, ..] => Err(refused(
                format!("several groups have {wanted}/{name}"),
                &format!("add the group, as in {}", shown(first)),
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

        let named = match self.object {
            Some(_) => keys.first().cloned(),
            None => None,
        };

        let mut plan = SelectionPlan::default();
        let mut keys = volumes::with_claims(keys, states);
        plan.require_namespace(named.as_ref(), &self.namespace, states)?;

        let rules = restoration::plan(restoration::RestorationRequest {
            mode: RestoreMode::Restore,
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

        plan.kept_access = rules.kept_access.iter().map(KeptAccess::from).collect();

        // An object that is left out needs no volume.
        keys.retain(|key| rules.decisions.contains_key(key) || now.entry(key).is_some());
        plan.add_volumes(&keys, self.with_data, states, sources.server_history)?;
        plan.fit_claims(&mut rules.decisions, states);
        plan.prepare_undo(self, sources, states)?;
        let images = plan.choose_sources(self, named.as_ref(), sources, states);

        let scope = named.unwrap_or_else(|| Key::new(NAMESPACES, CLUSTER_SCOPE, &*self.namespace));
        plan.creates_scope = now.entry(&scope).is_none() || (self.with_data && !plan.returning.is_empty());

        for owner in rules.owners.iter().filter_map(|key| now.entry(key)) {
            let StoredObject { key, uid, .. } = &owner.object;

            plan.transaction
                .preconditions
                .push(Precondition::Uid(key.clone(), uid.clone()));
        }

        let mut encoder = RestoreEncoder::new(keyring, states);
        plan.execute(rules.decisions, &mut encoder)?;
        plan.outdate_claim_updates(states);
        plan.write_images(&images, time, &mut encoder)?;

        let origin = WriteOrigin {
            time_us: time.as_microsecond(),
            user: "kontiki-restore".into(),
            client: "kontiki".into(),
            request: "restore".into(),
        };

        plan.transaction.origin = Some(origin.into());

        Ok(plan)
    }
}

impl From<&restoration::KeptAccess> for KeptAccess {
    fn from(kept: &restoration::KeptAccess) -> Self {
        Self {
            namespace: kept.key.namespace.to_string(),
            object: shown(&kept.key),
            is_new: kept.is_new,
        }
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

        let name: &str = match (inner, named) {
            (Some(object), _) => &object.namespace,
            (None, Some(namespace)) => &namespace.name,
            (None, None) => selected,
        };

        let namespace = Key::new(NAMESPACES, CLUSTER_SCOPE, name);

        let Some(entry) = now.entry(&namespace) else {
            if let Some(object) = inner
                && name != CLUSTER_SCOPE
            {
                let what = format!("{} needs {}, which is gone", shown(object), shown(&namespace));
                return Err(refused(what, "restore or create that first"));
            }

            return Ok(());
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
                ObjectDecision::Write(_) if present.is_some() => RestoreEffect::Updated,
                ObjectDecision::Write(_) => RestoreEffect::Created,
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
            .filter_map(|resource| now.find(DEFINITIONS, CLUSTER_SCOPE, resource))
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

        let unchanged = match present {
            Some(entry) => Precondition::AtRevision(key.clone(), entry.revision),
            None => Precondition::Absent(key.clone()),
        };

        preconditions.push(unchanged);
        let present = present.map(|entry| &entry.object);

        if let Some(present) = present
            && wanted.is_none_or(|wanted| wanted.uid != present.uid)
        {
            operations.push(WriteOperation::Delete(key.clone()));
        }

        if let Some(wanted) = wanted
            && present != Some(wanted)
        {
            operations.push(WriteOperation::Put(wanted.clone()));
        }
    }
}
