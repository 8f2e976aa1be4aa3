//! The pod's host name and its /etc/hosts.
//!
//! Upstream: `pkg/kubelet`.

use k8s_openapi::api::core::v1::Pod;

use crate::model::spec;

/// Returns the host name inside the pod, shortened to the length that the kernel accepts.
pub fn hostname(pod: &Pod, cluster_domain: &str) -> String {
    let short = short_hostname(pod);

    if spec::spec(pod).set_hostname_as_fqdn == Some(true) {
        return fqdn(pod, cluster_domain).unwrap_or(short);
    }

    short
}

fn short_hostname(pod: &Pod) -> String {
    let given = spec::spec(pod)
        .hostname
        .as_deref()
        .filter(|name| !name.is_empty());

    let name = overriding(pod).or(given).unwrap_or_else(|| spec::name(pod));

    // A DNS label has at most 63 bytes and may end in neither a dash nor a dot.
    let cut: String = name.chars().take(63).collect();
    cut.trim_end_matches(['-', '.']).to_owned()
}

fn overriding(pod: &Pod) -> Option<&str> {
    spec::spec(pod)
        .hostname_override
        .as_deref()
        .filter(|name| !name.is_empty())
}

/// Returns the pod's name in the cluster's DNS. Only pods with a subdomain have one, and `hostnameOverride` hides it.
fn fqdn(pod: &Pod, cluster_domain: &str) -> Option<String> {
    let subdomain = spec::spec(pod)
        .subdomain
        .as_deref()
        .filter(|name| !name.is_empty() && overriding(pod).is_none())?;

    Some(format!(
        "{}.{subdomain}.{}.svc.{cluster_domain}",
        short_hostname(pod),
        spec::namespace(pod)
    ))
}

/// Returns the pod's /etc/hosts. A pod in the node's network gets the node's file (`node_hosts`) and its own aliases.
pub fn hosts(pod: &Pod, ips: &[String], cluster_domain: &str, node_hosts: Option<&str>) -> String {
    let mut text = String::new();

    match node_hosts {
        Some(node) => {
            text.push_str("# Kubernetes-managed hosts file (host network).\n");
            text.push_str(node);
        }
        None => {
            text.push_str("# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n");
            text.push_str("fe00::0\tip6-localnet\nfe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n");

            let names = match fqdn(pod, cluster_domain) {
                Some(fqdn) => format!("{fqdn}\t{}", short_hostname(pod)),
                None => short_hostname(pod),
            };

            for ip in ips {
                text.push_str(&format!("{ip}\t{names}\n"));
            }
        }
    }

    let aliases = spec::spec(pod).host_aliases.as_deref().unwrap_or_default();

    if !aliases.is_empty() {
        text.push_str("\n# Entries added by HostAliases.\n");

        for alias in aliases {
            text.push_str(&format!(
                "{}\t{}\n",
                alias.ip,
                alias.hostnames.clone().unwrap_or_default().join("\t")
            ));
        }
    }

    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overridden_host_name_can_be_resolved() {
        let spec = json_tree::json!({"containers": [], "hostname": "a", "subdomain": "b", "hostnameOverride": "c.example"});

        let pod = json_tree::from_value(json_tree::json!({"metadata": {"name": "p"}, "spec": spec}))
            .expect("a pod");

        assert_eq!(hostname(&pod, "cluster.local"), "c.example");
        let text = hosts(&pod, &["10.1.0.2".to_owned()], "cluster.local", None);
        assert!(text.ends_with("\n10.1.0.2\tc.example\n"), "{text}");
    }
}
