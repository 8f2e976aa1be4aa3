//! Derives the [`PodValidationOptions`] of an update: it relaxes each rule that the stored pod or template already violates.
//!
//! Upstream: `pkg/api/pod`.

use api_objects::pod_resources::is_huge_page;
use api_objects::pod_resources::quantities::is_sidecar;
use json_tree::Value;

use super::options::PodValidationOptions;
use super::resources::is_multiple_of_page;
use super::scheduling::has_invalid_node_value;
use super::selectors::{REQUIRED, label_keys, pod_affinity_terms};
use super::{annotations, security, volumes};
use crate::core::pod::containers::each;
use crate::field::FieldPath;
use crate::meta::annotation;
use crate::quantity;
use crate::selector::{SelectorValidationOptions, validate_label_selector};
use crate::tree::{at, bool_at, list_at, map_at, str_at};

impl PodValidationOptions {
    /// The rules for a new pod, or for a pod that replaces `old`.
    pub(crate) fn pod(old: Option<&Value>) -> PodValidationOptions {
        PodValidationOptions {
            is_pod: true,
            ..PodValidationOptions::template(old)
        }
    }

    /// The part of [`PodValidationOptions::pod`] that the annotations of `new` depend on. It does not read the containers.
    pub(crate) fn annotations(new: &Value, old: &Value) -> PodValidationOptions {
        PodValidationOptions {
            is_pod: true,
            any_deletion_cost: annotations::deletion_cost_error(old, &FieldPath::root()).is_some(),
            comparing_tolerations: annotation(new, annotations::TOLERATIONS).is_some()
                && compares(&old["spec"]),
            ..PodValidationOptions::default()
        }
    }

    /// The rules for a new template, or for a template that replaces `old`, which may also be a pod.
    pub(crate) fn template(old: Option<&Value>) -> PodValidationOptions {
        let Some(old) = old else {
            return PodValidationOptions::default();
        };

        let null = Value::Null;
        let spec = at(old, "spec").unwrap_or(&null);

        PodValidationOptions {
            is_pod: false,
            any_deletion_cost: annotations::deletion_cost_error(old, &FieldPath::root()).is_some(),
            any_affinity_values: has_bad_affinity_selector(spec),
            any_node_affinity_values: has_invalid_node_value(&spec["affinity"]["nodeAffinity"], REQUIRED),
            any_huge_pages: each(spec).any(has_odd_huge_pages) || odd_huge_pages(spec, "overhead"),
            any_spread_selectors: has_bad_spread_selector(spec),
            old_spread_keys: has_bad_spread_keys(spec),
            any_token_path: volumes::has_outside_token(spec),
            any_sysctls: security::has_shared_sysctl(spec),
            comparing_tolerations: compares(spec),
            users_with_host_network: bool_at(spec, "hostUsers") == Some(false)
                && bool_at(spec, "hostNetwork") == Some(true),
            users_with_devices: bool_at(spec, "hostUsers") == Some(false)
                && each(spec).any(|container| !list_at(container, "volumeDevices").is_empty()),
            any_selinux_change: at(spec, "securityContext.seLinuxChangePolicy").is_some(),
            restarting_init_resize: list_at(spec, "initContainers").iter().any(restarts_on_resize),
        }
    }
}

fn compares(spec: &Value) -> bool {
    list_at(spec, "tolerations")
        .iter()
        .any(|toleration| matches!(str_at(toleration, "operator"), "Lt" | "Gt"))
}

fn has_bad_affinity_selector(spec: &Value) -> bool {
    pod_affinity_terms(spec).any(|term| {
        ["labelSelector", "namespaceSelector"].iter().any(|name| {
            !validate_label_selector(
                term,
                name,
                SelectorValidationOptions::default(),
                &FieldPath::root(),
            )
            .is_empty()
        })
    })
}

fn has_bad_spread_selector(spec: &Value) -> bool {
    list_at(spec, "topologySpreadConstraints")
        .iter()
        .any(|constraint| {
            !validate_label_selector(
                constraint,
                "labelSelector",
                SelectorValidationOptions::default(),
                &FieldPath::root(),
            )
            .is_empty()
        })
}

fn has_bad_spread_keys(spec: &Value) -> bool {
    list_at(spec, "topologySpreadConstraints")
        .iter()
        .any(|constraint| !label_keys(constraint, &FieldPath::root()).is_empty())
}

fn has_odd_huge_pages(container: &Value) -> bool {
    ["resources.limits", "resources.requests"]
        .iter()
        .any(|list| odd_huge_pages(container, list))
}

fn odd_huge_pages(owner: &Value, list: &str) -> bool {
    map_at(owner, list)
        .into_iter()
        .flatten()
        .any(|(name, value)| is_huge_page(name) && !is_multiple_of_page(name, &quantity::of(value)))
}

fn restarts_on_resize(container: &Value) -> bool {
    !is_sidecar(container)
        && list_at(container, "resizePolicy")
            .iter()
            .any(|policy| str_at(policy, "restartPolicy") == "RestartContainer")
}
