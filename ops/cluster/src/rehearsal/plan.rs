//! Decides which objects of the original a copy leaves out or changes. The same pass lists what a cluster that is restored as it
//! was would act on, so that the two reports cannot disagree.

use std::collections::{BTreeMap, BTreeSet};

use api_objects::images::PushedImageRecord;
use api_objects::rehearsal::{confine, refusal};
use api_objects::tree::{at, entries_at, list_at, remove, set, str_at};
use json_tree::{Value, json};
use raft_store::Key;

use super::{CopyVolumeMode, OriginalCluster};

/// The settings that name other servers, with what the servers do if they are set.
pub(super) const OUTWARD_SETTINGS: [(&str, &str); 4] = [
    ("acme", "order certificates for Ingresses"),
    ("heartbeat-url", "send the heartbeat of the original"),
    (
        "ingress-external-names",
        "pass requests for Ingresses to outside names",
    ),
    ("notify-url", "send notifications"),
];

/// The resources whose objects describe the hosts of the original, or lead to credentials for their authors.
const OF_HOSTS: [&str; 7] = [
    "certificatesigningrequests.certificates.k8s.io",
    "csinodes.storage.k8s.io",
    "csistoragecapacities.storage.k8s.io",
    "leases.coordination.k8s.io",
    "nodes",
    "podcertificaterequests.certificates.k8s.io",
    "resourceslices.resource.k8s.io",
];

/// How the names of the servers' own ConfigMaps and Secrets in kube-system continue after `kontiki-`. One that ends with a
/// hyphen is a prefix.
const OF_SERVERS: [&str; 14] = [
    "acme-",
    "backup",
    "cluster",
    "encryption",
    "encryption-removal",
    "invitation-",
    "notified",
    "pushed-image-",
    "server-token",
    "servers",
    "shared-image-",
    "signing-keys",
    "volume-backups",
    "volume-operation-",
];

/// The ports that the built-in load balancer gives no Service on the addresses of nodes, besides the node ports.
const OF_NODES: [u64; 8] = [22, 6443, 6444, 8472, 10_053, 10_250, 10_256, 51_820];

/// Examines one object, and may change it.
type CopyRule<'a> = fn(&mut CopyPlan<'a>, &Key, &mut Value) -> CopyDecision;

/// What becomes of an object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CopyDecision {
    /// The copy has it as the rule leaves it.
    Kept,
    LeftOut,
}

pub(super) struct CopyPlan<'a> {
    pub(super) original: OriginalCluster<'a>,
    pub(super) data: &'a CopyVolumeMode,
    /// The new content of objects; `None` leaves one out.
    pub(super) edits: BTreeMap<Key, Option<Value>>,
    /// What differs in the copy.
    pub(super) changes: Vec<String>,
    /// What a cluster without these changes acts on.
    pub(super) effects: Vec<String>,
    /// The number of volumes that stay bound.
    pub(super) volumes: usize,
    /// The sentences about owners, which each of their pods would repeat.
    pub(super) said: BTreeSet<String>,
    /// The first load balancer that needs each port of the nodes, such as `443/TCP`.
    ports: BTreeMap<String, Key>,
}

impl<'a> CopyPlan<'a> {
    pub(super) fn new(original: OriginalCluster<'a>, data: &'a CopyVolumeMode) -> Self {
        let edits = BTreeMap::new();
        let said = BTreeSet::new();
        let ports = BTreeMap::new();

        let mut plan = Self {
            original,
            data,
            edits,
            changes: vec![],
            effects: vec![],
            volumes: 0,
            said,
            ports,
        };

        let mut unreadable = BTreeMap::<&str, usize>::new();

        for entry in original.view.entries() {
            let key = &entry.object.key;

            if OF_HOSTS.contains(&&*key.resource) || api_objects::credentials::is_record(&key.resource) {
                plan.edits.insert(key.clone(), None);
            } else if entry.object.sealing.is_some() && original.keyring.is_none() {
                *unreadable.entry(&key.resource).or_default() += 1;
                plan.edits.insert(key.clone(), None);
            } else if let Some(rule) = Self::rule(&key.resource) {
                // No rule can vouch for an object that cannot be decoded.
                let Some(before) = original.decode(entry) else {
                    plan.change(key, "is left out: it cannot be decoded");
                    plan.edits.insert(key.clone(), None);
                    continue;
                };

                let mut object = before.clone();

                match rule(&mut plan, key, &mut object) {
                    CopyDecision::LeftOut => drop(plan.edits.insert(key.clone(), None)),
                    CopyDecision::Kept if object != before => {
                        drop(plan.edits.insert(key.clone(), Some(object)))
                    }
                    CopyDecision::Kept => {}
                }
            }
        }

        for (resource, count) in unreadable {
            let helm = if resource == "secrets" {
                ", with the releases of Helm"
            } else {
                ""
            };

            plan.changes.push(format!(
                "{resource}/* are left out ({count}){helm}: they need --keys"
            ));
        }

        plan
    }

