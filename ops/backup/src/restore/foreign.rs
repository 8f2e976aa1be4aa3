//! Finds a state of another cluster by its keys, and makes it look like an earlier state of this one. The usual rules of a restore
//! then apply. The destination is only read, and the keys stay in memory.
//!
//! No built-in volume of the other cluster comes back. It would name data on nodes of that cluster, and its next backups would go
//! into the repository of that cluster. A returning claim gets a new uid, and with it a volume of another name.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use access::seal::Keyring;
use api_objects::datasets::Dataset;
use api_objects::directories;
use api_objects::images::{PUSHED, named_in};
use api_objects::provisioning::FILLED_BY;
use api_objects::tree::{list_at, remove, set, str_at};
use apiserver::stored;
use apiserver::transfer::StorageConverter;
use command::failure::{Failure, FailureCode, FailureContext as _};
use json_tree::{Value, json};
use raft_store::{Entry, Key, Store, StoredObject, View};
use values::command_line;

use super::api::{BackupKeys, ServerRestoreRequest};
use crate::earlier::{EarlierSearch, EarlierState};
use crate::keys::{BackupKeyring, resealed};
use crate::passwords::{self, DataPasswords};
use crate::selection::{RestoreEffect, RestoreSelection, RestoredClaim, SelectionPlan, open};
use crate::{folder, history, images};

const CLAIMS: &str = "persistentvolumeclaims";
const VOLUMES: &str = "persistentvolumes";
const CONFIG_MAPS: &str = "configmaps";
const SYSTEM: &str = "kube-system";
const ROOT_CA: &str = "kube-root-ca.crt";

/// The namespaces in which a cluster describes itself.
const OF_CLUSTER: [&str; 3] = [SYSTEM, "kube-public", "kube-node-lease"];
/// The resources of the objects `default/kubernetes`, which lead to the servers.
const OF_API: [&str; 3] = ["services", "endpoints", "endpointslices.discovery.k8s.io"];
/// The beginnings of the annotations with which a claim is bound, or asks for a volume on a node.
const OF_BINDING: [&str; 4] = [
    FILLED_BY,
    "pv.kubernetes.io/",
    "volume.kubernetes.io/",
    "volume.beta.kubernetes.io/storage-provisioner",
];

/// One namespace of another cluster, with its objects outside namespaces.
pub(super) struct ForeignState {
    /// The objects, encrypted with the keys of this server, and without the built-in volumes, the nodes and the pushed images.
    view: View,
    /// The claims that had a built-in volume or none, by their names.
    claims: BTreeMap<String, ForeignClaim>,
    /// The names of the pushed images that the selection needs.
    images: Vec<String>,
    volume_password: Option<String>,
}

struct ForeignClaim {
    object: Value,
    /// Set if it had data that can be restored.
    restored: Option<RestoredClaim>,
}

