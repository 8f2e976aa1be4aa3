//! Computes the transaction that takes a namespace or an object back to an earlier state.
//!
//! It writes the stored bytes, without admission. It therefore keeps the rules itself that admission would: each object has its
//! namespace and its definition, and each Service its addresses and node ports.

mod sets;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};

use command::failure::{Code, Failure};
use json_tree::Value;
use raft_store::{Entry, Interest, Key, Object, Operation, Precondition, Transaction, View};
use serde::{Deserialize, Serialize};

const DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";
const ADDRESSES: &str = "ipaddresses.networking.k8s.io";
/// Existing objects of these resources stand for something outside the store, or hold other objects.
const BOUND: [&str; 8] = [
    "pods",
    "nodes",
    "persistentvolumeclaims",
    "persistentvolumes",
    "leases.coordination.k8s.io",
    "resourceclaims.resource.k8s.io",
    ADDRESSES,
    DEFINITIONS,
];

/// A namespace, or one object.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Selection {
    /// The namespace that is restored, or that of the object.
    pub namespace: String,
    /// Resource and name.
    pub object: Option<(String, String)>,
    /// Whether the caller restores the data of the claims afterwards.
    #[serde(default)]
    pub with_data: bool,
}

/// A claim of the selection that had a volume in the restored state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoredClaim {
    /// Its name.
    pub name: String,
    /// The volume that it had, if that was a built-in one. The backups of the data have this name.
    pub volume: Option<String>,
    /// The `spec` that it had.
    pub spec: Value,
}

/// What happens to an object that differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Effect {
    /// The object was deleted, and is created again.
    Returns,
    /// The object gets its earlier content.
    Changes,
    /// The object did not exist then, and is deleted.
    Goes,
    /// It stays as it is now, because only its controller can change or remove it safely.
    Stays,
}

/// The transaction, and its effects by `RESOURCE/NAME`.
#[derive(Default)]
pub(crate) struct Plan {
    pub(crate) transaction: Transaction,
    pub(crate) effects: BTreeMap<String, Effect>,
    pub(crate) warnings: Vec<String>,
    /// Only if the selection includes the data.
    pub(crate) claims: Vec<RestoredClaim>,
}

/// The states before and after a restore.
#[derive(Clone, Copy)]
pub(crate) struct States<'a> {
    pub(crate) now: &'a View,
    pub(crate) then: &'a View,
    /// Decodes an object, also an encrypted one.
    pub(crate) open: &'a dyn Fn(&Object) -> Option<Value>,
}

fn shown(key: &Key) -> String {
    format!("{}/{}", key.resource, key.name)
}

fn refused(what: String, fix: &str) -> Failure {
    Failure::new(Code::Conflict, what).why("nothing was restored").fix(fix)
}

