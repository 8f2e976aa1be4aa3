//! The annotations that limit the bandwidth of a pod. The runtime passes them to a CNI plugin; the agent checks them, and
//! warns if no plugin gets them.
//!
//! Upstream: `pkg/util/bandwidth`.

use std::ops::RangeInclusive;

use k8s_openapi::api::core::v1::Pod;

use crate::context::AgentContext;
use crate::events::EventType;
use crate::model::spec;
use crate::runtime::report::RuntimeReport;
use crate::runtime::shaping;

const ANNOTATIONS: [&str; 2] = [
    "kubernetes.io/ingress-bandwidth",
    "kubernetes.io/egress-bandwidth",
];

/// The bits per second that runtimes accept.
const RATES: RangeInclusive<i64> = 1_000..=1_000_000_000_000_000;

/// Checks the annotations before a sandbox is created. containerd could not remove a sandbox with an invalid one.
pub async fn check(context: &AgentContext, pod: &Pod) -> Result<(), String> {
    let Some(name) = ANNOTATIONS
        .into_iter()
        .find(|name| spec::annotation(pod, name).is_some())
    else {
        return Ok(());
    };

    let lacking;

    let why = if spec::host_network(pod) {
        "the pod uses the network of its host"
    } else {
        validate(pod)?;

        // The status that the agent has may be older than the last change of the CNI configuration.
        match RuntimeReport::of(&context.runtime.status().await.unwrap_or_default()).limits_bandwidth {
            Some(true) => return Ok(()),
            _ if context.options.cni_conf_dir.is_some() && !shaping::missing_modules().is_empty() => {
                let modules = shaping::missing_modules().join(", ");

                lacking =
                    format!("the kernel lacks the modules {modules}; install them, and create the pod again");

                &lacking
            }
            Some(false) if context.options.cni_conf_dir.is_some() => {
                "the CNI configuration of this node has no plugin for it; install the plugin bandwidth beside bridge"
            }
            Some(false) => {
                "the CNI configuration of this node has no plugin for it, unless the network reads the annotation itself"
            }
            None => {
                "the container runtime does not say whether its CNI configuration has the plugin bandwidth"
            }
        }
    };

    let message = format!("The node cannot guarantee the limit in {name}: {why}");

    context
        .recorder
        .pod(pod, EventType::Warning, "BandwidthNotLimited", message);

    Ok(())
}

fn validate(pod: &Pod) -> Result<(), String> {
    for name in ANNOTATIONS {
        if let Some(text) = spec::annotation(pod, name)
            && !values::quantity::whole(text).is_some_and(|rate| RATES.contains(&rate))
        {
            return Err(format!(
                "the annotation {name} is {text:?}; it must be bits per second from 1k to 1P, such as 10M"
            ));
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn a_rate_is_a_quantity_from_1k_to_1p() {
        let is_valid = |text: &str| {
            let pod = json!({"metadata": {"annotations": {"kubernetes.io/egress-bandwidth": text}}});
            validate(&json_tree::from_value(pod).expect("a pod")).is_ok()
        };

        assert_eq!(["1k", "10M", "1.5Gi", "1P"].map(is_valid), [true; 4]);

        assert_eq!(
            ["", "999", "10m", "-1M", "2P", "10Mbit"].map(is_valid),
            [false; 6]
        );
    }
}