/// The state in the backups of the cluster that the keys belong to. `None` if that is this cluster.
pub(super) fn find(
    store: &Store,
    search: &EarlierSearch<'_>,
    keys: &BackupKeys,
    own_keyring: &Keyring,
) -> Result<Option<(EarlierState, ForeignState)>, Failure> {
    let keyring = Keyring::parse(keys.keyring.as_bytes()).ok_or_else(|| {
        Failure::new(FailureCode::Usage, "the encryption keys are malformed")
            .fix("pass the file that `kontiki backup export-keys` wrote")
    })?;

    let place = search.from.or(search.default).ok_or_else(|| {
        Failure::new(FailureCode::NotFound, "this server has made no backup")
            .fix("name the directory of the other cluster with --from")
    })?;

    let directory = history::directory_of(place);
    let own = folder::cluster_of(&store.view());
    let backups = folder::list(directory)?;
    let all: BTreeSet<_> = backups.iter().map(|one| one.cluster.clone()).collect();
    let mut clusters: Vec<_> = all.into_iter().collect();
    clusters.sort_by_key(|cluster| *cluster == own);

    let mut mismatches = Vec::new();
    let mut unreadable = None;

    for cluster in &clusters {
        let backup_keys = Arc::new(BackupKeyring::new(&keyring));

        if !backups
            .iter()
            .any(|one| one.cluster == *cluster && one.may_open_with(&backup_keys))
        {
            mismatches.push(format!("in the cluster {cluster}, they open no backup"));
            continue;
        }

        let in_cluster = EarlierSearch {
            other_cluster: Some(cluster.as_str()),
            lineage: None,
            keys: &backup_keys,
            ..*search
        };

        let mut earlier = match EarlierState::search(store, &in_cluster) {
            Ok(earlier) => earlier,
            Err(failure) if failure.code() == FailureCode::NotFound as u8 => continue,
            Err(failure) => {
                unreadable.get_or_insert(failure);
                continue;
            }
        };

        if let Some(why) = mismatch(&earlier.view, &keyring, &keys.authority) {
            mismatches.push(format!("in the cluster {cluster}, {why}"));
            continue;
        }

        if *cluster == own {
            return Ok(None);
        }

        check_selection(search.selection)?;
        let mut foreign = ForeignState::of(&earlier.view, search.selection, &keyring, own_keyring);

        let first = foreign
            .volume_password
            .take()
            .or_else(|| keys.volume_password.clone());
        foreign.volume_password = first.map(|first| DataPasswords::new(first, Some(&keyring)).to_text());

        // A revision of the other cluster undoes nothing in this one.
        earlier.moment.revision = None;
        return Ok(Some((earlier, foreign)));
    }

    let what = format!("no backup in {} has that state for these keys", place.display());
    let command = command_line!("kontiki backup list {}", directory);
    let coverage = format!("see what they cover: {command}");

    Err(match unreadable {
        Some(failure) => failure,
        None if mismatches.is_empty() => Failure::new(FailureCode::NotFound, what).fix(coverage),
        None => Failure::new(FailureCode::Conflict, what)
            .why(mismatches.join("\n"))
            .fix(format!(
                "pass the newest file of `kontiki backup export-keys` of that cluster, and {coverage}"
            )),
    })
}

/// Why a state does not belong to the keys, if that is so.
fn mismatch(view: &View, keyring: &Keyring, authority: &str) -> Option<String> {
    let mut sealed = view
        .entries()
        .filter(|entry| entry.object.sealing.is_some())
        .peekable();

    if sealed.peek().is_some() {
        let closed = sealed.find(|entry| stored::plain(&entry.object, Some(keyring)).is_err())?;
        return Some(format!("they do not decrypt {}", closed.object.key));
    }

    let published = object(view, &Key::new(CONFIG_MAPS, SYSTEM, ROOT_CA), keyring).unwrap_or_default();
    let bundle = published["data"]["ca.crt"].as_str().unwrap_or_default();
    let authority = authority.trim();
    let is_same = !authority.is_empty() && bundle.contains(authority);
    (!is_same).then(|| "the CA is another one".to_owned())
}

/// With the settings or the schedule of the other cluster, this one would act as that, and write to its destination.
fn check_selection(selection: &RestoreSelection) -> Result<(), Failure> {
    let namespace = selection.namespace.as_str();

    let is_of_cluster = match &selection.object {
        None => OF_CLUSTER.contains(&namespace),
        Some((_, name)) => namespace == SYSTEM && name.starts_with("kontiki-"),
    };

    if !is_of_cluster {
        return Ok(());
    }

    Err(Failure::new(
        FailureCode::Conflict,
        format!("cannot restore what another cluster has recorded about itself in {namespace}"),
    )
    .why("nothing was restored")
    .fix(
        "name the claims and objects of your applications one by one, or restore that cluster with --cluster",
    ))
}

impl ForeignState {
    fn of(view: &View, selection: &RestoreSelection, keyring: &Keyring, own_keyring: &Keyring) -> Self {
        let namespace = selection.namespace.as_str();
        let is_built_in = |volume: Value| Dataset::of(&volume).is_some();
        let mut versions = BTreeMap::new();

        for entry in view.entries() {
            let key = &entry.object.key;

            let is_left_out = match &*key.resource {
                "nodes" => true,
                VOLUMES => open(&entry.object, Some(keyring)).is_some_and(is_built_in),
                CONFIG_MAPS => &*key.namespace == SYSTEM && key.name.starts_with(PUSHED),
                _ => false,
            };

            if is_left_out {
                versions.insert(key.clone(), None);
            } else if entry.object.sealing.is_some() && ["", namespace].contains(&&*key.namespace) {
                let resealed = resealed(&entry.object, keyring, own_keyring)
                    .expect("the keys open every object of the state");
                versions.insert(key.clone(), Some(with_object(entry, resealed)));
            }
        }

        let secret = Key::new("secrets", SYSTEM, api_objects::volume_backups::SECRET);

        Self {
            view: view.rewritten(view.revision(), &versions),
            claims: claims(view, namespace, keyring),
            images: pushed_images(view, selection, keyring),
            volume_password: object(view, &secret, keyring)
                .as_ref()
                .and_then(passwords::in_secret),
        }
    }

