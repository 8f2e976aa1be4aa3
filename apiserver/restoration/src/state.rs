//! Reads the objects of a cluster at one revision, and names the resources that several rules know.

use api_objects::tree::{at, at_mut, list_at, remove};
use json_tree::Value;
use mvcc::{Key, StoredObject, View};
use values::command_line;
use values::shell::CommandLine;

pub(crate) const ACCOUNTS: &str = "serviceaccounts";
pub(crate) const CLAIMS: &str = "persistentvolumeclaims";
pub(crate) const CONFIG_MAPS: &str = "configmaps";
pub(crate) const CRON_JOBS: &str = "cronjobs.batch";
pub(crate) const DAEMON_SETS: &str = "daemonsets.apps";
pub(crate) const DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";
pub(crate) const DEPLOYMENTS: &str = "deployments.apps";
pub(crate) const ADDRESSES: &str = "ipaddresses.networking.k8s.io";
pub(crate) const JOBS: &str = "jobs.batch";
pub(crate) const LEASES: &str = "leases.coordination.k8s.io";
pub(crate) const NAMESPACES: &str = "namespaces";
pub(crate) const NODES: &str = "nodes";
pub(crate) const PODS: &str = "pods";
pub(crate) const REPLICA_SETS: &str = "replicasets.apps";
pub(crate) const REVISIONS: &str = "controllerrevisions.apps";
pub(crate) const SECRETS: &str = "secrets";
pub(crate) const SERVICES: &str = "services";
pub(crate) const SLICES: &str = "endpointslices.discovery.k8s.io";
pub(crate) const STATEFUL_SETS: &str = "statefulsets.apps";
pub(crate) const VOLUMES: &str = "persistentvolumes";

/// The objects of a cluster at one revision.
#[derive(Clone, Copy)]
pub struct StateAtRevision<'a> {
    /// The stored objects.
    pub view: &'a View,
    /// Decodes an object, also an encrypted one. `None` if that fails; the object then still counts as existing.
    pub open: &'a dyn Fn(&StoredObject) -> Option<Value>,
}

impl<'a> StateAtRevision<'a> {
    pub(crate) fn get(self, key: &Key) -> Option<Value> {
        (self.open)(self.object(key)?)
    }

    pub(crate) fn has(self, key: &Key) -> bool {
        self.object(key).is_some()
    }

    pub(crate) fn uid(self, key: &Key) -> Option<&'a str> {
        self.object(key).map(|object| &*object.uid)
    }

    pub(crate) fn object(self, key: &Key) -> Option<&'a StoredObject> {
        self.view.entry(key).map(|entry| &entry.object)
    }

    pub(crate) fn objects(
        self,
        resource: &str,
        namespace: Option<&str>,
    ) -> impl Iterator<Item = &'a StoredObject> + use<'a> {
        self.view
            .list(resource, namespace, None)
            .map(|entry| &entry.object)
    }

    /// The decoded objects of a resource.
    pub(crate) fn list(
        self,
        resource: &str,
        namespace: Option<&str>,
    ) -> impl Iterator<Item = (&'a Key, Value)> + use<'a> {
        self.objects(resource, namespace)
            .filter_map(move |object| Some((&object.key, (self.open)(object)?)))
    }
}

/// An object as reports name it: `RESOURCE/NAME`.
pub fn shown(key: &Key) -> String {
    format!("{}/{}", key.resource, key.name)
}

/// An object as the arguments of a command name it.
pub(crate) fn arguments(key: &Key) -> CommandLine {
    match &*key.namespace {
        "" => command_line!("{}", shown(key)),
        namespace => command_line!("-n {} {}", namespace, shown(key)),
    }
}

pub(crate) fn is_ending(object: &Value) -> bool {
    at(object, "metadata.deletionTimestamp").is_some()
}

/// The reference to the controller of an object.
pub(crate) fn controller(object: &Value) -> Option<&Value> {
    list_at(object, "metadata.ownerReferences")
        .iter()
        .find(|owner| owner["controller"] == true)
}

/// Whether a client has set a field of this name. Without field managers that is unknown, and assumed.
pub(crate) fn is_chosen(object: &Value, field: &str) -> bool {
    let managers = list_at(object, "metadata.managedFields");
    let name = format!("\"f:{field}\"");

    managers.is_empty()
        || managers
            .iter()
            .any(|manager| manager["fieldsV1"].to_string().contains(&name))
}

/// Keeps some entries of a map, and removes it if none is left.
pub(crate) fn retain(object: &mut Value, path: &str, keeps: impl Fn(&str) -> bool) {
    let Some(map) = at_mut(object, path).and_then(Value::as_object_mut) else {
        return;
    };

    map.retain(|name, _| keeps(name));

    if map.is_empty() {
        remove(object, path);
    }
}
