//! Announces the pods that their controllers do not bring to the restored state. The rules delete no running pod: the user knows
//! when a member of a database may restart.

use std::collections::{BTreeMap, BTreeSet};

use api_objects::tree::{bool_at, int_at, list_at, same_at, str_at};
use json_tree::Value;
use mvcc::Key;
use values::command_line;

use crate::dependencies::containers;
use crate::permissions::listed;
use crate::state::{
    CONFIG_MAPS, DAEMON_SETS, DEPLOYMENTS, PODS, REPLICA_SETS, REVISIONS, SECRETS, STATEFUL_SETS,
    StateAtRevision, arguments, controller, is_ending, shown,
};
use crate::{ObjectDecision, RestorationPlanner, RestorationRequest, RestoreMode, claims, runs};

const TEMPLATE: &str = "spec.template";

impl RestorationPlanner<'_> {
    pub(crate) fn announce_rollout(&mut self, key: &Key) {
        let is_workload = [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS].contains(&&*key.resource);

        let Some(object) = is_workload.then(|| self.after(key)).flatten() else {
            return;
        };

        if &*key.resource == DEPLOYMENTS {
            if bool_at(&object, "spec.paused") == Some(true) && self.changes_template(key, &object) {
                let step = command_line!("kubectl rollout resume {}", arguments(key));

                self.warn(
                    key,
                    format!("is paused, so it may not start pods with its template; run: {step}"),
                );
            }

            return;
        }

        let mut has_hidden = false;

        for (pod_key, pod) in self.pods_of(key) {
            let Some(why) = self.why_it_stays(key, &object, &pod_key, &pod) else {
                continue;
            };

            if (self.request.may_list)(PODS, &key.namespace) {
                let step = command_line!("kubectl delete pod -n {} {}", *key.namespace, *pod_key.name);

                self.warn(
                    &pod_key,
                    format!(
                        "has another template than {}, {why}; replace it with: {step}",
                        shown(key)
                    ),
                );
            } else {
                has_hidden = true;
            }
        }

        if has_hidden {
            self.warn(
                key,
                "does not replace all its pods by itself; delete those that keep another template",
            );
        }
    }

    fn changes_template(&self, key: &Key, restored: &Value) -> bool {
        let is_same = |present: Value| !self.goes(key) && same_at(&present, restored, TEMPLATE);
        self.is_written(key) && !self.request.now.get(key).is_some_and(is_same)
    }

    /// The pods that a set has once the plan is written. It adopts those that have lost their owner.
    fn pods_of(&self, set: &Key) -> Vec<(Key, Value)> {
        let RestorationRequest { now, .. } = self.request;

        let is_member = |name: &str| {
            let ordinal = name
                .strip_prefix(&*set.name)
                .and_then(|rest| rest.strip_prefix('-'));

            &*set.resource == STATEFUL_SETS && ordinal.is_some_and(|ordinal| ordinal.parse::<u32>().is_ok())
        };

        let own = now.objects(PODS, Some(&set.namespace)).filter(|pod| {
            pod.owners.iter().any(|uid| Some(&**uid) == now.uid(set))
                || (pod.owners.is_empty() && is_member(&pod.key.name))
        });

        let pods = own.filter_map(|pod| Some((pod.key.clone(), self.after(&pod.key)?)));

        pods.filter(|(_, pod)| !is_ending(pod) && !runs::has_finished(pod))
            .collect()
    }

    /// Why the controller does not replace a pod that has another template, if that is so.
    fn why_it_stays(&self, key: &Key, set: &Value, pod_key: &Key, pod: &Value) -> Option<&'static str> {
        let hash = pod["metadata"]["labels"]["controller-revision-hash"]
            .as_str()
            .unwrap_or_default();

        let is_stateful = &*key.resource == STATEFUL_SETS;

        let name = if is_stateful {
            hash.to_owned()
        } else {
            format!("{}-{hash}", key.name)
        };

        let revision = Key::new(REVISIONS, key.namespace.clone(), name);

        let is_outdated = match self.request.now.get(&revision).or_else(|| self.after(&revision)) {
            Some(revision) => ["metadata.labels", "metadata.annotations", "spec"]
                .iter()
                .any(|path| {
                    !same_at(
                        &revision["data"]["spec"]["template"],
                        &set["spec"]["template"],
                        path,
                    )
                }),
            None => self.changes_template(key, set),
        };

        let is_ready = list_at(pod, "status.conditions")
            .iter()
            .any(|it| it["type"] == "Ready" && it["status"] == "True");

        let ordinal = pod_key
            .name
            .rsplit('-')
            .next()
            .and_then(|ordinal| ordinal.parse::<u64>().ok());

        let partition = int_at(set, "spec.updateStrategy.rollingUpdate.partition")
            .unwrap_or(0)
            .unsigned_abs();

        let ordinals = claims::ordinals(set);

        if !is_outdated {
            None
        } else if is_stateful && !is_ready && ordinal.is_some_and(|ordinal| ordinals.contains(&ordinal)) {
            Some("whose controller waits for a pod that is not ready")
        } else if self.existed_then(pod_key) {
            None
        } else if str_at(set, "spec.updateStrategy.type") == "OnDelete" {
            Some("whose strategy is OnDelete")
        } else {
            let is_held = is_stateful && ordinal.is_some_and(|ordinal| ordinal < ordinals.start + partition);
            is_held.then_some("whose partition excludes it")
        }
    }

    /// Whether a pod is known to be the one of the earlier state, with the containers that it had.
    fn existed_then(&self, pod: &Key) -> bool {
        let RestorationRequest { now, then, mode, .. } = self.request;

        let starts = |pod: Value| {
            let statuses = list_at(&pod, "status.containerStatuses").iter();

            statuses
                .map(|status| (status["restartCount"].clone(), status["containerID"].clone()))
                .collect::<Vec<_>>()
        };

        mode == RestoreMode::Restore
            && now.uid(pod) == then.uid(pod)
            && now.get(pod).map(starts) == then.get(pod).map(starts)
    }

    /// A container reads its environment and a `subPath` once, and a node does not watch an immutable object.
    pub(crate) fn announce_readers(&mut self, key: &Key) {
        let RestorationRequest { now, may_list, .. } = self.request;
        let is_read = [CONFIG_MAPS, SECRETS].contains(&&*key.resource) && self.is_written(key);
        let versions = is_read.then(|| now.get(key).and_then(|present| Some((present, self.after(key)?))));

        let Some((present, restored)) = versions.flatten() else {
            return;
        };

        if ["data", "binaryData"]
            .iter()
            .all(|path| same_at(&present, &restored, path))
        {
            return;
        }

        let mut readers = Vec::new();

        let index = self
            .readers
            .get_or_insert_with(|| readers_by_name(now, &key.namespace));

        let users = index.get(&*key.name).cloned().unwrap_or_default();

        for user in &users {
            let Some(pod) = self.after(user) else { continue };

            if !is_ending(&pod)
                && !runs::has_finished(&pod)
                && reads_once(&pod["spec"], key, &present, &restored)
                && !self.existed_then(user)
                && !self.is_rolled(user, &pod)
            {
                readers.push(shown(user));
            }
        }

        let Some(names) = listed(readers.into_iter()) else {
            return;
        };

        let names = if may_list(PODS, &key.namespace) {
            names
        } else {
            "pods".to_owned()
        };

        self.warn(
            key,
            format!("is used by {names}, which keep the values of their start; restart them, for example with kubectl rollout restart"),
        );
    }

    /// Whether the workload of a pod replaces it anyway.
    fn is_rolled(&mut self, key: &Key, pod: &Value) -> bool {
        let mut owner = controller(pod).and_then(|reference| self.owner_key(reference, &key.namespace));

        if let Some(set) = owner.as_ref().filter(|owner| &*owner.resource == REPLICA_SETS) {
            let set = self.request.now.get(set).unwrap_or_default();
            owner = controller(&set).and_then(|reference| self.owner_key(reference, &key.namespace));
        }

        let owner =
            owner.filter(|owner| [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS].contains(&&*owner.resource));

        owner.is_some_and(|owner| match self.plan.decisions.get(&owner) {
            Some(ObjectDecision::Write(_)) => self
                .after(&owner)
                .is_some_and(|it| self.changes_template(&owner, &it)),
            _ => false,
        })
    }
}