    fn rule(resource: &str) -> Option<CopyRule<'a>> {
        let rule: CopyRule<'a> = match resource {
            "apiservices.apiregistration.k8s.io" => Self::api_service,
            "clustertrustbundles.certificates.k8s.io" => Self::trust_bundle,
            "configmaps" => Self::config_map,
            "cronjobs.batch" => Self::cron_job,
            "customresourcedefinitions.apiextensions.k8s.io" => Self::definition,
            "endpoints" | "endpointslices.discovery.k8s.io" => Self::endpoints,
            "ingresses.networking.k8s.io" => Self::ingress,
            "jobs.batch" => Self::job,
            "mutatingwebhookconfigurations.admissionregistration.k8s.io"
            | "validatingwebhookconfigurations.admissionregistration.k8s.io" => Self::webhooks,
            "persistentvolumeclaims" => Self::claim,
            "persistentvolumes" => Self::volume,
            "pods" => Self::pod,
            "resourceclaims.resource.k8s.io" => Self::device_claim,
            "secrets" => Self::secret,
            "services" => Self::service,
            "storageclasses.storage.k8s.io" => Self::class,
            "volumeattachments.storage.k8s.io"
            | "volumegroupsnapshotcontents.groupsnapshot.storage.k8s.io"
            | "volumegroupsnapshots.groupsnapshot.storage.k8s.io"
            | "volumesnapshotcontents.snapshot.storage.k8s.io"
            | "volumesnapshots.snapshot.storage.k8s.io" => Self::of_driver,
            _ => return None,
        };

        Some(rule)
    }

    pub(super) fn change(&mut self, key: &Key, predicate: &str) {
        self.changes.push(sentence(key, predicate));
    }

    pub(super) fn effect(&mut self, key: &Key, predicate: &str) {
        self.effects.push(sentence(key, predicate));
    }

    /// Applies the rules that the admission of the copy also has. `effect` says what the object does without them.
    pub(super) fn confine(&mut self, key: &Key, object: &mut Value, effect: &str) {
        let changes = confine(&key.resource, object);

        if !changes.is_empty() {
            self.change(key, &changes.join(", and "));
            self.effect(key, effect);
        }
    }

    fn config_map(&mut self, key: &Key, object: &mut Value) -> CopyDecision {
        if let Some(why) = refusal(&key.resource, object) {
            self.change(key, &format!("is left out: it {why}"));

            let effect = match object["data"]["directory"].as_str() {
                Some(directory) => format!(
                    "{why}: the servers write the backups of objects and volumes to {directory}, and remove old ones there"
                ),
                None => format!("{why}: the nodes announce them"),
            };

            self.effect(key, &effect);
            return CopyDecision::LeftOut;
        }

        // Without its record, the pods of a copy would ask a public registry for the name of a pushed image.
        let has_nodes = !matches!(self.data, CopyVolumeMode::Simulated);

        let record = PushedImageRecord::of(object)
            .filter(|record| &*key.namespace == "kube-system" && record.orphaned.is_none());

        if let Some(mut record) = record.filter(|_| has_nodes) {
            (record.image.nodes, record.replaced, record.backup) = Default::default();
            object["data"] = record.config_map(&key.name)["data"].take();
            return CopyDecision::Kept;
        }

        match (&*key.namespace, &*key.name) {
            ("kube-system", apiserver::SETTINGS_NAME) => {
                for (name, effect) in OUTWARD_SETTINGS {
                    if !matches!(str_at(&object["data"], name).trim(), "" | "false") {
                        self.change(key, &format!("lacks the setting {name}"));
                        self.effect(key, &format!("has the setting {name}: the servers {effect}"));
                    }
                }

                CopyDecision::Kept
            }
            (_, "kube-root-ca.crt")
            | ("kube-public", "cluster-info")
            | ("kube-system", "extension-apiserver-authentication") => CopyDecision::LeftOut,
            ("kube-system", name) if name.starts_with("kontiki-") => self.reserved(key),
            // A server that lacks the file of such a record would delete its objects.
            ("kube-system", _) if !object["metadata"]["labels"]["kontiki.local/manifest"].is_null() => {
                CopyDecision::LeftOut
            }
            _ => CopyDecision::Kept,
        }
    }

    fn secret(&mut self, key: &Key, secret: &mut Value) -> CopyDecision {
        if secret["type"] == "kubernetes.io/service-account-token" {
            // The controller fills it again.
            if let Some(data) = secret.get_mut("data").and_then(Value::as_object_mut) {
                data.retain(|name, _| name != "token" && name != "ca.crt");
            }

            remove(secret, "immutable");
            self.change(key, "gets a new token");
            return CopyDecision::Kept;
        }

        if &*key.namespace == "kube-system" && key.name.starts_with("kontiki-") {
            return self.reserved(key);
        }

        let is_of_servers = key.name.ends_with(".node-password.k3s")
            || &*key.name == "front-proxy-ca"
            || secret["type"] == "bootstrap.kubernetes.io/token";

        if &*key.namespace == "kube-system" && is_of_servers {
            CopyDecision::LeftOut
        } else {
            CopyDecision::Kept
        }
    }

    /// Leaves out an object that has a name like those of the servers' records, and reports it unless it is one.
    fn reserved(&mut self, key: &Key) -> CopyDecision {
        let rest = key.name.strip_prefix("kontiki-").unwrap_or_default();

        if !OF_SERVERS
            .iter()
            .any(|own| rest == *own || (own.ends_with('-') && rest.starts_with(*own)))
        {
            self.change(
                key,
                "is left out: names that begin with kontiki- belong to the servers there",
            );
        }

        CopyDecision::LeftOut
    }

    fn trust_bundle(&mut self, _: &Key, bundle: &mut Value) -> CopyDecision {
        if str_at(bundle, "spec.signerName").starts_with("kubernetes.io/") {
            CopyDecision::LeftOut
        } else {
            CopyDecision::Kept
        }
    }

    fn service(&mut self, key: &Key, service: &mut Value) -> CopyDecision {
        let is_balancer = str_at(service, "spec.type") == "LoadBalancer";

        let effect = match is_balancer {
            true => "has a load balancer, whose addresses the cluster keeps using",
            false => "has externalIPs, for which the nodes accept traffic",
        };

        if !is_balancer {
            self.confine(key, service, effect);
            return CopyDecision::Kept;
        }

        let mut changes = confine(&key.resource, service);

        if !changes.is_empty() {
            self.effect(key, effect);
        }

        if let Some(lack) = self.lack_of_address(key, service) {
            changes.retain(|change| change != api_objects::rehearsal::GETS_OWN_BALANCER);
            changes.push(lack);
        }

        if !changes.is_empty() {
            self.change(key, &changes.join(", and "));
        }

        // A cloud controller deletes the load balancer of a Service that has its finalizer and another class.
        remove(service, "metadata.finalizers");
        set(service, "status", json!({"loadBalancer": {}}));

        if at(service, "metadata.deletionTimestamp").is_some() {
            CopyDecision::LeftOut
        } else {
            CopyDecision::Kept
        }
    }

    /// Says why a load balancer may stay without an address. A copy has no pool, so all of them share the ports of its nodes.
    fn lack_of_address(&mut self, key: &Key, service: &Value) -> Option<String> {
        if matches!(self.data, CopyVolumeMode::Simulated) {
            return Some("gets no address: kontiki dev runs no load balancer".to_owned());
        }

        let mut wanted = Vec::new();

        for entry in list_at(service, "spec.ports") {
            let number = entry["port"].as_u64().unwrap_or_default();

            if OF_NODES.contains(&number) || (30_000..=32_767).contains(&number) {
                return Some(format!(
                    "gets no address: the nodes need port {number} themselves"
                ));
            }

            let port = format!("{number}/{}", str_at(entry, "protocol"));

            if let Some(Key { namespace, name, .. }) = self.ports.get(&port) {
                return Some(format!(
                    "shares port {port} of the nodes with {namespace}/{name}: only one of them gets an address"
                ));
            }

            wanted.push((port, key.clone()));
        }

        self.ports.extend(wanted);
        None
    }

    fn ingress(&mut self, _: &Key, ingress: &mut Value) -> CopyDecision {
        set(ingress, "status", json!({"loadBalancer": {}}));
        CopyDecision::Kept
    }

    /// All addresses are those of the original. The controllers write the objects of Services with selectors again.
    /// Other Endpoints stay, because programs such as Patroni keep their state in the annotations.
    fn endpoints(&mut self, key: &Key, object: &mut Value) -> CopyDecision {
        let labels = &object["metadata"]["labels"];

        let manager = labels["endpointslice.kubernetes.io/managed-by"]
            .as_str()
            .unwrap_or_default();

        // The leader writes the endpoint of the built-in DNS again.
        let is_own_dns = (&*key.namespace, &*key.name) == ("kube-system", "kube-dns")
            && labels["service.kubernetes.io/service-proxy-name"] == "kontiki-dns";

        if manager == "endpointslicemirroring-controller.k8s.io"
            || is_own_dns
            || (&*key.namespace, &*key.name) == ("default", "kubernetes")
        {
            return CopyDecision::LeftOut;
        }

        let is_written_again = manager == "endpointslice-controller.k8s.io"
            || labels["endpoints.kubernetes.io/managed-by"] == "endpoint-controller";

        let had_addresses = !list_at(object, "subsets").is_empty();
        let is_outside = !confine(&key.resource, object).is_empty();

        if is_outside {
            self.effect(key, "leads connections to addresses outside the cluster");
        }

        let why = if is_outside {
            "lead outside the cluster"
        } else {
            "are those of the original"
        };

        if &*key.resource == "endpoints" && !is_written_again {
            if had_addresses {
                self.change(key, &format!("loses its addresses: they {why}"));
            }

            remove(object, "subsets");
            return CopyDecision::Kept;
        }

        if is_outside || !is_written_again {
            self.change(key, &format!("is left out: its addresses {why}"));
        }

        CopyDecision::LeftOut
    }

    fn webhooks(&mut self, key: &Key, configuration: &mut Value) -> CopyDecision {
        for webhook in list_at(configuration, "webhooks") {
            let name = str_at(webhook, "name");
            let client = &webhook["clientConfig"];

            if self.is_outside(client) {
                self.effect(
                    key,
                    &format!("has the webhook {name}, which is called outside the cluster"),
                );
            }

            if self.is_unreachable(client) {
                self.change(key, &format!("has the webhook {name}, which is not called"));
            }
        }

        CopyDecision::Kept
    }

    fn definition(&mut self, key: &Key, definition: &mut Value) -> CopyDecision {
        let Some(client) = at(definition, "spec.conversion.webhook.clientConfig") else {
            return CopyDecision::Kept;
        };

        if self.is_outside(client) {
            self.effect(
                key,
                "has a conversion webhook, which is called outside the cluster",
            );
        }

        if self.is_unreachable(client) {
            let text = "has a conversion webhook, which is not called: its objects can be read only in their stored version";
            self.change(key, text);
        }

        CopyDecision::Kept
    }

    /// An APIService that never becomes available would fail discovery, and block the deletion of namespaces.
    fn api_service(&mut self, key: &Key, object: &mut Value) -> CopyDecision {
        if at(object, "spec.service").is_none() {
            return CopyDecision::Kept;
        }

        if self.is_outside(&object["spec"]) {
            self.effect(key, "passes requests to a server outside the cluster");
        }

        if !self.is_unreachable(&object["spec"]) {
            return CopyDecision::Kept;
        }

        self.change(key, "is left out: its server does not run in the copy");
        CopyDecision::LeftOut
    }

    /// Whether the server of a `clientConfig` is other than pods of the cluster.
    fn is_outside(&self, client: &Value) -> bool {
        let Some(named) = at(client, "service") else {
            return true;
        };

        self.original
            .object("services", str_at(named, "namespace"), str_at(named, "name"))
            .is_some_and(|one| {
                str_at(&one, "spec.type") == "ExternalName" || entries_at(&one, "spec.selector").is_empty()
            })
    }

    fn is_unreachable(&self, client: &Value) -> bool {
        matches!(self.data, CopyVolumeMode::Simulated) || self.is_outside(client)
    }
}

pub(super) fn sentence(
    Key {
        resource,
        namespace,
        name,
    }: &Key,
    predicate: &str,
) -> String {
    match &**namespace {
        "" => format!("{resource}/{name} {predicate}"),
        _ => format!("{resource}/{name} in {namespace} {predicate}"),
    }
}
