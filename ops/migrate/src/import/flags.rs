//! Reports each flag of the source that the import does not carry over, also an unknown one: it may be a protection. The table
//! of `kontiki config translate` says what takes its place.

use std::collections::BTreeMap;

use kontiki_cluster::config::k3s::{self, K3sFlag};

use super::entries::{FLAG_OF_KUBELET, FLAG_WITH_COUNTERPART, FLAG_WITHOUT_COUNTERPART};
use super::findings::ImportFindings;
use super::survey::{API_SERVER, CONTROLLERS, SCHEDULER, SourceHost, SourceSurvey};

/// The flags that the import carries over, or that only connect the programs of the source with each other. `NAME=VALUE` is
/// harmless only with this value, and `*` matches any text.
const HARMLESS: [(&str, &str); 5] = [
    (
        "",
        "agent-token* config data-dir node-name server service-node-port-range token token-file",
    ),
    (
        API_SERVER,
        "advertise-address allow-privileged=true api-audiences authorization-mode=Node,RBAC bind-address=0.0.0.0 cert-dir \
         client-ca-file=*/pki/ca.crt client-ca-file=*/tls/client-ca.crt enable-admission-plugins=NodeRestriction \
         enable-aggregator-routing enable-bootstrap-token-auth=true encryption-provider-config* etcd-* feature-gates \
         kubelet-certificate-authority kubelet-client-* kubelet-preferred-address-types profiling proxy-client-* \
         requestheader-allowed-names=front-proxy-client requestheader-allowed-names=system:auth-proxy \
         requestheader-client-ca-file=*/front-proxy-ca.crt requestheader-client-ca-file=*/request-header-ca.crt \
         requestheader-extra-headers-prefix=X-Remote-Extra- requestheader-group-headers=X-Remote-Group \
         requestheader-username-headers=X-Remote-User secure-port=6443 service-account-issuer service-account-jwks-uri \
         service-account-key-file=*/sa.pub service-account-key-file=*/service.key service-account-signing-key-file \
         service-cluster-ip-range service-node-port-range storage-backend tls-cert-file=*/pki/apiserver.crt \
         tls-cert-file=*/serving-kube-apiserver.crt tls-private-key-file v",
    ),
    (
        CONTROLLERS,
        "allocate-node-cidrs authentication-kubeconfig authorization-kubeconfig client-ca-file cluster-cidr cluster-name \
         cluster-signing-*-file controllers=*,bootstrapsigner,tokencleaner feature-gates kubeconfig leader-elect* profiling \
         requestheader-* root-ca-file secure-port service-account-private-key-file service-cluster-ip-range \
         use-service-account-credentials v",
    ),
    (
        SCHEDULER,
        "authentication-kubeconfig authorization-kubeconfig feature-gates kubeconfig leader-elect* profiling secure-port v",
    ),
    ("kubelet-arg", "v"),
];

/// The settings whose value belongs to one host, so that a large cluster would get a finding for each node.
const OF_ONE_HOST: [&str; 5] = ["advertise-address", "bind", "name", "node-external-ip", "node-ip"];

/// Adds the findings. Returns the flags with which a server of Kontiki does what the servers of the source did.
pub(super) fn report(survey: &SourceSurvey, findings: &mut ImportFindings) -> Vec<String> {
    let mut of_servers: BTreeMap<&str, Vec<String>> = BTreeMap::new();

    for host in &survey.hosts {
        for flag in k3s::flags(&host.options).iter().filter(|flag| !is_harmless(flag)) {
            describe(survey, host, flag, findings);

            if !host.is_server || !is_of_all_servers(flag) {
                continue;
            }

            let (name, value) = flag.setting();
            let values = of_servers.entry(name).or_default();

            if k3s::LISTS.contains(&name) {
                values.extend(value.split(',').map(|item| item.trim().to_owned()));
            } else {
                *values = vec![value.to_owned()];
            }
        }
    }

    let all = of_servers
        .iter()
        .flat_map(|(name, values)| values.iter().map(move |value| argument(name, value)));

    let mut arguments: Vec<String> = all.flatten().collect();
    arguments.sort();
    arguments.dedup();
    arguments
}

fn describe(survey: &SourceSurvey, host: &SourceHost, flag: &K3sFlag, findings: &mut ImportFindings) {
    let own = survey.distribution.unwrap_or("the source");
    let (program, name) = flag.key.split_once("-arg:").unwrap_or((own, &flag.key));

    // Other values may be secrets.
    let shows_value =
        name == "disable" || name.ends_with("admission-plugins") || name == "authorization-mode";

    let name = if shows_value {
        format!("{name}={}", flag.value)
    } else {
        name.to_owned()
    };

    let (setting, value) = flag.setting();
    let remark = flag.row.remark;

    let (entry, instead) = match flag.row.action {
        "node" => {
            let value = if OF_ONE_HOST.contains(&setting) {
                "VALUE"
            } else {
                value
            };

            let Some(argument) = argument(setting, value) else {
                return;
            };

            (
                FLAG_WITH_COUNTERPART,
                if remark.is_empty() {
                    argument
                } else {
                    format!("{argument}; {remark}")
                },
            )
        }
        "kubelet" => (FLAG_OF_KUBELET, setting.to_owned()),
        "manual" => (FLAG_WITHOUT_COUNTERPART, remark.to_owned()),
        // The settings of the cluster are carried over, and the other flags need nothing.
        _ => return,
    };

    findings.add(entry, &[&name, program, &instead], Some(&host.name));
}

/// A setting as a word of the command line. A switch that is off has none.
fn argument(name: &str, value: &str) -> Option<String> {
    match (name, value) {
        ("no-agent" | "disable-force-detach-on-timeout", _) => (value == "true").then(|| format!("--{name}")),
        _ => Some(format!("--{name}={value}")),
    }
}

fn is_of_all_servers(flag: &K3sFlag) -> bool {
    let component = flag.key.split_once(':').map_or("", |(component, _)| component);

    let is_shared = match flag.setting() {
        // k3s can switch these off on some of its servers.
        ("disable", part) => part != "scheduler" && part != "controllers",
        ("cni" | "port" | "tls-san", _) => true,
        (name, _) => {
            [API_SERVER, CONTROLLERS, SCHEDULER].contains(&component) && !OF_ONE_HOST.contains(&name)
        }
    };

    flag.row.action == "node" && is_shared
}

fn is_harmless(K3sFlag { key, value, .. }: &K3sFlag) -> bool {
    let (component, name) = key.split_once(':').unwrap_or(("", key));
    let whole = format!("{name}={value}");

    let matches = |pattern: &str| {
        let text = if pattern.contains('=') { &whole } else { name };

        match pattern.split_once('*').filter(|_| name != "controllers") {
            // A list of files has more than the one that the pattern describes.
            Some((start, end)) => text.starts_with(start) && text.ends_with(end) && !text.contains(','),
            None => pattern == text,
        }
    };

    let lists = HARMLESS.iter().filter(|(known, _)| *known == component);

    lists
        .flat_map(|(_, patterns)| patterns.split_whitespace())
        .any(matches)
}
