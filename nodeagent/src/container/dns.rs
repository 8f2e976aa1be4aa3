//! The resolver configuration of a pod.
//!
//! Upstream: `pkg/kubelet/network/dns`.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::Pod;
use proto::cri::DnsConfig;
use values::resolv_conf::{ResolvConf, set_option};

use crate::model::spec;

/// Highest number of search domains; upstream's limit.
const SEARCHES_MAX: usize = 32;
/// Longest list of search domains in characters; upstream's limit.
const SEARCH_LINE_MAX: usize = 2048;
/// Longest search domain. The C library of some distributions aborts if there is a longer one.
const SEARCH_MAX: usize = 253;
/// Highest number of name servers; the C library ignores more.
const SERVERS_MAX: usize = 3;
/// Where Docker answers the queries of a container, but only in the network namespace of that container.
const DOCKER_RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));

/// The resolver configuration of a pod, and what users should know about it.
#[derive(Debug, Default, PartialEq)]
pub struct PodDns {
    pub config: DnsConfig,
    /// Reasons and messages of warnings.
    pub warnings: Vec<(&'static str, String)>,
}

/// Returns the configuration that follows from the pod's DNS policy and its `dnsConfig`.
pub fn dns(pod: &Pod, node: &ResolvConf, cluster_dns: &[IpAddr], cluster_domain: &str) -> PodDns {
    let mut dns = PodDns::default();
    let policy = spec::spec(pod).dns_policy.as_deref().unwrap_or("ClusterFirst");

    let wants_cluster = match policy {
        "None" | "Default" => false,
        "ClusterFirst" => !spec::host_network(pod),
        _ => true,
    };

    if wants_cluster && cluster_dns.is_empty() {
        let message = format!(
            "pod: {:?}. kubelet does not have ClusterDNS IP configured and cannot create Pod using \"ClusterFirst\" policy. \
             Falling back to \"Default\" policy.",
            spec::full_name(pod)
        );

        dns.warnings.push(("MissingClusterDNS", message));
    }

    dns.config = match policy {
        "None" => DnsConfig::default(),
        _ if wants_cluster && !cluster_dns.is_empty() => DnsConfig {
            servers: cluster_dns.iter().map(IpAddr::to_string).collect(),
            searches: cluster_searches(pod, cluster_domain)
                .into_iter()
                .chain(node.searches.clone())
                .collect(),
            options: vec!["ndots:5".into()],
        },
        _ => DnsConfig {
            servers: node_servers(pod, node, cluster_dns),
            searches: node.searches.clone(),
            options: node.options.clone(),
        },
    };

    if let Some(extra) = &spec::spec(pod).dns_config {
        dns.config
            .servers
            .extend(extra.nameservers.clone().unwrap_or_default());

        dns.config
            .searches
            .extend(extra.searches.clone().unwrap_or_default());

        for option in extra.options.iter().flatten() {
            let Some(name) = option.name.as_deref() else {
                continue;
            };

            let value = option.value.as_deref().filter(|value| !value.is_empty());
            let text = value.map_or_else(|| name.to_owned(), |value| format!("{name}:{value}"));
            set_option(&mut dns.config.options, &text);
        }
    }

    limit(&mut dns);
    dns
}

/// The nameservers of the node. A pod reaches Docker's resolver through the cluster DNS, which runs in the node's network.
fn node_servers(pod: &Pod, node: &ResolvConf, cluster_dns: &[IpAddr]) -> Vec<String> {
    let is_in_docker = node
        .servers
        .iter()
        .any(|server| server.address == DOCKER_RESOLVER);

    if is_in_docker && !spec::host_network(pod) && !cluster_dns.is_empty() {
        cluster_dns.iter().map(IpAddr::to_string).collect()
    } else {
        node.servers.iter().map(ToString::to_string).collect()
    }
}

fn cluster_searches(pod: &Pod, domain: &str) -> Vec<String> {
    match domain {
        "" => Vec::new(),
        domain => {
            vec![
                format!("{}.svc.{domain}", spec::namespace(pod)),
                format!("svc.{domain}"),
                domain.to_owned(),
            ]
        }
    }
}

/// Removes duplicates, and what resolvers do not accept.
fn limit(dns: &mut PodDns) {
    let DnsConfig {
        servers, searches, ..
    } = &mut dns.config;

    remove_duplicates(servers);
    remove_duplicates(searches);

    if servers.len() > SERVERS_MAX {
        servers.truncate(SERVERS_MAX);

        let message = format!(
            "Nameserver limits were exceeded, some nameservers have been omitted, the applied nameserver line is: {}",
            servers.join(" ")
        );

        dns.warnings.push(("DNSConfigForming", message));
    }

    let wanted = searches.len();
    searches.truncate(SEARCHES_MAX);
    searches.retain(|search| search.len() <= SEARCH_MAX);

    while searches.join(" ").len() > SEARCH_LINE_MAX {
        searches.pop();
    }

    if searches.len() < wanted {
        let message = format!(
            "Search Line limits were exceeded, some search paths have been omitted, the applied search line is: {}",
            searches.join(" ")
        );

        dns.warnings.push(("DNSConfigForming", message));
    }
}

fn remove_duplicates(list: &mut Vec<String>) {
    let mut seen = BTreeSet::new();
    list.retain(|item| seen.insert(item.clone()));
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::{Value, json};

    fn of(spec: Value, node: &str, cluster_dns: &[IpAddr]) -> PodDns {
        let pod = json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"}, "spec": spec});
        let pod: Pod = json_tree::from_value(pod).expect("a valid pod");
        dns(
            &pod,
            &ResolvConf::parse(node.as_bytes()),
            cluster_dns,
            "cluster.local",
        )
    }

    fn check(spec: Value, expected: &str) {
        let node = "nameserver 192.0.2.1\nsearch corp.example. .\noptions timeout:1\noptions timeout:2\n";
        let PodDns { config, warnings } = of(spec, node, &[IpAddr::from([10, 96, 0, 10])]);
        let parts = [config.servers, config.searches, config.options].map(|part| part.join(" "));
        assert_eq!((parts.join(" | ").as_str(), warnings), (expected, Vec::new()));
    }

    #[test]
    fn policies() {
        let cluster =
            "10.96.0.10 | ns.svc.cluster.local svc.cluster.local cluster.local corp.example | ndots:5";

        let node = "192.0.2.1 | corp.example | timeout:2";
        check(json!({"containers": []}), cluster);
        check(json!({"containers": [], "dnsPolicy": "Default"}), node);
        check(json!({"containers": [], "hostNetwork": true}), node);

        check(
            json!({"containers": [], "hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet"}),
            cluster,
        );

        check(
            json!({"containers": [], "dnsPolicy": "None", "dnsConfig": {"nameservers": ["1.2.3.4"], "searches": ["a"],
                "options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}, {"name": "rotate", "value": ""}]}}),
            "1.2.3.4 | a | ndots:2 edns0 rotate",
        );

        check(
            json!({"containers": [], "dnsConfig": {"options": [{"name": "ndots", "value": "1"}]}}),
            "10.96.0.10 | ns.svc.cluster.local svc.cluster.local cluster.local corp.example | ndots:1",
        );
    }

    #[test]
    fn only_the_network_of_the_node_reaches_the_resolver_of_docker() {
        let servers = |is_host_network: bool| {
            let spec = json!({"containers": [], "dnsPolicy": "Default", "hostNetwork": is_host_network});
            let dns = of(spec, "nameserver 127.0.0.11\n", &[IpAddr::from([10, 96, 0, 10])]);
            dns.config.servers
        };

        assert_eq!(servers(false), ["10.96.0.10"]);
        assert_eq!(servers(true), ["127.0.0.11"]);
    }

    #[test]
    fn what_resolvers_do_not_accept_is_left_out_with_a_warning() {
        let servers = json!({"containers": [], "dnsPolicy": "None", "dnsConfig": {"nameservers": ["1", "2", "2", "3", "4"]}});
        let dns = of(servers, "", &[]);
        assert_eq!(dns.config.servers, ["1", "2", "3"]);
        assert_eq!(dns.warnings[0].0, "DNSConfigForming");

        assert!(
            dns.warnings[0]
                .1
                .ends_with("the applied nameserver line is: 1 2 3"),
            "{:?}",
            dns.warnings
        );

        let many: Vec<String> = (0..40).map(|number| format!("{number}.example")).collect();

        let long: Vec<String> = (0..10)
            .map(|number| format!("{number}{}", "a".repeat(249)))
            .collect();

        let too_long = ["a".repeat(254), "b".to_owned()];

        for (searches, kept) in [(&many[..], 32), (&long, 8), (&too_long, 1)] {
            let dns = of(
                json!({"containers": [], "dnsPolicy": "None", "dnsConfig": {"searches": searches}}),
                "",
                &[],
            );

            assert_eq!(dns.config.searches.len(), kept);
            assert_eq!(dns.warnings.len(), 1);
        }
    }

    #[test]
    fn without_a_cluster_dns_pods_use_that_of_the_node() {
        let dns = of(json!({"containers": []}), "nameserver 192.0.2.1\n", &[]);
        assert_eq!(dns.config.servers, ["192.0.2.1"]);
        assert_eq!(dns.warnings[0].0, "MissingClusterDNS");
    }
}
