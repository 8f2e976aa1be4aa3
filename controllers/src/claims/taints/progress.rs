//! Writes the condition `EvictionInProgress` of DeviceTaintRules. With the effect `None`, it says what an eviction would do.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use api_objects::tree::{list_at, str_at};
use controller_runtime::{Action, ObjectKey, ObjectPath, PatchKind, Reconcile};
use jiff::Timestamp;
use json_tree::{Value, json};

use super::{DeviceTaintController, plan, results, within_reach};
use crate::resources::TAINT_RULES;
use crate::views::taint_rule::{allocated, selects};

const CONDITION: &str = "EvictionInProgress";
/// A rule may select all claims, so they are counted at most so often while its pods are evicted.
pub(super) const PERIOD: Duration = Duration::from_secs(10);

pub(super) struct TaintProgressController(pub(super) Arc<DeviceTaintController>);

impl Reconcile for TaintProgressController {
    fn name(&self) -> &'static str {
        "device-taint-rule-status"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(rule) = self.0.rules.get(key) else {
            self.0.evicted().remove(&key.name);
            return Ok(Action::AwaitChange);
        };

        let (reason, mut sentences) = self.describe(&rule.tree);

        let evicted = self
            .0
            .evicted()
            .get(&key.name)
            .filter(|(uid, _)| *uid == rule.metadata.uid)
            .map(|(_, count)| *count);

        sentences.extend(
            evicted.map(|count| counted(count, "pod", "pods") + " evicted since starting the controller."),
        );

        let is_pending = reason == "PodsPendingEviction";

        let old = list_at(&rule.tree, "status.conditions")
            .iter()
            .find(|condition| condition["type"] == CONDITION);

        let mut condition = json!({
            "type": CONDITION,
            "status": if is_pending { "True" } else { "False" },
            "reason": if reason == "NotStarted" && evicted.is_some() { "Completed" } else { reason },
            "message": sentences.join(" "),
            "observedGeneration": rule.metadata.generation,
            "lastTransitionTime": old.map(|old| &old["lastTransitionTime"]),
        });

        if old != Some(&condition) {
            condition["lastTransitionTime"] = values::time::format(controller_runtime::clock::now()).into();

            let patch =
                json!({ "metadata": { "uid": rule.metadata.uid }, "status": { "conditions": [condition] } });

            self.0
                .client
                .patch(
                    &TAINT_RULES,
                    ObjectPath::cluster(&key.name).status(),
                    PatchKind::Strategic,
                    &patch,
                )
                .await?;
        }

        Ok(if is_pending {
            Action::RequeueAfter(PERIOD)
        } else {
            Action::AwaitChange
        })
    }
}

impl TaintProgressController {
    /// The reason and the message.
    fn describe(&self, rule: &Value) -> (&'static str, Vec<String>) {
        let (devices, pods) = self.affected(rule);

        let namespaces = pods
            .iter()
            .map(|pod| &pod.namespace)
            .collect::<BTreeSet<_>>()
            .len();

        let namespaces = counted(namespaces, "namespace", "different namespaces");

        match str_at(rule, "spec.taint.effect") {
            "NoExecute" if pods.is_empty() => ("NotStarted", Vec::new()),
            "NoExecute" => {
                let pods = counted(pods.len(), "pod needs", "pods need");

                (
                    "PodsPendingEviction",
                    vec![format!("{pods} to be evicted in {namespaces}.")],
                )
            }
            "None" => {
                let pods = counted(pods.len(), "pod", "pods");

                let sentences = vec![
                    counted(self.published(rule), "published device", "published devices") + " selected.",
                    counted(devices, "allocated device", "allocated devices") + " selected.",
                    format!("{pods} would be evicted in {namespaces} if the effect was NoExecute."),
                    "These numbers are counted again when the rule changes.".to_owned(),
                ];

                ("NoEffect", sentences)
            }
            _ => (
                "OtherEffect",
                vec!["Only the effect NoExecute evicts pods.".to_owned()],
            ),
        }
    }

    /// The number of allocated devices that the rule selects, and the pods that it evicts with the effect `NoExecute`.
    fn affected(&self, rule: &Value) -> (usize, BTreeSet<ObjectKey>) {
        let mut taint = rule["spec"]["taint"].clone();
        taint["effect"] = "NoExecute".into();
        let mut devices = 0;
        let mut pods = BTreeSet::new();

        for claim in within_reach(rule, &self.0.claims) {
            for result in results(&claim).filter(|result| selects(rule, allocated(result))) {
                devices += 1;

                if plan::taint_evicts_at(result, &taint, Timestamp::UNIX_EPOCH).is_some() {
                    pods.extend(self.0.users(&claim).iter().map(|pod| pod.metadata.key()));
                }
            }
        }

        (devices, pods)
    }

    fn published(&self, rule: &Value) -> usize {
        let slices = within_reach(rule, &self.0.slices);

        let devices = slices.iter().flat_map(|slice| {
            let driver = str_at(&slice.tree, "spec.driver");
            let pool = str_at(&slice.tree, "spec.pool.name");

            list_at(&slice.tree, "spec.devices")
                .iter()
                .map(move |device| [driver, pool, str_at(device, "name")])
        });

        devices
            .filter(|device| selects(rule, *device))
            .collect::<BTreeSet<_>>()
            .len()
    }
}

fn counted(count: usize, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}
