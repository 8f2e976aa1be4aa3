//! What the objects of a cluster say about its release and about the flags of its control plane. Neither is stored as such.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use api_objects::tree::{entries_at, list_at, str_at, strings_at};
use command::failure::{Failure, FailureCode};
use json_tree::Value;
use kontiki_cluster::config::k3s::{self, K3sOptions};
use raft_store::Key;

/// The oldest minor release that is imported.
const MINOR_MIN: u32 = 30;
/// A ClusterRole that every API server creates from that release on.
const ROLE_OF_OLDEST: &str = "system:controller:validatingadmissionpolicy-status-controller";
/// The flags of these components have the same keys as in k3s, whichever program has started them.
pub(super) const API_SERVER: &str = "kube-apiserver-arg";
pub(super) const CONTROLLERS: &str = "kube-controller-manager-arg";
pub(super) const SCHEDULER: &str = "kube-scheduler-arg";

/// Each component with its field in the ClusterConfiguration of kubeadm.
const COMPONENTS: [(&str, &str); 3] = [
    (API_SERVER, "apiServer"),
    (CONTROLLERS, "controllerManager"),
    (SCHEDULER, "scheduler"),
];

/// The flags that one object or file shows.
pub(super) struct SourceHost {
    /// The object or the file, as a finding names it.
    pub(super) name: String,
    /// Whether the flags are those of the control plane. A worker node writes its own annotations and static pods, so their
    /// flags are only reported.
    pub(super) is_server: bool,
    pub(super) options: K3sOptions,
}

#[derive(Default)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent facts")]
pub(super) struct SourceSurvey {
    /// The answer to `/version`, or the tag of the image of kube-apiserver. Empty if it is unknown, like the other texts.
    pub(super) server_version: String,
    /// The version of the kubelet on a host of the control plane.
    host_version: String,
    kubelet_minor_max: u32,
    has_role_of_oldest: bool,
    /// `k3s`, `rke2` or `k0s`.
    pub(super) distribution: Option<&'static str>,
    /// If they differ, the last one counts.
    pub(super) hosts: Vec<SourceHost>,
    /// Whether they include those with which an API server has run.
    pub(super) shows_flags: bool,
    /// The nodes of the control plane. Each source lists nodes before pods.
    server_nodes: BTreeSet<String>,
    /// The issuer in the discovery document of tokens.
    pub(super) issuer: String,
    /// The ranges of each ServiceCIDR by its name.
    pub(super) service_ranges: BTreeMap<String, Vec<String>>,
    /// The ranges in the records of upstream's allocators.
    pub(super) allocated_addresses: Vec<String>,
    pub(super) allocated_ports: String,
    pub(super) service_addresses: Vec<IpAddr>,
    /// The address of the Service `kubernetes`.
    pub(super) api_address: String,
    pub(super) dns_address: String,
    pub(super) domain: String,
    /// The range of all pods as kube-proxy knows it.
    pub(super) proxy_range: String,
    pub(super) node_ranges: Vec<String>,
    /// The authorities that pods trust, in PEM format.
    pub(super) authorities: String,
    /// The KubeletConfiguration that kubeadm gives all nodes.
    pub(super) kubelet: Value,
    /// Whether a node of k3s says that its flannel encrypts. A file of `--flannel-conf` can ask for that too.
    has_encrypting_flannel: bool,
    /// Whether a server of k3s or RKE2 runs etcd.
    pub(super) has_embedded_etcd: bool,
    /// The feature gates without which some objects would not be served.
    pub(super) used_gates: BTreeSet<&'static str>,
    /// The fixed and the other settings of a cluster that Kontiki has run before.
    pub(super) own_cluster: Value,
    pub(super) own_settings: BTreeMap<String, String>,
}

impl SourceSurvey {
    pub(super) fn note(&mut self, key: &Key, tree: &Value) {
        let owned = |path| strings_at(tree, path).into_iter().map(str::to_owned).collect();

        match (&*key.resource, &*key.namespace) {
            ("pods", "kube-system") => self.note_pod(&key.name, tree),
            ("configmaps", "kube-system") => self.note_config_map(&key.name, tree),
            ("nodes", _) => self.note_node(&key.name, tree),
            ("services", _) => self.note_service(key, tree),
            ("servicecidrs.networking.k8s.io", _) => {
                self.service_ranges
                    .insert(key.name.to_string(), owned("spec.cidrs"));
            }
            ("clusterroles.rbac.authorization.k8s.io", _) => {
                self.has_role_of_oldest |= &*key.name == ROLE_OF_OLDEST
            }
            (resource, _) => {
                let (plural, group) = resource.split_once('.').unwrap_or_default();

                self.used_gates
                    .extend(kinds::gates::gate_of(group, plural).map(|(gate, _)| gate.name));
            }
        }
    }

