//! Decides what an existing object keeps of the present, and what a returning object forgets of its earlier life.

use api_objects::tree::{
    at, at_mut, bool_at, carry_over, entries_at, int_at, list_at, remove, same_at, set, str_at,
};
use json_tree::{Value, json};
use mvcc::Key;

use crate::claims::retained;
use crate::state::{
    DAEMON_SETS, DEPLOYMENTS, JOBS, NAMESPACES, NODES, PODS, REPLICA_SETS, STATEFUL_SETS, retain,
};
use crate::{ObjectDraft, RestorationPlanner, RestorationRequest, RestoreMode, runs, versions};

/// The fields that the server and the controllers set for one life of an object.
const OF_ONE_LIFE: [&str; 7] = [
    "metadata.uid",
    "metadata.creationTimestamp",
    "metadata.generation",
    "metadata.deletionTimestamp",
    "metadata.deletionGracePeriodSeconds",
    "metadata.ownerReferences",
    "status",
];

/// The fields that the cluster assigns, by resource. An earlier value would be refused, or would release data.
const ASSIGNED: [(&str, &[&str]); 5] = [
    (NAMESPACES, &["spec.finalizers"]),
    (NODES, &["spec.podCIDR", "spec.podCIDRs", "spec.providerID"]),
    (
        "persistentvolumeclaims",
        &["spec.volumeName", "spec.storageClassName"],
    ),
    ("persistentvolumes", &["spec.claimRef"]),
    (
        PODS,
        &[
            "spec.nodeName",
            "spec.ephemeralContainers",
            "spec.schedulingGates",
        ],
    ),
];

/// The beginnings of the annotations in which controllers and node agents keep their records.
const RECORDS: [&str; 7] = [
    "deployment.kubernetes.io/",
    "deprecated.daemonset.",
    "pv.kubernetes.io/",
    "volume.kubernetes.io/",
    "volume.beta.kubernetes.io/",
    "volumes.kubernetes.io/",
    "csi.volume.kubernetes.io/",
];

/// The controller takes a pod for up to date if its label has the value of this annotation.
const TEMPLATE_GENERATION: &str = "deprecated.daemonset.template.generation";

/// The counters that the status of a workload always has, by resource.
const COUNTERS: [(&str, &[&str]); 5] = [
    (
        DAEMON_SETS,
        &[
            "currentNumberScheduled",
            "desiredNumberScheduled",
            "numberMisscheduled",
            "numberReady",
        ],
    ),
    (DEPLOYMENTS, &[]),
    (REPLICA_SETS, &["replicas"]),
    ("replicationcontrollers", &["replicas"]),
    (STATEFUL_SETS, &["availableReplicas", "replicas"]),
];

/// Makes an earlier version of an object one that can be created.
pub fn begin_life(object: &mut Value) {
    OF_ONE_LIFE.iter().for_each(|path| drop(remove(object, path)));
}

/// Removes the generated selector of a Job, which contains its uid.
fn renew_job(job: &mut Value) {
    if bool_at(job, "spec.manualSelector") != Some(true) {
        remove(job, "spec.selector");

        for labels in ["metadata.labels", "spec.template.metadata.labels"] {
            retain(job, labels, |name| {
                name.rsplit('/').next() != Some("controller-uid")
            });
        }
    }
}

/// The earlier version of an object, with everything that stays as it is at present.
pub fn continued(resource: &str, present: &Value, earlier: &Value) -> Value {
    let mut object = earlier.clone();

    let assigned = ASSIGNED
        .iter()
        .filter(|(name, _)| *name == resource)
        .flat_map(|(_, paths)| *paths);

    for path in ["metadata", "status"]
        .iter()
        .chain(assigned)
        .copied()
        .chain(retained(resource, present))
    {
        carry_over(&mut object, present, path);
    }

    carry_over(&mut object, earlier, "metadata.labels");
    let has_own_records = resource == NODES || resource.starts_with("persistentvolume");

    let is_record = |name: &str| {
        RECORDS.iter().any(|start| name.starts_with(start))
            || (has_own_records && name.starts_with("kontiki.local/"))
    };

    remove(&mut object, "metadata.annotations");

    for (source, gives_records) in [(earlier, false), (present, true)] {
        for (name, value) in entries_at(source, "metadata.annotations") {
            if is_record(name) == gives_records {
                object["metadata"]["annotations"][name] = json!(value);
            }
        }
    }

    if resource == NODES {
        keep_conditions(&mut object, present, earlier);
    }

    // A controller collects the rules of such a role.
    if at(&object, "aggregationRule").is_some() && !versions::is_custom(resource) {
        carry_over(&mut object, present, "rules");
    }

    object
}

/// The taint of an earlier outage would evict the pods of a healthy node.
fn keep_conditions(node: &mut Value, present: &Value, earlier: &Value) {
    let is_condition = |taint: &&Value| {
        let key = str_at(taint, "key");
        key.starts_with("node.kubernetes.io/") || key.starts_with("node.cloudprovider.kubernetes.io/")
    };

    let [before, now] = [earlier, present].map(|node| list_at(node, "spec.taints").iter());
    let own = before.filter(|taint| !is_condition(taint));
    carry_over(node, present, "spec.taints");

    if own.clone().ne(now.clone().filter(|taint| !is_condition(taint))) {
        set(
            node,
            "spec.taints",
            own.chain(now.filter(is_condition)).cloned().collect::<Value>(),
        );
    }
}