    pub(super) fn volume_password(&self) -> Option<&str> {
        self.volume_password.as_deref()
    }

    /// The state to restore into `now`. What belongs to one cluster has its present version, so that a restore leaves it alone.
    pub(super) fn fitted(
        &self,
        now: &View,
        request: &ServerRestoreRequest,
        keyring: &Arc<Keyring>,
    ) -> Result<View, Failure> {
        let namespace = request.namespace.as_str();
        let mut own = vec![Key::new(CONFIG_MAPS, namespace, ROOT_CA)];
        own.extend(OF_API.map(|resource| Key::new(resource, "default", "kubernetes")));

        // The user has chosen this namespace for the data, although it has another uid.
        let of_namespace = Key::new("namespaces", "", namespace);

        if now.entry(&of_namespace).is_some() && self.view.entry(&of_namespace).is_some() {
            own.push(of_namespace);
        }

        let mut versions = BTreeMap::new();

        for key in own {
            let present = now.entry(&key).cloned();
            versions.insert(key, present);
        }

        let mut converter = StorageConverter::new(keyring.clone());

        for (name, claim) in &self.claims {
            let key = Key::new(CLAIMS, namespace, name.as_str());

            let version = match now.entry(&key) {
                Some(present) => present.clone(),
                None => {
                    let is_filled = request.volumes && claim.restored.is_some();
                    let renewed = renewed(claim, is_filled.then_some(&request.id));
                    let what = format!("cannot encode {CLAIMS}/{name}");
                    let decoded = converter.adopt(renewed).step(&what)?;
                    let entry = self.view.entry(&key).expect("the claim was read from this view");
                    with_object(entry, converter.object(&decoded).step(&what)?)
                }
            };

            versions.insert(key, Some(version));
        }

        Ok(self.view.rewritten(self.view.revision(), &versions))
    }

    /// Adds what the plan of a fitted state cannot know: the volumes whose backups the claims get, and what stays behind.
    pub(super) fn complete(&self, plan: &mut SelectionPlan, selection: &RestoreSelection, now: &View) {
        let is_named = |name: &str| match &selection.object {
            Some((resource, own)) => resource == CLAIMS && own == name,
            None => true,
        };

        for claim in self.claims.values().filter_map(|claim| claim.restored.as_ref()) {
            let shown = format!("{CLAIMS}/{}", claim.name);
            let returns = plan.effects.get(&shown) == Some(&RestoreEffect::Created);
            let exists =
                is_named(&claim.name) && now.find(CLAIMS, &selection.namespace, &claim.name).is_some();

            if !returns && !exists {
                continue;
            }

            if selection.with_data {
                plan.claims.push(claim.clone());
            } else if returns {
                plan.warnings.push(format!(
                    "{shown} gets a new, empty volume; --volumes restores its data"
                ));
            } else {
                plan.warnings.push(format!(
                    "{shown} keeps its present data; --volumes restores that too"
                ));
            }
        }

        for name in &self.images {
            plan.warnings.push(format!(
                "namespaces/{} does not get the pushed image {name} of the other cluster; push it again",
                selection.namespace
            ));
        }

        plan.warnings.push(format!(
            "revision {} is one of another cluster, so a command that names it needs the same --from and --keys",
            self.view.revision()
        ));
    }
}

