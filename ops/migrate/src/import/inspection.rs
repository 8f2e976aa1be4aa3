//! Finds what is imported unchanged, but does not work as before: add-ons, volume types, classes, annotations, and
//! what the programs of the source did by themselves.

use api_objects::tree::{at, entries_at, list_at, str_at};
use json_tree::Value;
use kontiki_cluster::config::cluster::ClusterSettings;
use raft_store::Key;

use super::entries::{self, FindingTemplate};
use super::findings::ImportFindings;
use super::pki::SourcePki;
use super::survey::{API_SERVER, SourceSurvey};
use crate::etcd::encryption::EncryptionConfiguration;

/// The beginnings of the name of a Deployment or DaemonSet, and what happens to the add-on.
const ADD_ONS: [(&str, FindingTemplate); 9] = [
    ("coredns rke2-coredns", entries::CORE_DNS),
    ("kube-proxy", entries::KUBE_PROXY),
    (
        "traefik rke2-traefik rke2-ingress-nginx ingress-nginx-controller",
        entries::INGRESS_CONTROLLER,
    ),
    ("svclb-", entries::SERVICE_LB),
    ("metallb kube-vip-cloud-provider", entries::OTHER_BALANCER),
    ("local-path-provisioner", entries::LOCAL_PATH),
    ("metrics-server rke2-metrics-server", entries::METRICS_SERVER),
    (
        "kube-flannel calico-node cilium canal rke2-canal kube-router weave-net antrea-agent",
        entries::CNI_PLUGIN,
    ),
    ("konnectivity-agent", entries::KONNECTIVITY),
];

/// The fields of a KubeletConfiguration that kubeadm always writes, and that only connect a kubelet with its cluster and host.
const KUBELET_PLUMBING: &str = "apiVersion authentication authorization cgroupDriver clusterDNS clusterDomain \
    containerRuntimeEndpoint healthzBindAddress healthzPort kind logging resolvConf rotateCertificates serverTLSBootstrap \
    staticPodPath";

/// The volume types that no node of Kontiki mounts and no controller attaches.
const IN_TREE: [&str; 16] = [
    "awsElasticBlockStore",
    "azureDisk",
    "azureFile",
    "cephfs",
    "cinder",
    "flocker",
    "gcePersistentDisk",
    "gitRepo",
    "glusterfs",
    "photonPersistentDisk",
    "portworxVolume",
    "quobyte",
    "rbd",
    "scaleIO",
    "storageos",
    "vsphereVolume",
];

/// An object as a finding names it.
pub(super) fn name(key: &Key) -> String {
    let plural = key.resource.split('.').next().unwrap_or_default();
    let parts = [plural, &*key.namespace, &*key.name];

    parts
        .into_iter()
        .filter(|part| !part.is_empty())
        .collect::<Vec<_>>()
        .join("/")
}

pub(super) fn of_object(key: &Key, tree: &Value, findings: &mut ImportFindings) {
    let mut add = |entry, values: &[&str]| findings.add(entry, values, Some(&name(key)));

    match &*key.resource {
        "deployments.apps" | "daemonsets.apps" => {
            // The manifests of MetalLB name only their namespace after it.
            let name = if &*key.namespace == "metallb-system" {
                "metallb"
            } else {
                &*key.name
            };

            let found = ADD_ONS
                .iter()
                .find(|(names, _)| names.split(' ').any(|start| name.starts_with(start)));

            found.into_iter().for_each(|(_, entry)| add(*entry, &[]));
        }
        "pods" => list_at(tree, "spec.volumes")
            .iter()
            .for_each(|volume| of_volume(volume, &mut add)),
        "persistentvolumes" => of_volume(&tree["spec"], &mut add),
        "storageclasses.storage.k8s.io" => {
            let provisioner = str_at(tree, "provisioner");

            if provisioner.starts_with("kubernetes.io/") && provisioner != "kubernetes.io/no-provisioner" {
                add(entries::CLASSES, &[]);
            }
        }
        "ingresses.networking.k8s.io" => {
            let is_of_controller = |(name, _): &(&str, &str)| {
                name.contains("ingress.kubernetes.io/") || name.contains("haproxy")
            };

            if entries_at(tree, "metadata.annotations")
                .iter()
                .any(is_of_controller)
            {
                add(entries::ANNOTATIONS, &[]);
            }
        }
        "customresourcedefinitions.apiextensions.k8s.io"
            if at(tree, "spec.preserveUnknownFields").is_some_and(|is| *is == true) =>
        {
            add(entries::PRESERVED_FIELDS, &[]);
        }
        "helmcharts.helm.cattle.io" | "addons.k3s.cattle.io" => add(entries::CONTROLLERS_OF_K3S, &[]),
        "nodes"
            if entries_at(tree, "metadata.labels")
                .iter()
                .any(|(name, _)| name.ends_with("cattle.io/enablelb")) =>
        {
            add(entries::BALANCING_NODES, &[]);
        }
        _ => {}
    }
}

