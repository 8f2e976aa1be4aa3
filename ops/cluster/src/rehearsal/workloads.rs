//! The pods and Jobs of a copy. Pods that serve start again on its nodes. Work that runs once is not repeated.

use api_objects::directories::annotation;
use api_objects::rehearsal::refusal;
use api_objects::tree::{at, bool_at, entries_at, list_at, remove, set, str_at};
use json_tree::{Value, json};
use raft_store::Key;

use super::CopyVolumeMode;
use super::plan::{CopyDecision, CopyPlan, sentence};
use super::storage::GONE;

/// The conditions of a Job that starts no further pod.
const ENDED: [&str; 4] = ["Complete", "Failed", "FailureTarget", "SuccessCriteriaMet"];
/// The labels that every node has, and that say nothing about the place of a node.
const OF_PLATFORM: [&str; 2] = ["kubernetes.io/arch", "kubernetes.io/os"];

impl CopyPlan<'_> {
    pub(super) fn cron_job(&mut self, key: &Key, object: &mut Value) -> CopyDecision {
        self.confine(key, object, "starts Jobs");
        CopyDecision::Kept
    }

    pub(super) fn job(&mut self, key: &Key, job: &mut Value) -> CopyDecision {
        let has_ended = |one: &Value| ENDED.contains(&str_at(one, "type")) && one["status"] == "True";

        if bool_at(job, "spec.suspend") != Some(true)
            && !list_at(job, "status.conditions").iter().any(has_ended)
        {
            set(job, "spec.suspend", true);
            self.change(key, "is suspended: it had not finished");
            self.effect(key, "had not finished, and continues");
        }

        CopyDecision::Kept
    }

    pub(super) fn pod(&mut self, key: &Key, pod: &mut Value) -> CopyDecision {
        if at(pod, "metadata.deletionTimestamp").is_some()
            || annotation(pod, "kubernetes.io/config.mirror").is_some()
        {
            return CopyDecision::LeftOut;
        }

        if matches!(str_at(pod, "status.phase"), "Succeeded" | "Failed") {
            set(pod, "spec.nodeName", GONE);

            for path in ["status.podIP", "status.podIPs", "status.hostIP", "status.hostIPs"] {
                remove(pod, path);
            }

            return CopyDecision::Kept;
        }

        let owner = list_at(pod, "metadata.ownerReferences")
            .iter()
            .find(|one| one["controller"] == true);

        let kind = owner.map_or("", |owner| str_at(owner, "kind"));

        if matches!(str_at(pod, "spec.restartPolicy"), "Never" | "OnFailure") {
            if kind != "Job" {
                self.change(
                    key,
                    "is left out: it had not finished, and would begin its work again",
                );

                self.effect(key, "had not finished, and may run again");
            }

            return CopyDecision::LeftOut;
        }

        if let Some(why) = refusal("pods", pod).filter(|_| !matches!(self.data, CopyVolumeMode::Simulated)) {
            self.change_of_pods(key, owner, &format!("is left out: it {why}"));
            return CopyDecision::LeftOut;
        }

        if kind == "DaemonSet" {
            return CopyDecision::LeftOut;
        }

        let is_pinned = list_at(pod, "metadata.managedFields")
            .iter()
            .any(|one| !one["fieldsV1"]["f:spec"]["f:nodeName"].is_null());

        if selects_nodes(pod) || (is_pinned && owner.is_some()) {
            self.change_of_pods(
                key,
                owner,
                "needs a node with a name or labels that the copy may lack",
            );
        }

        if is_pinned {
            // Otherwise a restore of its volumes would take the pod to be tied to its node.
            remove(pod, "metadata.managedFields");
        }

        for path in ["spec.nodeName", "spec.ephemeralContainers"] {
            remove(pod, path);
        }

        let class = str_at(pod, "status.qosClass").to_owned();
        set(pod, "status", json!({"phase": "Pending", "qosClass": class}));
        CopyDecision::Kept
    }

    /// The devices are those of the original's nodes. A pod gets a new claim from its template.
    pub(super) fn device_claim(&mut self, _: &Key, claim: &mut Value) -> CopyDecision {
        let is_of_pod = list_at(claim, "metadata.ownerReferences")
            .iter()
            .any(|owner| owner["kind"] == "Pod");

        if is_of_pod || at(claim, "metadata.deletionTimestamp").is_some() {
            return CopyDecision::LeftOut;
        }

        remove(claim, "metadata.finalizers");
        set(claim, "status", json!({}));
        CopyDecision::Kept
    }

    /// Reports only the first of the pods of one controller.
    fn change_of_pods(&mut self, key: &Key, owner: Option<&Value>, predicate: &str) {
        let Some(owner) = owner else {
            return self.change(key, predicate);
        };

        if self.said.insert(format!("{} {predicate}", str_at(owner, "uid"))) {
            let kind = str_at(owner, "kind");
            let name = str_at(owner, "name");

            self.changes.push(sentence(
                key,
                &format!("{predicate}; this applies to all pods of the {kind} {name}"),
            ));
        }
    }
}

fn selects_nodes(pod: &Value) -> bool {
    let terms = "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";

    let required = list_at(pod, terms).iter().flat_map(|term| {
        list_at(term, "matchExpressions")
            .iter()
            .chain(list_at(term, "matchFields"))
            .map(|one| str_at(one, "key"))
    });

    let selected = entries_at(pod, "spec.nodeSelector")
        .into_iter()
        .map(|(label, _)| label);

    selected
        .chain(required)
        .any(|label| !OF_PLATFORM.contains(&label))
}