    /// Adds the flags of a server of k3s or RKE2, with the one that these programs pass to restrict their API.
    pub(super) fn note_server(&mut self, name: String, mut options: K3sOptions) {
        let has = |flag: &str| options.value(&format!("{API_SERVER}:{flag}")).is_some();

        if !has("anonymous-auth") && !has("authentication-config") {
            options.push(API_SERVER, "anonymous-auth=false");
        }

        self.shows_flags = true;

        self.hosts.push(SourceHost {
            name,
            is_server: true,
            options,
        });
    }

    pub(super) fn servers(&self) -> impl DoubleEndedIterator<Item = &K3sOptions> {
        self.hosts
            .iter()
            .filter(|host| host.is_server)
            .map(|host| &host.options)
    }

    /// The value of a flag of k3s or RKE2; empty if no server has it.
    pub(super) fn option(&self, key: &str) -> String {
        self.servers()
            .rev()
            .find_map(|options| options.value(key))
            .unwrap_or_default()
    }

    /// The same for a flag of a component.
    pub(super) fn flag(&self, component: &str, name: &str) -> String {
        self.option(&format!("{component}:{name}"))
    }

    pub(super) fn is_of_rancher(&self) -> bool {
        matches!(self.distribution, Some("k3s" | "rke2"))
    }

    /// Whether a pod network that ends with the source encrypts its packets.
    pub(super) fn encrypts_pods(&self) -> bool {
        let mut flags = self.servers().flat_map(k3s::flags);

        self.has_encrypting_flannel
            || self.own_cluster["pod-encryption"] == true
            || flags.any(|flag| flag.setting() == ("pod-encryption", "true"))
    }

    /// Whether the servers of the source are known to be its load balancer.
    pub(super) fn has_service_lb(&self) -> bool {
        let is_default = self.distribution == Some("k3s") && self.servers().next().is_some();
        let mut flags = self.servers().flat_map(k3s::flags);

        (is_default || self.option("enable-servicelb") == "true")
            && self.option("disable-cloud-controller") != "true"
            && !flags.any(|flag| flag.setting() == ("disable", "servicelb"))
    }

    /// Whether they are known to run the controller of HelmCharts.
    pub(super) fn has_helm_controller(&self) -> bool {
        self.is_of_rancher()
            && self.servers().next().is_some()
            && self.option("disable-helm-controller") != "true"
    }

    /// The release of the source, if it can be imported.
    pub(super) fn release(&self) -> Result<String, Failure> {
        let newest = minor(k8s::version::GIT_VERSION).expect("a valid version");

        let known = [&self.server_version, &self.host_version]
            .into_iter()
            .find_map(|text| Some((text, minor(text)?)));

        let why = match known {
            Some((text, minor)) if minor > newest => {
                return Err(Failure::new(FailureCode::Skew, "the source is too new")
                    .why(format!(
                        "it runs Kubernetes {text}, whose objects may have fields that 1.{newest} would drop"
                    ))
                    .fix("import it with a version of Kontiki for that release"));
            }
            Some((text, minor)) if minor >= MINOR_MIN => return Ok(text.clone()),
            Some((text, _)) => format!("it runs Kubernetes {text}"),
            None if self.has_role_of_oldest || self.kubelet_minor_max >= MINOR_MIN => {
                return Ok(format!("v1.{} or later", self.kubelet_minor_max.max(MINOR_MIN)));
            }
            None => format!(
                "it has no node of 1.{MINOR_MIN} or later, and lacks the ClusterRole {ROLE_OF_OLDEST}"
            ),
        };

        Err(Failure::new(FailureCode::Skew, "the source is too old")
            .why(why)
            .fix(format!("upgrade it to 1.{MINOR_MIN} or later")))
    }

