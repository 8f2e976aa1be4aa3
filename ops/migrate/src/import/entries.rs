//! All texts of the report. No other module can make an [`FindingTemplate`].
//!
//! `{}` stands for a value, and a command for the user is between backquotes. tests/server/imports/covered.py fails unless a
//! test checks each sentence and runs each command.

use serde::Serialize;

/// How much a finding matters, the most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ImportSeverity {
    /// Data would be lost. The import needs the user's consent.
    Loss,
    /// Something stops working, or a protection ends, unless the user acts.
    Action,
    /// The user need not act.
    Note,
}

/// A kind of finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FindingTemplate {
    level: ImportSeverity,
    topic: &'static str,
    id: &'static str,
    text: &'static str,
}

impl FindingTemplate {
    /// The level, the topic and the name of the constant.
    pub(super) fn head(self) -> (ImportSeverity, &'static str, &'static str) {
        (self.level, self.topic, self.id)
    }

    pub(super) fn text(self, values: &[&str]) -> String {
        assert_eq!(
            self.text.matches("{}").count(),
            values.len(),
            "{} gets a value for each gap",
            self.id
        );

        self.text
            .split("{}")
            .zip(values.iter().copied().chain([""]))
            .flat_map(<[&str; 2]>::from)
            .collect()
    }
}

macro_rules! entries {
    ($($id:ident $level:ident $topic:literal $text:literal)*) => {
        $(pub(super) const $id: FindingTemplate = FindingTemplate { level: ImportSeverity::$level, topic: $topic, id: stringify!($id), text: $text };)*
    };
}