impl Selection {
    fn keys(&self, States { now, then, .. }: States<'_>) -> Result<BTreeSet<Key>, Failure> {
        let namespace = self.namespace.as_str();
        let missing = |what: String| Failure::new(Code::NotFound, format!("{what} did not exist then"));
        let Some((wanted, name)) = &self.object else {
            let own = then.find("namespaces", "", namespace).ok_or_else(|| {
                missing(format!("the namespace {namespace}")).fix("choose another time with --at")
            })?;
            let inside =
                now.entries().chain(then.entries()).filter(|entry| *entry.object.key.namespace == *namespace);
            return Ok(inside.chain([own]).map(|entry| entry.object.key.clone()).collect());
        };
        let fits = |resource: &str| {
            resource == wanted
                || resource
                    .split('.')
                    .next()
                    .is_some_and(|plural| plural == wanted || plural.strip_suffix('s') == Some(wanted))
        };
        let found = then.resources().filter(|resource| fits(resource)).filter_map(|resource| {
            then.find(resource, namespace, name).or_else(|| then.find(resource, "", name))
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

    pub(crate) fn plan(&self, states: States<'_>) -> Result<Plan, Failure> {
        let (mut plan, keys) = (Plan::default(), volumes::with_claims(self.keys(states)?, states));
        let mut written = BTreeSet::new();
        for key in keys.iter().filter(|key| !volumes::is_operation(key)) {
            if let Some(effect) = effect(key, states)? {
                let effect = plan.spare_claims(key, effect, states);
                plan.effects.insert(shown(key), effect);
                written.extend((effect != Effect::Stays).then(|| key.clone()));
            }
        }
        plan.add_volumes(&keys, self.with_data, states)?;
        let mut addresses = BTreeMap::new();
        // Namespaces have no namespace, and so come before their objects.
        let mut ordered: Vec<&Key> = written.iter().collect();
        ordered.sort_by_key(|key| &key.namespace);
        for key in ordered {
            if let Some(entry) = states.then.entry(key) {
                plan.check_needs(&entry.object, &written, states)?;
            }
            if &*key.resource == "services" {
                move_addresses(key, &written, states, &mut addresses)?;
            }
            plan.write(
                key,
                states.now.entry(key).map(AsRef::as_ref),
                states.then.entry(key).map(AsRef::as_ref),
            );
        }
        for (key, is_held) in addresses {
            plan.write(
                &key,
                states.now.entry(&key).map(AsRef::as_ref),
                states.then.entry(&key).filter(|_| is_held).map(AsRef::as_ref),
            );
        }
        Ok(plan)
    }
}

fn effect(key: &Key, States { now, then, open }: States<'_>) -> Result<Option<Effect>, Failure> {
    let (present, earlier) =
        (now.entry(key).map(|entry| &entry.object), then.entry(key).map(|entry| &entry.object));
    let Some(present) = present else { return Ok(Some(Effect::Returns)) };
    let metadata = open(present).unwrap_or_default()["metadata"].take();
    let (is_namespace, is_ending) =
        (&*key.resource == "namespaces", metadata["deletionTimestamp"].is_string());
    if is_namespace && is_ending {
        return Err(refused(
            format!("the namespace {} is being deleted", key.name),
            "wait until it is gone, and repeat the command",
        ));
    }
    let is_same = earlier.is_some_and(|earlier| earlier.uid == present.uid);
    let is_held = is_namespace || metadata["finalizers"].as_array().is_some_and(|list| !list.is_empty());
    Ok(match earlier {
        Some(earlier) if earlier == present => None,
        _ if volumes::is_password(key) => Some(Effect::Stays),
        _ if BOUND.contains(&&*key.resource) || is_ending || (is_held && !is_same) => Some(Effect::Stays),
        Some(_) => Some(Effect::Changes),
        None => Some(Effect::Goes),
    })
}

/// Records which IPAddress objects a Service needs, and which it releases.
fn move_addresses(
    service: &Key,
    written: &BTreeSet<Key>,
    states: States<'_>,
    addresses: &mut BTreeMap<Key, bool>,
) -> Result<(), Failure> {
    let tree = |view: &View, key: &Key| view.entry(key).and_then(|entry| (states.open)(&entry.object));
    for (view, is_held) in [(states.now, false), (states.then, true)] {
        for address in tree(view, service).unwrap_or_default()["spec"]["clusterIPs"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
        {
            let key = Key::new(ADDRESSES, "", address);
            let holder = tree(states.now, &key).map(|found| {
                let [resource, namespace, name] = ["resource", "namespace", "name"]
                    .map(|part| found["spec"]["parentRef"][part].as_str().unwrap_or_default());
                Key::new(resource, namespace, name)
            });
            match holder.filter(|holder| !written.contains(holder)) {
                Some(holder) if is_held => return Err(taken(service, address, &holder)),
                Some(_) => {}
                None => *addresses.entry(key).or_default() |= is_held,
            }
        }
    }
    Ok(())
}

fn taken(service: &Key, what: &str, holder: &Key) -> Failure {
    refused(
        format!("{} had {what}, which {holder} has now", shown(service)),
        "delete that Service, restore, and create it again",
    )
}

impl Plan {
    /// Watchers expect a deletion before an object with another uid.
    fn write(&mut self, key: &Key, present: Option<&Entry>, wanted: Option<&Entry>) {
        let Transaction { preconditions, operations, .. } = &mut self.transaction;
        preconditions.push(present.map_or_else(
            || Precondition::Absent(key.clone()),
            |entry| Precondition::AtRevision(key.clone(), entry.revision),
        ));
        let (present, wanted) = (present.map(|entry| &entry.object), wanted.map(|entry| &entry.object));
        if present.is_some_and(|present| wanted.is_none_or(|wanted| wanted.uid != present.uid)) {
            operations.push(Operation::Delete(key.clone()));
        }
        operations.extend(wanted.filter(|_| wanted != present).cloned().map(Operation::Put));
    }

    fn check_needs(
        &mut self,
        object: &Object,
        written: &BTreeSet<Key>,
        States { now, then, open }: States<'_>,
    ) -> Result<(), Failure> {
        let (key, name) = (&object.key, shown(&object.key));
        let tree = open(object).ok_or_else(|| {
            refused(
                format!("the key that encrypts {name} is missing"),
                "add it to encryption.key on all servers",
            )
        })?;
        if tree["metadata"]["deletionTimestamp"].is_string() {
            self.warnings.push(format!("{name} was already being deleted then, and will be deleted again"));
        }
        let needs = [
            Key::new("namespaces", "", key.namespace.clone()),
            Key::new(DEFINITIONS, "", key.resource.clone()),
        ];
        for needed in
            needs.into_iter().filter(|needed| then.entry(needed).is_some() && !written.contains(needed))
        {
            let entry = now.entry(&needed).ok_or_else(|| {
                refused(
                    format!("{name} needs {}, which is gone", shown(&needed)),
                    "restore or create that first",
                )
            })?;
            self.transaction.preconditions.push(Precondition::AtRevision(needed, entry.revision));
        }
        for (attribute, value) in &object.attributes {
            let Some(port) = attribute.strip_prefix("held.port.") else { continue };
            if let Some(holder) = now
                .by_attribute("services", attribute, value)
                .find(|holder| !written.contains(&holder.object.key))
            {
                return Err(taken(key, &format!("the node port {port}"), &holder.object.key));
            }
            let range = Interest::Attribute {
                resource: key.resource.clone(),
                name: attribute.clone(),
                value: value.clone(),
            };
            self.transaction.preconditions.push(Precondition::Unchanged { range, since: now.revision() });
        }
        Ok(())
    }
}