    /// The static pods of kubeadm and RKE2. Other users can create pods with these labels, but not in this namespace.
    fn note_pod(&mut self, name: &str, pod: &Value) {
        let label = format!("{}-arg", str_at(pod, "metadata.labels.component"));

        let Some((program, _)) = COMPONENTS.into_iter().find(|(key, _)| *key == label) else {
            return;
        };

        let container = &pod["spec"]["containers"][0];

        let mut words = strings_at(container, "command")
            .into_iter()
            .chain(strings_at(container, "args"))
            .peekable();

        let mut options = K3sOptions::default();

        while let Some(word) = words.next() {
            match words.next_if(|next| word.starts_with('-') && !word.contains('=') && !next.starts_with('-'))
            {
                Some(value) => options.push(program, &format!("{word}={value}")),
                None if word.starts_with('-') => options.push(program, word),
                None => {}
            }
        }

        let node = str_at(pod, "spec.nodeName");
        let is_server = node.is_empty() || self.server_nodes.contains(node);
        self.shows_flags |= is_server && program == API_SERVER;

        self.hosts.push(SourceHost {
            name: format!("pods/kube-system/{name}"),
            is_server,
            options,
        });

        let image = str_at(container, "image").split('@').next().unwrap_or_default();
        let tag = image.rsplit(':').next().unwrap_or_default();

        if is_server && program == API_SERVER && minor(tag) > minor(&self.server_version) {
            tag.clone_into(&mut self.server_version);
        }
    }

    fn note_node(&mut self, name: &str, node: &Value) {
        self.node_ranges
            .extend(strings_at(node, "spec.podCIDRs").into_iter().map(str::to_owned));

        let version = str_at(node, "status.nodeInfo.kubeletVersion");
        self.kubelet_minor_max = self.kubelet_minor_max.max(minor(version).unwrap_or(0));

        let distribution = ["k3s", "rke2", "k0s"]
            .into_iter()
            .find(|name| version.contains(&format!("+{name}")));

        self.distribution = self.distribution.or(distribution);
        let labels = &node["metadata"]["labels"];
        let annotations = &node["metadata"]["annotations"];
        let is_server = labels["node-role.kubernetes.io/control-plane"].is_string();
        self.server_nodes.extend(is_server.then(|| name.to_owned()));

        if is_server && minor(version) > minor(&self.host_version) {
            version.clone_into(&mut self.host_version);
        }

        let Some(program) = distribution.filter(|program| *program != "k0s") else {
            return;
        };

        self.has_embedded_etcd |= labels["node-role.kubernetes.io/etcd"].is_string();

        let annotation = |key: &str| {
            annotations[format!("{program}.io/{key}")]
                .as_str()
                .unwrap_or_default()
        };

        let Ok(words) = serde_json::from_str::<Vec<String>>(annotation("node-args")) else {
            return;
        };

        let variables = serde_json::from_str(annotation("node-env")).unwrap_or_default();
        let name = format!("nodes/{name}");
        let options = K3sOptions::of_node(&words, &variables);

        if !is_server {
            return self.hosts.push(SourceHost {
                name,
                is_server,
                options,
            });
        }

        let backend = annotations["flannel.alpha.coreos.com/backend-type"].as_str();

        self.has_encrypting_flannel |= program == "k3s"
            && matches!(backend, Some("wireguard" | "ipsec"))
            && options
                .value("flannel-backend")
                .is_none_or(|backend| backend != "none");

        self.note_server(name, options);
    }

    /// The ClusterConfiguration has the names of the API server, and the flags of components whose pods the source lacks.
    fn note_kubeadm(&mut self, cluster: &Value) {
        let mut options = K3sOptions::default();

        for (component, field) in COMPONENTS {
            // A map before v1beta4.
            let arguments = &cluster[field]["extraArgs"];
            let listed = arguments.as_array().into_iter().flatten();
            let listed = listed.map(|one| (str_at(one, "name"), str_at(one, "value")));

            for (name, value) in listed.chain(entries_at(&cluster[field], "extraArgs")) {
                options.push(component, &format!("{name}={value}"));
            }
        }

        let endpoint = cluster["controlPlaneEndpoint"].as_str().unwrap_or_default();

        let endpoint = match endpoint.rsplit_once(':') {
            Some((host, _)) if endpoint.parse::<IpAddr>().is_err() => host.trim_matches(['[', ']']),
            _ => endpoint,
        };

        for name in strings_at(&cluster["apiServer"], "certSANs")
            .into_iter()
            .chain([endpoint])
        {
            options.push("tls-san", name);
        }

        for (key, field) in [
            ("cluster-cidr", "podSubnet"),
            ("service-cidr", "serviceSubnet"),
            ("cluster-domain", "dnsDomain"),
        ] {
            options.push(key, str_at(&cluster["networking"], field));
        }

        let name = "configmaps/kube-system/kubeadm-config".to_owned();

        self.hosts.push(SourceHost {
            name,
            is_server: true,
            options,
        });
    }

