//! Finds the objects that the pods of a workload use, and that may have changed since a revision.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use api_objects::images::{self, PushedImageRecord};
use api_objects::selector::{LabelSelector, includes};
use json_tree::Value;
use netproxy::views::{items, text};
use raft_store::{Key, Revision, View};

use super::super::past::BudgetedHistory;
use super::super::symptoms::{Symptom, SymptomKind};
use super::fit::ObjectRole;

pub(super) const CONFIG_MAPS: &str = "configmaps";
pub(super) const SECRETS: &str = "secrets";
pub(super) const CLAIMS: &str = "persistentvolumeclaims";
const SERVICES: &str = "services";
const NETWORK_POLICIES: &str = "networkpolicies.networking.k8s.io";
const POLICY_BINDINGS: &str = "validatingadmissionpolicybindings.admissionregistration.k8s.io";
const SYSTEM: &str = "kube-system";

/// The objects of one resource in a namespace whose revisions are compared.
const LISTED_MAX: usize = 1000;
/// The called Services whose pods are compared with each policy.
const CALLED_MAX: usize = 20;

pub(super) type UsedObjects = BTreeMap<Key, ObjectRole>;
type Labels = BTreeMap<String, String>;

/// The template of a workload, and the time in which changes count.
pub(super) struct UseSearch<'a> {
    pub(super) namespace: &'a str,
    pub(super) template: &'a Value,
    pub(super) symptom: &'a Symptom,
    /// Changes up to this revision do not count.
    pub(super) horizon: Revision,
    /// A revision at which the pods had all that they need. It shows what has been deleted since.
    pub(super) working: Revision,
}

