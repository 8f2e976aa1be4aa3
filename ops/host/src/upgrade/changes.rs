//! Upgrade from 0.5.0: names the objects that behave differently, because in that release a default depended on the cluster's past.

use std::collections::BTreeMap;

use api_objects::datasets::{self, VolumeSpace};
use api_objects::directories::{self, PROVISIONER, annotation};
use api_objects::settings::{RemovedSetting, unstored_earlier_defaults};
use api_objects::tree::str_at;
use api_objects::{provisioning, volume_backups};
use apiserver::signing::HOST_KEY;
use command::terminal::line;
use json_tree::Value;

use crate::finding::HostFinding;

const CHECK: &str = "changes";

/// The objects of a cluster below [`raft_store::Feature::UniformDefaults`] on which its settings have an effect.
#[derive(Default)]
pub struct EarlierCluster {
    /// The data of the ConfigMap with the settings.
    pub settings: Value,
    /// All Nodes.
    pub nodes: Vec<Value>,
    /// All PersistentVolumeClaims.
    pub claims: Vec<Value>,
    /// All PersistentVolumes.
    pub volumes: Vec<Value>,
    /// All StorageClasses.
    pub storage_classes: Vec<Value>,
    /// All Ingresses.
    pub ingresses: Vec<Value>,
    /// All IngressClasses.
    pub ingress_classes: Vec<Value>,
    /// `NAMESPACE/NAME` of each Ingress that will be served differently, with a sentence that says how.
    pub ingress_changes: Vec<(String, String)>,
}

impl EarlierCluster {
    /// One finding for each change. `has_schedule` tells whether the cluster has a schedule of backups.
    pub(super) fn changes(&self, has_schedule: bool) -> Vec<HostFinding> {
        let mut findings = Vec::new();
        findings.extend(self.of_tokens());
        findings.extend(self.of_memory());
        findings.extend(self.of_node_names());
        findings.extend(self.of_sizes());
        findings.extend(self.of_volume_backups().filter(|_| has_schedule));
        findings.extend(self.of_k3s_classes());

        for (name, sentence) in &self.ingress_changes {
            let message = line(&format!("Ingress {name}: {sentence}"));
            findings.push(HostFinding::warn(
                CHECK,
                message,
                "if that is not what it should do, change it first",
            ));
        }

        findings
    }

    fn of_tokens(&self) -> Option<HostFinding> {
        let stored: Vec<String> = unstored_earlier_defaults(&self.settings)
            .into_iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();

        let message = format!(
            "the tokens of pods stay as they are, because the upgrade sets {}",
            stored.join(" and ")
        );

        (!stored.is_empty()).then(|| HostFinding::ok(CHECK, message))
    }

    fn of_memory(&self) -> Option<HostFinding> {
        let message = "memory-limit becomes a quarter of the smallest server's memory, and stays 8Gi if the objects need more";

        self.lacks("memory-limit")
            .then(|| HostFinding::ok(CHECK, message))
    }

    fn of_node_names(&self) -> Option<HostFinding> {
        if self.behaves_as_now("bind-node-names") {
            return None;
        }

        let bound = self
            .nodes
            .iter()
            .filter(|node| annotation(node, HOST_KEY).is_some());

        listing(
            "another host can no longer take the names of these nodes while they are down",
            bound,
            "before you replace such a host, run: kubectl delete node NAME",
        )
    }

    fn of_sizes(&self) -> Vec<HostFinding> {
        if self.behaves_as_now("sized-volumes") {
            return Vec::new();
        }

        let classes = self
            .storage_classes
            .iter()
            .filter(|class| class["provisioner"] == PROVISIONER);

        let waiting = self.claims.iter().filter(|claim| {
            let class = class_of_unbound(claim);
            classes
                .clone()
                .any(|one| class == Some(str_at(one, "metadata.name")))
        });

        let mut taken = BTreeMap::<&str, u64>::new();

        for volume in self.volumes.iter().filter(|volume| directories::is_own(volume)) {
            let sum = taken.entry(directories::hostname(volume)).or_default();
            *sum = sum.saturating_add(datasets::bytes(volume));
        }

        let full = self.nodes.iter().filter(|node| {
            let taken = taken.get(provisioning::hostname(node)).copied().unwrap_or(0);
            VolumeSpace::of(node).is_some_and(|space| space.free(taken) == 0)
        });

        let fix = "request the size that the data needs; existing volumes do not change";

        let findings = [
            listing(
                "new volumes of these classes are limited to their size, and need that much free space",
                classes.clone(),
                fix,
            ),
            listing("these waiting claims get such volumes", waiting, fix),
            listing(
                "these nodes get no further volumes, because theirs have more size than the disk has room",
                full,
                "free space on their disks, or move volumes away: kontiki volume move CLAIM",
            ),
        ];

        findings.into_iter().flatten().collect()
    }

    fn of_volume_backups(&self) -> Option<HostFinding> {
        let (setting, default) = volume_backups::SETTING;

        if !self.lacks(setting) {
            return None;
        }

        let own: Vec<&str> = self
            .volumes
            .iter()
            .filter(|volume| directories::is_own(volume))
            .map(directories::claim_uid)
            .collect();

        let added = self.claims.iter().filter(|claim| {
            own.contains(&str_at(claim, "metadata.uid"))
                && volume_backups::interval_of(claim, volume_backups::NEVER).is_none()
                && volume_backups::interval_of(claim, default).is_some()
        });

        listing(
            "the schedule begins to back up these claims every hour, which pauses their pods for a moment",
            added,
            "make room in the destination, or exclude one: kubectl annotate pvc NAME kontiki.local/backup-interval=never",
        )
    }