entries! {
    // The file or the API server that is read.
    RUNNING Action "source" "The source is running. What it accepts after revision {} is not in this import."
    NO_CHECKSUM Action "source" "The file has no checksum, so it is from a data directory of etcd, and may lack the last \
        writes. Prefer the file of `etcdctl snapshot save FILE`."
    LOG_MISSING Action "source" "No file with the ending -wal is beside the database. If the source has one, copy it too: it \
        contains the last writes."
    LOG_DAMAGED Loss "source" "The file with the ending -wal is truncated or damaged, so the last writes may be missing. Stop \
        k3s, and copy both files again."
    OTHER_ETCD Loss "source" "The source keeps these resources in another etcd, so the file lacks them."
    OTHER_ETCD_OF_EVENTS Note "source" "The source keeps its Events in another etcd, so the file lacks them."
    FOREIGN_KEYS Loss "keys" "Another program than Kubernetes keeps these keys in the datastore, and they are not imported."
    MISPLACED Loss "keys" "These values are not under the keys of their objects, and are not imported."

    // Objects that cannot be converted.
    UNSERVED Loss "APIs" "Kontiki does not serve {}."
    OLD_VERSION Loss "APIs" "These objects are stored as {}, which Kontiki cannot read. Write them again on the source: \
        `kubectl get KIND -A -o json | kubectl replace -f -`"
    NO_VERSION Loss "APIs" "These definitions serve no version, so the API does not show their objects. Import a snapshot."
    UNREADABLE Loss "objects" "These objects cannot be read: {}."
    UNREADABLE_EVENTS Note "Events" "These Events cannot be read."
    UNKNOWN_FIELD Loss "fields" "Kontiki does not know the field {} of {}."
    OBJECTS_LOST Loss "objects" "Each of these {}."
    OBJECTS_AFFECTED Note "objects" "Each of these {}."

    // Keys and encryption.
    NO_PKI Action "keys" "Without --pki, the cluster gets a new CA and a new service account signing key. All kubeconfigs, \
        kubelets and running pods lose their access."
    NEW_TOKENS Action "keys" "These Secrets get new tokens, because the old ones are invalid without --pki."
    TWO_AUTHORITIES Action "keys" "Both CAs are trusted, as in a rotation, and that of the servers signs. When no old \
        kubeconfig or node is left: `kontiki cert rotate-ca --finish`"
    SEVERAL_KEYS Action "keys" "{} has several keys. Only tokens of the first one stay valid."
    SEVERAL_CERTIFICATES Action "keys" "{} has several certificates. Only the first one is trusted."
    UNKNOWN_ISSUER Action "keys" "The source does not show the issuer of its tokens. If it is not {}, the tokens of pods are \
        refused; pass --set service-account-issuer=URL."
    WILDCARD Action "encryption" "Kontiki has no wildcards for encryption, so it encrypts only the resources that have \
        encrypted objects now. Add others when you begin to use them: `kontiki config set encrypt-resources=LIST`"
    UNKNOWN_ENCRYPTION Action "encryption" "The source encrypts at rest, but without its file, Kontiki encrypts only Secrets. \
        Pass --encryption-config."
    KMS Action "encryption" "The source keeps its keys in a KMS, and Kontiki keeps them in its data directory. Give the \
        servers --kms-endpoint."
    ENCRYPTED_PODS Note "encryption" "The source encrypts the packets of pods, so the new cluster has pod-encryption. Each \
        node needs WireGuard and the program wg, and is not Ready without them."
    UNENCRYPTED_PODS Action "encryption" "The source encrypts the packets of pods, but with --pod-encryption=false, the new \
        cluster never will."

    // Flags. The values of the first three come from ops/cluster/src/config/k3s.tsv.
    FLAG_WITH_COUNTERPART Action "flags" "The flag --{} of {} does not carry over by itself: pass {}."
    FLAG_OF_KUBELET Action "flags" "The flag --{} of {} does not carry over by itself: set {} in the file of --kubelet-config."
    FLAG_WITHOUT_COUNTERPART Action "flags" "The flag --{} of {} does not carry over: {}."
    KUBELET_FIELD Action "flags" "The field {} of the kubelets does not carry over by itself. Set it in the file of \
        --kubelet-config; a node refuses or logs a field that it cannot apply."
    NO_FLAGS Action "flags" "The source does not show its flags, so its settings for encryption, authentication, \
        authorization, admission and audit are unknown. For k3s, pass --k3s-config."
    GATES Action "gates" "These feature gates cannot be set."

    // What the servers and agents of the source did themselves.
    AGENTS_OF_K3S Action "k3s" "Its agents cannot start without a server of their own kind, and its built-in pod network and \
        NetworkPolicies end with them. Replace the nodes right after the import."
    FILES_OF_K3S Action "k3s" "The files on its hosts are not imported. Give new nodes registries.yaml with \
        --private-registry, and the configuration of the kubelet with --kubelet-config."
    CONTROLLERS_OF_K3S Action "k3s" "Their controller was a part of the old servers. What it has installed stays; changes and \
        deletions have no effect."
    SNAPSHOTS Action "backups" "The source takes snapshots of etcd by itself, and Kontiki makes no backups until you schedule \
        them: `kontiki backup schedule DIRECTORY`"
    POLICIES Action "NetworkPolicies" "k3s enforces NetworkPolicies also with another CNI plugin. With --cni none, Kontiki \
        leaves them to the plugin, so use one that enforces them."
    BALANCING_NODES Action "ServiceLB" "Kontiki ignores the labels enablelb and lbpool, and gives load balancers the addresses \
        of all nodes. Exclude a node: `kubectl label node NAME node.kubernetes.io/exclude-from-external-load-balancers=true`"
    UNSIGNED_KUBELETS Action "nodes" "Kontiki verifies the certificates of nodes, so logs and exec fail for kubelets that sign \
        their own. Set serverTLSBootstrap: true, restart the kubelet, and approve its request if it stays pending: \
        `kubectl certificate approve NAME`"
    FINALIZER_REMOVED Note "finalizers" "The import removes the finalizer {}, because its controller was a part of the old \
        servers. An object that only waited for it is left out."
    FINALIZER_KEPT Action "finalizers" "Kontiki does not remove the finalizer {}. Unless its controller keeps running, remove \
        the finalizers of such an object when you delete it: `kubectl patch OBJECT --type merge -p 'metadata: {finalizers: null}'`"

    // Objects that are imported unchanged.
    IN_TREE Loss "volumes" "Kontiki neither attaches nor mounts volumes of the type {}. Replace them by CSI volumes on the source."
    CLASSES Action "classes" "These classes get no new volumes. Use the name of a CSI driver as the provisioner."
    PRESERVED_FIELDS Action "APIs" "These definitions have spec.preserveUnknownFields from before 1.16, and an update of their \
        objects may drop the fields that the schema lacks. Use x-kubernetes-preserve-unknown-fields in the schema."
    ANNOTATIONS Action "annotations" "Kontiki's ingress applies the common annotations of ingress-nginx, and closes an Ingress \
        with one that it cannot apply. To keep your controller, start all hosts with --disable ingress."
    INGRESS_CHANGES Action "Ingresses" "Once Kontiki's ingress serves one of these: {}."

    // Add-ons.
    CORE_DNS Note "CoreDNS" "It keeps running for the old nodes. Nodes of Kontiki answer at the same address themselves, and do \
        not read the Corefile. After the last old node, delete it, and keep other proxies from refusing the address of its \
        Service: `kubectl -n kube-system label service -l k8s-app=kube-dns service.kubernetes.io/service-proxy-name=kontiki-dns`"
    KUBE_PROXY Note "kube-proxy" "It keeps running, also on new nodes: start them with --disable proxy. After the last old node, \
        delete it and remove that flag. Its outdated rules stay on the nodes until you reboot them."
    INGRESS_CONTROLLER Note "ingress controller" "It keeps running, and Kontiki leaves the Ingresses of its class alone. To use \
        Kontiki's instead, delete it with its Service, and change the class of each Ingress to kontiki."
    SERVICE_LB Action "ServiceLB" "Its controller was a part of the old servers, so its Services keep the addresses that they \
        have. New nodes refuse its pods, which set an unsafe sysctl. To let Kontiki take over a Service, delete its DaemonSet \
        and clear its addresses: `kubectl patch service NAME --subresource status --type merge -p 'status: {loadBalancer: null}'`"
    OTHER_BALANCER Action "load balancer" "It keeps running, but Kontiki gives new Services the addresses of nodes before it \
        can. To keep it, start all hosts with --disable servicelb."
    LOCAL_PATH Note "local-path" "It keeps running, and its volumes stay in their directories. A new node finds them if it has \
        the host name of the old one. k3s-uninstall.sh deletes /var/lib/rancher/k3s/storage with this data."
    METRICS_SERVER Note "metrics-server" "It keeps running. Kontiki serves these metrics itself after you delete it with its \
        APIService: `kubectl delete apiservice v1beta1.metrics.k8s.io`"
    CNI_PLUGIN Action "CNI plugin" "It keeps running, also on new nodes, and its encryption and NetworkPolicies apply only to \
        the pods that it connects. Start new nodes with --cni none."
    KONNECTIVITY Note "Konnectivity" "Its server was a part of the old control plane, and Kontiki does not use it."
}