impl RestorationPlanner<'_> {
    /// A DaemonSet that returns must not take the pods that another one has left behind for up to date.
    pub(crate) fn outdate_adopted_pods(&self, draft: &mut ObjectDraft<'_>) {
        if draft.is_continued || &*draft.key.resource != DAEMON_SETS {
            return;
        }

        let pods = self
            .request
            .now
            .objects(PODS, Some(&draft.key.namespace))
            .filter(|pod| pod.owners.is_empty());

        let highest = pods
            .filter_map(|pod| pod.label("pod-template-generation")?.parse::<u32>().ok())
            .max();

        if let Some(highest) = highest {
            draft.object["metadata"]["annotations"][TEMPLATE_GENERATION] =
                (u64::from(highest) + 1).to_string().into();
        }
    }

    pub(crate) fn draft<'k>(&mut self, key: &'k Key, earlier: &Value) -> ObjectDraft<'k> {
        let RestorationRequest { now, then, mode, .. } = self.request;
        let resource = &*key.resource;
        let present = now.get(key);
        let is_continued = present.is_some() && !self.goes(key);
        let mut object = earlier.clone();

        match &present {
            Some(present) if is_continued => {
                object = continued(resource, present, earlier);

                let is_converted = present["apiVersion"] != earlier["apiVersion"]
                    && self
                        .defined(&key.resource)
                        .is_some_and(|one| one.definition.converted_by_webhook);

                if is_converted {
                    carry_over(&mut object, earlier, "status");
                }

                if mode == RestoreMode::Restore {
                    restore_managers(&mut object, present, earlier);
                } else if now.uid(key) != then.uid(key) {
                    self.warn(key, "gets the content of an earlier object of the same name");
                }
            }
            _ if mode == RestoreMode::Undelete => {
                begin_life(&mut object);

                if runs::is_finished_run(resource, earlier) {
                    carry_over(&mut object, earlier, "status");
                }

                if resource == JOBS {
                    renew_job(&mut object);
                }
            }
            _ => {
                forget_status(resource, &mut object);

                if let Some(uid) = self.uids.get(key) {
                    set(&mut object, "metadata.uid", uid.as_str());
                }

                let paths = present.iter().flat_map(|present| retained(resource, present));
                paths.for_each(|path| set(&mut object, path, "Retain"));
            }
        }

        ObjectDraft {
            key,
            object,
            present,
            is_continued,
        }
    }
}

/// The earlier content has its earlier managers, and the present status its present ones.
fn restore_managers(object: &mut Value, present: &Value, earlier: &Value) {
    let of = |source: &Value, is_of_status: bool| {
        let all = list_at(source, "metadata.managedFields").iter();

        all.filter(|manager| (manager["subresource"] == "status") == is_of_status)
            .cloned()
            .collect::<Vec<_>>()
    };

    let managers = [of(earlier, false), of(present, true)].concat();
    remove(object, "metadata.managedFields");

    if !managers.is_empty() {
        set(object, "metadata.managedFields", managers);
    }
}

/// Removes what describes pods and devices that no longer exist. A client would take a rollout for complete.
fn forget_status(resource: &str, object: &mut Value) {
    let was_ending = remove(object, "metadata.deletionTimestamp").is_some();
    remove(object, "metadata.deletionGracePeriodSeconds");

    if was_ending {
        // These would delete the dependents, or release them.
        if let Some(finalizers) = at_mut(object, "metadata.finalizers").and_then(Value::as_array_mut) {
            finalizers.retain(|name| *name != "foregroundDeletion" && *name != "orphan");
        }
    }

    if let Some((_, counters)) = COUNTERS.iter().find(|(name, _)| *name == resource) {
        let earlier = remove(object, "status").unwrap_or_default();
        let mut status = json!({});
        counters.iter().for_each(|counter| set(&mut status, counter, 0));

        // The names of the revisions depend on these.
        for field in ["collisionCount", "currentRevision", "updateRevision"] {
            carry_over(&mut status, &earlier, field);
        }

        set(object, "status", status);
    } else if resource == "resourceclaims.resource.k8s.io" {
        set(object, "status", json!({}));
    } else if resource == NAMESPACES && was_ending {
        set(object, "status", json!({"phase": "Active"}));
        set(object, "spec.finalizers", json!(["kubernetes"]));
    }
}

/// Counts the generation as an update through the API would. Returns whether the object differs from the present one.
pub(crate) fn count_generation(
    ObjectDraft {
        key,
        object,
        present,
        is_continued,
    }: &mut ObjectDraft<'_>,
) -> bool {
    let Some(present) = present.as_ref().filter(|_| *is_continued) else {
        return true;
    };

    let differs = [&*object, present]
        .into_iter()
        .filter_map(Value::as_object)
        .flat_map(|map| map.keys())
        .filter(|name| !["apiVersion", "metadata", "status"].contains(&name.as_str()))
        .any(|name| object.get(name) != present.get(name));

    let metadata = [
        "metadata.labels",
        "metadata.annotations",
        "metadata.ownerReferences",
    ];

    if !differs && metadata.iter().all(|path| same_at(object, present, path)) {
        return false;
    }

    if let Some(generation) = int_at(present, "metadata.generation").filter(|_| differs) {
        set(object, "metadata.generation", generation.saturating_add(1));
    }

    if &*key.resource == DAEMON_SETS && !same_at(object, present, "spec.template") {
        let last = present["metadata"]["annotations"][TEMPLATE_GENERATION].as_str();

        let next = last
            .and_then(|last| last.parse::<u64>().ok())
            .unwrap_or(0)
            .saturating_add(1);

        object["metadata"]["annotations"][TEMPLATE_GENERATION] = next.to_string().into();
    }

    true
}