    fn of_k3s_classes(&self) -> Vec<HostFinding> {
        if !self.lacks("k3s-classes") {
            return Vec::new();
        }

        let exists =
            |classes: &[Value], name: &str| classes.iter().any(|class| class["metadata"]["name"] == name);

        let claims = self.claims.iter().filter(|claim| {
            class_of_unbound(claim) == Some("local-path") && !exists(&self.storage_classes, "local-path")
        });

        let ingresses = self.ingresses.iter().filter(|ingress| {
            class_of_ingress(ingress) == Some("traefik") && !exists(&self.ingress_classes, "traefik")
        });

        let fix = "to prevent that, first run: kontiki config set k3s-classes=false";

        let findings = [
            listing(
                "Kontiki creates the class local-path, and volumes for these claims",
                claims,
                fix,
            ),
            listing(
                "Kontiki creates the class traefik, and serves these Ingresses",
                ingresses,
                fix,
            ),
        ];

        findings.into_iter().flatten().collect()
    }

    fn lacks(&self, setting: &str) -> bool {
        self.settings[setting].is_null()
    }

    /// Whether a removed setting has the value that always holds now.
    pub fn behaves_as_now(&self, setting: &str) -> bool {
        let removed = RemovedSetting::named(setting).expect("the setting was removed");

        self.settings[setting].as_str().map(str::trim) == Some(removed.value)
    }
}

/// A warning that names all objects, if there are any.
fn listing<'a>(what: &str, objects: impl Iterator<Item = &'a Value>, fix: &str) -> Option<HostFinding> {
    let names: Vec<String> = objects.map(name_of).collect();

    (!names.is_empty()).then(|| HostFinding::warn(CHECK, format!("{what}: {}", names.join(", ")), fix))
}

fn name_of(object: &Value) -> String {
    let name = str_at(object, "metadata.name");

    match str_at(object, "metadata.namespace") {
        "" => line(name),
        namespace => line(&format!("{namespace}/{name}")),
    }
}

fn class_of_unbound(claim: &Value) -> Option<&str> {
    if !str_at(claim, "spec.volumeName").is_empty() {
        return None;
    }

    annotation(claim, "volume.beta.kubernetes.io/storage-class")
        .or(claim["spec"]["storageClassName"].as_str())
}

fn class_of_ingress(ingress: &Value) -> Option<&str> {
    let named = ingress["spec"]["ingressClassName"].as_str();

    named.or(annotation(ingress, "kubernetes.io/ingress.class"))
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    fn cluster(settings: Value) -> EarlierCluster {
        let claim = |name: &str, class: &str, volume: &str| {
            let spec = json!({"storageClassName": class, "volumeName": volume, "resources": {"requests": {"storage": "2Gi"}}});
            json!({"metadata": {"namespace": "shop", "name": name, "uid": name}, "spec": spec})
        };

        let class = json!({"metadata": {"name": "local"}, "provisioner": PROVISIONER});
        let bound = claim("data", "local", "pvc-data");
        let space = r#"{"bytes": 1000, "hasImages": true}"#;

        EarlierCluster {
            settings,
            nodes: vec![
                json!({"metadata": {"name": "small", "annotations": {HOST_KEY: "k", datasets::SPACE: space}}}),
                json!({"metadata": {"name": "kubelet"}}),
            ],
            volumes: vec![provisioning::volume(&bound, &class, "small", None)],
            claims: vec![bound, claim("new", "local", ""), claim("chart", "local-path", "")],
            storage_classes: vec![class],
            ingresses: vec![
                json!({"metadata": {"namespace": "shop", "name": "web"}, "spec": {"ingressClassName": "traefik"}}),
            ],
            ..EarlierCluster::default()
        }
    }

    #[test]
    fn each_object_that_an_earlier_default_affects_is_named() {
        let changes = cluster(Value::Null).changes(true);

        let endings = [
            "sets ecdsa-tokens=false and extend-token-expiration=true",
            "stays 8Gi if the objects need more",
            "while they are down: small",
            "that much free space: local",
            "such volumes: shop/new",
            "the disk has room: small",
            "for a moment: shop/data",
            "for these claims: shop/chart",
            "serves these Ingresses: shop/web",
        ];

        assert_eq!(changes.len(), endings.len(), "{changes:?}");

        for (change, ending) in changes.iter().zip(endings) {
            assert!(change.message.ends_with(ending), "{change}");
        }
    }

    #[test]
    fn nothing_changes_for_a_cluster_that_has_stored_its_values() {
        let settings = json!({
            "bind-node-names": "true", "ecdsa-tokens": "true", "extend-token-expiration": "false", "k3s-classes": "false",
            "memory-limit": "1Gi", "sized-volumes": "true", "volume-backup-interval": "never",
        });

        let changes = cluster(settings).changes(true);
        assert!(changes.is_empty(), "{changes:?}");
    }
}
