//! `/configz`: the settings of the agent, in the form of upstream's KubeletConfiguration.
//!
//! Upstream: `k8s.io/component-base/configz`.

use axum::extract::State;
use axum::response::Response;
use json_tree::{Value, json};

use super::extract::RunningAgent;
use super::reply;
use crate::AgentOptions;

pub async fn configz(State(agent): State<RunningAgent>) -> Response {
    let mut all = configuration(&agent.context.options);

    for (name, value) in &agent.context.options.kubelet.written {
        // Flags may have replaced the value of the file. The sum of both reservations is shown as kubeReserved.
        if all.get(name).is_none() && name != "systemReserved" {
            all[name] = value.clone();
        }
    }

    reply::json(&json!({ "kubeletconfig": all }))
}

/// Returns the settings that the agent has. Fields without a counterpart are left out.
fn configuration(options: &AgentOptions) -> Value {
    let reserved = options.reserved;

    json!({
        "kind": "KubeletConfiguration",
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "enableServer": options.tls.is_some(),
        "address": options.listen.ip(),
        "port": options.listen.port(),
        "authentication": {
            "x509": {},
            "webhook": { "enabled": true, "cacheTTL": "2m0s" },
            "anonymous": { "enabled": false },
        },
        "authorization": {
            "mode": "Webhook",
            "webhook": { "cacheAuthorizedTTL": "5m0s", "cacheUnauthorizedTTL": "30s" },
        },
        "clusterDomain": options.cluster_domain,
        "clusterDNS": options.cluster_dns,
        "maxPods": options.max_pods,
        "seccompDefault": options.kubelet.seccomp_default,
        "podPidsLimit": options.kubelet.pod_pids_limit,
        "podCIDR": options.pod_cidrs.join(","),
        "resolvConf": options.resolv_conf,
        "containerRuntimeEndpoint": options.runtime_endpoint,
        "kubeReserved": {
            "cpu": format!("{}m", reserved.cpu_millis),
            "memory": reserved.memory_bytes.to_string(),
            "ephemeral-storage": reserved.disk_bytes.to_string(),
        },
    })
}