impl UseSearch<'_> {
    /// The objects that the template names. A pod of a StatefulSet has further `claims`.
    pub(super) fn named(&self, claims: &[String]) -> UsedObjects {
        let spec = &self.template["spec"];
        let mut used = UsedObjects::new();
        let mut open = vec![spec];

        while let Some(value) = open.pop() {
            open.extend(items(value));

            for (field, inner) in value.as_object().into_iter().flatten() {
                match field.as_str() {
                    "configMap" | "configMapRef" | "configMapKeyRef" => {
                        self.add_settings(&mut used, CONFIG_MAPS, inner)
                    }
                    "secret" | "secretRef" | "secretKeyRef" => self.add_settings(&mut used, SECRETS, inner),
                    _ => open.push(inner),
                }
            }
        }

        let mounted = items(&spec["volumes"])
            .iter()
            .filter_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str());

        for name in mounted.chain(claims.iter().map(String::as_str)) {
            used.insert(self.key(CLAIMS, name), ObjectRole::Claim);
        }

        for secret in items(&spec["imagePullSecrets"]) {
            used.insert(self.key(SECRETS, text(&secret["name"])), ObjectRole::Credential);
        }

        let account = spec["serviceAccountName"].as_str().unwrap_or("default");
        used.insert(self.key("serviceaccounts", account), ObjectRole::Credential);
        used
    }

    /// The quotas and policies that can refuse its pods.
    pub(super) fn of_admission(&self, now: &View) -> UsedObjects {
        let mut keys = Vec::new();

        if self.symptom.kind == SymptomKind::Refused {
            let limits = ["resourcequotas", "limitranges"]
                .into_iter()
                .flat_map(|resource| now.list(resource, Some(self.namespace), None).take(LISTED_MAX));

            let bindings = self
                .symptom
                .quoted_names()
                .filter_map(|name| now.find(POLICY_BINDINGS, "", name));

            keys.extend(limits.chain(bindings).map(|entry| entry.object.key.clone()));
            keys.push(Key::new("namespaces", "", self.namespace));
        }

        keys.into_iter().map(|key| (key, ObjectRole::Admission)).collect()
    }

    /// The changed Services that select its pods or that it calls, and the changed NetworkPolicies of these pods.
    pub(super) fn of_network(
        &self,
        history: &mut BudgetedHistory,
        named: &UsedObjects,
    ) -> io::Result<UsedObjects> {
        let mut used = UsedObjects::new();

        if !self.symptom.is_of_program() {
            return Ok(used);
        }

        let services = self.changed(history, SERVICES)?;
        let policies = self.changed(history, NETWORK_POLICIES)?;

        if services.is_empty() && policies.is_empty() {
            return Ok(used);
        }

        let own = labels(&self.template["metadata"]["labels"]);
        let words = self.words(history, named)?;

        for (key, service) in services {
            let selector = labels(&service["spec"]["selector"]);

            if !selector.is_empty() && includes(&own, &selector) {
                used.insert(key, ObjectRole::Inbound);
            } else if words.contains(&*key.name) {
                used.insert(key, ObjectRole::CalledService);
            }
        }

        let mut called = Vec::new();

        for entry in history
            .now()
            .list(SERVICES, Some(self.namespace), None)
            .take(LISTED_MAX)
        {
            if !policies.is_empty() && words.contains(&*entry.object.key.name) {
                called.push(labels(&history.decode(entry)?["spec"]["selector"]));
            }
        }

        called.retain(|selector| !includes(&own, selector));
        called.truncate(CALLED_MAX);

        for (key, policy) in policies {
            used.extend(role_of_policy(&policy["spec"], &own, &called).map(|role| (key, role)));
        }

        Ok(used)
    }

    /// The records of its pushed images that have changed.
    pub(super) fn of_images(&self, history: &mut BudgetedHistory) -> io::Result<UsedObjects> {
        let names = images::named_in(self.template);
        let mut views = vec![history.now().clone()];
        let mut used = UsedObjects::new();

        if self.symptom.kind == SymptomKind::ImagePull {
            views.push(history.view_at(CONFIG_MAPS, SYSTEM, self.working)?);
        }

        for prefix in [self.namespace, ""].map(images::prefix) {
            for view in &views {
                let records = view
                    .list(CONFIG_MAPS, Some(SYSTEM), Some((SYSTEM, &prefix)))
                    .take_while(|entry| entry.object.key.name.starts_with(&prefix))
                    .take(LISTED_MAX)
                    .filter(|entry| self.has_changed(history.now(), &entry.object.key));

                for entry in records {
                    let record = PushedImageRecord::of(&history.decode(entry)?);

                    if record.is_some_and(|record| record.is_among(&names)) {
                        used.insert(entry.object.key.clone(), ObjectRole::Image);
                    }
                }
            }
        }

        Ok(used)
    }

    /// Whether an object is absent, or was written after the horizon.
    pub(super) fn has_changed(&self, now: &View, key: &Key) -> bool {
        now.entry(key).is_none_or(|entry| entry.revision > self.horizon)
    }

    /// The changed objects of a resource, each in its present version or else in an earlier one.
    fn changed(&self, history: &mut BudgetedHistory, resource: &str) -> io::Result<BTreeMap<Key, Value>> {
        let then = history.view_at(resource, self.namespace, self.working)?;
        let mut changed = BTreeMap::new();

        for view in [history.now(), &then] {
            for entry in view.list(resource, Some(self.namespace), None).take(LISTED_MAX) {
                let key = &entry.object.key;

                if self.has_changed(history.now(), key) && !changed.contains_key(key) {
                    changed.insert(key.clone(), history.decode(entry)?);
                }
            }
        }

        Ok(changed)
    }

    /// The possible host names in the commands, the variables and the ConfigMaps of the pods. Secrets are not searched, because
    /// the result would tell something about their values.
    fn words(&self, history: &BudgetedHistory, named: &UsedObjects) -> io::Result<BTreeSet<String>> {
        let spec = &self.template["spec"];
        let mut texts = Vec::new();

        for container in items(&spec["initContainers"])
            .iter()
            .chain(items(&spec["containers"]))
        {
            let probe = &container["readinessProbe"]["exec"]["command"];
            let commands = [&container["command"], &container["args"], probe];

            texts.extend(commands.into_iter().flat_map(items).cloned());
            texts.extend(
                items(&container["env"])
                    .iter()
                    .map(|variable| variable["value"].clone()),
            );
        }

        for key in named.keys().filter(|key| &*key.resource == CONFIG_MAPS) {
            let map = history.present(key)?;
            texts.extend(
                map["data"]
                    .as_object()
                    .into_iter()
                    .flat_map(|data| data.values().cloned()),
            );
        }

        let is_separator = |character: char| !character.is_ascii_alphanumeric() && character != '-';
        let words = texts.iter().flat_map(|value| text(value).split(is_separator));

        Ok(words.map(str::to_owned).collect())
    }

    fn add_settings(&self, used: &mut UsedObjects, resource: &str, reference: &Value) {
        let Some(name) = reference["name"].as_str().or(reference["secretName"].as_str()) else {
            return;
        };

        let keys: BTreeSet<String> = std::iter::once(reference)
            .chain(items(&reference["items"]))
            .filter_map(|item| item["key"].as_str().map(str::to_owned))
            .collect();

        let role = used
            .entry(self.key(resource, name))
            .or_insert(ObjectRole::Settings(Some(BTreeSet::new())));

        match role {
            ObjectRole::Settings(Some(known)) if !keys.is_empty() => known.extend(keys),
            _ => *role = ObjectRole::Settings(None),
        }
    }

    fn key(&self, resource: &str, name: &str) -> Key {
        Key::new(resource, self.namespace, name)
    }
}

/// `called` has the selectors of the Services that the pods call.
fn role_of_policy(spec: &Value, own: &Labels, called: &[Labels]) -> Option<ObjectRole> {
    let selector: LabelSelector = json_tree::from_value(spec["podSelector"].clone()).ok()?;
    let has_type = |name: &str| items(&spec["policyTypes"]).iter().any(|kind| kind == name);

    let limits_calls = (has_type("Egress") && selector.matches(own))
        || (has_type("Ingress") && called.iter().any(|labels| selector.matches(labels)));

    if limits_calls {
        Some(ObjectRole::Outbound)
    } else {
        selector.matches(own).then_some(ObjectRole::Inbound)
    }
}

fn labels(map: &Value) -> Labels {
    json_tree::from_value(map.clone()).unwrap_or_default()
}