    fn note_proxy(&mut self, proxy: &Value) {
        self.proxy_range = str_at(proxy, "clusterCIDR").to_owned();
        let mut options = K3sOptions::default();

        for range in strings_at(proxy, "nodePortAddresses") {
            options.push("kube-proxy-arg", &format!("nodeport-addresses={range}"));
        }

        // kubeadm writes every field, so only a value other than the default is a choice of the user.
        let mode = str_at(proxy, "mode");
        let scheduler = if mode == "ipvs" {
            str_at(proxy, "ipvs.scheduler")
        } else {
            ""
        };

        for (flag, value, default) in [
            ("ipvs-scheduler", scheduler, "rr"),
            (
                "healthz-bind-address",
                str_at(proxy, "healthzBindAddress"),
                "0.0.0.0:10256",
            ),
            (
                "metrics-bind-address",
                str_at(proxy, "metricsBindAddress"),
                "127.0.0.1:10249",
            ),
        ] {
            if !value.is_empty() && value != default {
                options.push("kube-proxy-arg", &format!("{flag}={value}"));
            }
        }

        let rules = &proxy[if mode == "nftables" {
            "nftables"
        } else {
            "iptables"
        }];

        if rules["masqueradeAll"].as_bool() == Some(true) {
            options.push("kube-proxy-arg", "masquerade-all=true");
        }

        if let Some(bit) = rules["masqueradeBit"].as_u64().filter(|bit| *bit != 14) {
            options.push("kube-proxy-arg", &format!("iptables-masquerade-bit={bit}"));
        }

        self.hosts.push(SourceHost {
            name: "configmaps/kube-system/kube-proxy".to_owned(),
            is_server: false,
            options,
        });
    }

    fn note_service(&mut self, key: &Key, service: &Value) {
        let addresses = strings_at(service, "spec.clusterIPs");

        self.service_addresses.extend(
            addresses
                .iter()
                .filter_map(|address| address.parse::<IpAddr>().ok()),
        );

        let Some(first) = addresses.first().filter(|first| **first != "None") else {
            return;
        };

        let has_dns_port = list_at(service, "spec.ports")
            .iter()
            .any(|port| port["port"] == 53);

        let is_dns = service["metadata"]["labels"]["k8s-app"] == "kube-dns"
            && has_dns_port
            && self.dns_address.is_empty();

        match (&*key.namespace, &*key.name) {
            ("default", "kubernetes") => self.api_address = (*first).to_owned(),
            ("kube-system", name) if name == "kube-dns" || is_dns => self.dns_address = (*first).to_owned(),
            _ => {}
        }
    }

    fn note_config_map(&mut self, name: &str, map: &Value) {
        let text = |entry: &str| map["data"][entry].as_str().unwrap_or_default();

        let yaml = |entry| {
            apiserver::documents(text(entry))
                .unwrap_or_default()
                .into_iter()
                .next()
                .unwrap_or_default()
        };

        match name {
            "kube-root-ca.crt" => self.authorities = text("ca.crt").to_owned(),
            "kube-proxy" => self.note_proxy(&yaml("config.conf")),
            "kubeadm-config" => self.note_kubeadm(&yaml("ClusterConfiguration")),
            "kubelet-config" => {
                self.kubelet = yaml("kubelet");

                self.domain = self.kubelet["clusterDomain"]
                    .as_str()
                    .unwrap_or(&self.domain)
                    .to_owned();
            }
            "coredns" | "rke2-coredns-rke2-coredns" if self.domain.is_empty() => {
                let zones = text("Corefile")
                    .lines()
                    .find_map(|line| line.trim().strip_prefix("kubernetes "));

                let zone = zones
                    .and_then(|zones| zones.split_whitespace().next())
                    .filter(|zone| *zone != "{");

                self.domain = zone.unwrap_or_default().trim_end_matches('.').to_owned();
            }
            "kontiki-cluster" => self.own_cluster = yaml(kontiki_cluster::config::cluster::FILE),
            apiserver::SETTINGS_NAME => {
                let entries = entries_at(map, "data").into_iter();

                self.own_settings = entries
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .collect();
            }
            _ => {}
        }
    }
}

/// The minor release in a version such as `v1.31.4+k3s1`.
fn minor(version: &str) -> Option<u32> {
    version.strip_prefix("v1.")?.split('.').next()?.parse().ok()
}