fn of_volume(source: &Value, add: &mut impl FnMut(FindingTemplate, &[&str])) {
    IN_TREE
        .into_iter()
        .filter(|kind| source[*kind].is_object())
        .for_each(|kind| add(entries::IN_TREE, &[kind]));
}

pub(super) fn of_cluster(survey: &SourceSurvey, pki: Option<&SourcePki>, findings: &mut ImportFindings) {
    let is_on = |key: &str| survey.option(key) == "true";
    let is_unsigned = survey.kubelet.is_object() && survey.kubelet["serverTLSBootstrap"] != true;

    let facts = [
        (entries::NO_FLAGS, !survey.shows_flags),
        (entries::AGENTS_OF_K3S, survey.is_of_rancher()),
        (entries::FILES_OF_K3S, survey.is_of_rancher()),
        (
            entries::SNAPSHOTS,
            survey.has_embedded_etcd && !is_on("etcd-disable-snapshots"),
        ),
        (
            entries::POLICIES,
            survey.option("flannel-backend") == "none" && !is_on("disable-network-policy"),
        ),
        (entries::NO_PKI, pki.is_none()),
        (entries::UNSIGNED_KUBELETS, is_unsigned),
    ];

    facts
        .into_iter()
        .filter(|(_, holds)| *holds)
        .for_each(|(entry, _)| findings.add(entry, &[], None));

    for (entry, file) in pki.iter().flat_map(|pki| &pki.remarks) {
        findings.add(*entry, file.as_deref().as_slice(), None);
    }

    for (name, value) in survey.kubelet.as_object().into_iter().flatten() {
        // Go writes these values for fields that are not set.
        let is_unset =
            *value == "0s" || *value == "" || value.as_object().is_some_and(|keys| keys.is_empty());

        let is_default = name == "featureGates" && has_default_gates(value);

        if !is_unset && !is_default && !KUBELET_PLUMBING.split_whitespace().any(|known| known == name) {
            findings.add(
                entries::KUBELET_FIELD,
                &[name],
                Some("configmaps/kube-system/kubelet-config"),
            );
        }
    }
}

fn has_default_gates(gates: &Value) -> bool {
    let mut gates = gates.as_object().into_iter().flatten();
    gates.all(|(name, value)| k8s::gates::default(name).is_some_and(|default| *value == default))
}

/// Says which encryption of the source the new cluster lacks.
pub(super) fn of_encryption(
    survey: &SourceSurvey,
    cluster: &ClusterSettings,
    encryption: &EncryptionConfiguration,
    findings: &mut ImportFindings,
) {
    if survey.encrypts_pods() {
        let entry = if cluster.pod_encryption {
            entries::ENCRYPTED_PODS
        } else {
            entries::UNENCRYPTED_PODS
        };

        findings.add(entry, &[], None);
    }

    if encryption.is_empty() && !survey.flag(API_SERVER, "encryption-provider-config").is_empty() {
        findings.add(entries::UNKNOWN_ENCRYPTION, &[], None);
    }

    if encryption.has_kms() {
        findings.add(entries::KMS, &[], None);
    }
}