/// The claims of a namespace, except those with the volume of another provisioner. The usual rules decide about these.
fn claims(view: &View, namespace: &str, keyring: &Keyring) -> BTreeMap<String, ForeignClaim> {
    let claim_name = |volume: &Value| str_at(volume, "persistentVolumeClaim.claimName").to_owned();

    let claims_of_pods: Vec<Vec<String>> = view
        .list("pods", Some(namespace), None)
        .filter_map(|entry| open(&entry.object, Some(keyring)))
        .map(|pod| list_at(&pod, "spec.volumes").iter().map(claim_name).collect())
        .collect();

    let mut claims = BTreeMap::new();

    for entry in view.list(CLAIMS, Some(namespace), None) {
        let name = entry.object.key.name.to_string();

        let Some(claim) = open(&entry.object, Some(keyring)) else {
            continue;
        };

        let volume = object(
            view,
            &Key::new(VOLUMES, "", str_at(&claim, "spec.volumeName")),
            keyring,
        );

        if volume
            .as_ref()
            .is_some_and(|volume| Dataset::of(volume).is_none())
        {
            continue;
        }

        // A tenant can write any name into a claim, so the volume must name the claim too.
        let bound = volume.filter(|volume| directories::claim_uid(volume) == &*entry.object.uid);
        let is_ephemeral = list_at(&claim, "metadata.ownerReferences")
            .iter()
            .any(|owner| owner["kind"] == "Pod");

        let restored = match bound.as_ref().and_then(Dataset::of) {
            Some(dataset) if !is_ephemeral => Some(RestoredClaim {
                name: name.clone(),
                volume: Some(dataset.volume),
                spec: claim["spec"].clone(),
                then: None,
                partners: Vec::new(),
                data: None,
            }),
            _ => None,
        };

        claims.insert(
            name,
            ForeignClaim {
                object: claim,
                restored,
            },
        );
    }

    let names: Vec<String> = claims.keys().cloned().collect();

    for group in restore_plan::groups(&claims_of_pods, &names) {
        for name in &group {
            if let Some(restored) = claims.get_mut(name).and_then(|claim| claim.restored.as_mut()) {
                restored.partners = group.iter().filter(|other| *other != name).cloned().collect();
            }
        }
    }

    claims
}

/// A claim that is new and unbound. With `filled_by`, it waits for that operation instead of getting an empty volume.
fn renewed(claim: &ForeignClaim, filled_by: Option<&String>) -> Value {
    let mut object = claim.object.clone();
    set(&mut object, "metadata.uid", uuid::Uuid::new_v4().to_string());
    set(&mut object, "status", json!({"phase": "Pending"}));

    if claim.restored.is_some() {
        for path in [
            "spec.volumeName",
            "spec.dataSource",
            "spec.dataSourceRef",
            "spec.selector",
        ] {
            remove(&mut object, path);
        }
    } else if directories::is_name(str_at(&object, "spec.volumeName")) {
        remove(&mut object, "spec.volumeName");
    }

    if let Some(annotations) = object
        .pointer_mut("/metadata/annotations")
        .and_then(Value::as_object_mut)
    {
        annotations.retain(|name, _| !OF_BINDING.iter().any(|start| name.starts_with(start)));
    }

    if let Some(id) = filled_by {
        object["metadata"]["annotations"][FILLED_BY] = id.as_str().into();
    }

    object
}

/// The names of the pushed images of the namespace; for one object, of those that an object of this name uses.
fn pushed_images(view: &View, selection: &RestoreSelection, keyring: &Keyring) -> Vec<String> {
    let namespace = selection.namespace.as_str();
    let mut records = images::records(view, namespace, &|object| open(object, Some(keyring)));

    if let Some((_, name)) = &selection.object {
        let used: BTreeSet<String> = view
            .resources()
            .filter_map(|resource| view.find(resource, namespace, name))
            .filter_map(|entry| open(&entry.object, Some(keyring)))
            .flat_map(|object| named_in(&object))
            .collect();

        records.retain(|(_, record)| record.is_among(&used));
    }

    records.into_iter().map(|(_, record)| record.image.name).collect()
}

fn object(view: &View, key: &Key, keyring: &Keyring) -> Option<Value> {
    open(&view.entry(key)?.object, Some(keyring))
}

fn with_object(entry: &Entry, object: StoredObject) -> Arc<Entry> {
    Arc::new(Entry::new(object, entry.revision, entry.created))
}