fn readers_by_name(now: StateAtRevision<'_>, namespace: &str) -> BTreeMap<String, BTreeSet<Key>> {
    let mut index = BTreeMap::<String, BTreeSet<Key>>::new();

    for (key, pod) in now.list(PODS, Some(namespace)) {
        let mut sources: Vec<&Value> = Vec::new();

        for volume in list_at(&pod, "spec.volumes") {
            sources.push(volume);
            sources.extend(list_at(volume, "projected.sources"));
        }

        for container in containers(&pod["spec"]) {
            sources.extend(list_at(container, "envFrom"));

            sources.extend(
                list_at(container, "env")
                    .iter()
                    .map(|variable| &variable["valueFrom"]),
            );
        }

        for reference in sources
            .into_iter()
            .filter_map(Value::as_object)
            .flat_map(|source| source.values())
        {
            if let Some(name) = reference["name"].as_str().or(reference["secretName"].as_str()) {
                index.entry(name.to_owned()).or_default().insert(key.clone());
            }
        }
    }

    index
}

/// Whether a pod has read a value of a ConfigMap or Secret that changes, and does not read it again.
fn reads_once(spec: &Value, key: &Key, present: &Value, restored: &Value) -> bool {
    let [whole, single, source] = match &*key.resource {
        SECRETS => ["secretRef", "secretKeyRef", "secret"],
        _ => ["configMapRef", "configMapKeyRef", "configMap"],
    };

    let is_it = |reference: &Value| {
        ["name", "secretName"]
            .iter()
            .any(|field| str_at(reference, field) == &*key.name)
    };

    let is_changed = |reference: &Value| {
        let entry = str_at(reference, "key");
        is_it(reference) && present["data"][entry] != restored["data"][entry]
    };

    let is_stale = |mount: &Value| {
        let mut volumes = list_at(spec, "volumes")
            .iter()
            .filter(|volume| volume["name"] == mount["name"]);

        (present["immutable"] == true || mount["subPath"].is_string() || mount["subPathExpr"].is_string())
            && volumes.any(|it| {
                list_at(it, "projected.sources")
                    .iter()
                    .chain([it])
                    .any(|it| is_it(&it[source]))
            })
    };

    containers(spec).any(|container| {
        list_at(container, "envFrom")
            .iter()
            .any(|from| is_it(&from[whole]))
            || list_at(container, "env")
                .iter()
                .any(|variable| is_changed(&variable["valueFrom"][single]))
            || list_at(container, "volumeMounts").iter().any(is_stale)
    })
}
