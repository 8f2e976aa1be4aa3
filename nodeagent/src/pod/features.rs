//! Refuses pods that ask for something that this node cannot do.
//!
//! Upstream: `pkg/kubelet/lifecycle`.

use k8s_openapi::api::core::v1::{AppArmorProfile, Pod};

use crate::container::security;
use crate::model::failure::{PodFailure, PodFailureReason};
use crate::model::spec;

/// The label that selects the operating system.
const OS_LABEL: &str = "kubernetes.io/os";

/// The optional features that the node supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeFeatures {
    /// The runtime can leave out the groups of the image.
    pub strict_groups: bool,
    /// The kernel enforces AppArmor profiles.
    pub app_armor: bool,
}

/// Whether the kernel enforces AppArmor profiles.
pub fn has_app_armor() -> bool {
    let enabled = std::fs::read_to_string("/sys/module/apparmor/parameters/enabled");
    enabled.is_ok_and(|text| text.starts_with('Y'))
}

/// Returns upstream's reason and message if the node cannot run the pod as it asks.
pub fn refusal(pod: &Pod, supported: NodeFeatures) -> Option<PodFailure> {
    let refuse = |reason: PodFailureReason, message: String| Some(PodFailure { reason, message });

    let of_label = pod
        .metadata
        .labels
        .as_ref()
        .and_then(|labels| labels.get(OS_LABEL));

    if of_label.is_some_and(|name| name != "linux") {
        let message = "Failed to admit pod as the `kubernetes.io/os` label doesn't match node label";

        return refuse(
            PodFailureReason::PodOsSelectorNodeLabelDoesNotMatch,
            message.to_owned(),
        );
    }

    if spec::spec(pod).os.as_ref().is_some_and(|os| os.name != "linux") {
        let message = "Failed to admit pod as the OS field doesn't match node OS";
        return refuse(PodFailureReason::PodOsNotSupported, message.to_owned());
    }

    let context = spec::spec(pod).security_context.as_ref();
    let policy = context.and_then(|context| context.supplemental_groups_policy.as_deref());

    if policy == Some("Strict") && !supported.strict_groups {
        let message = "SupplementalGroupsPolicy=Strict is not supported in this node";

        return refuse(
            PodFailureReason::SupplementalGroupsPolicyNotSupported,
            message.to_owned(),
        );
    }

    if let Some(why) = app_armor(pod, supported.app_armor) {
        return refuse(
            PodFailureReason::AppArmor,
            format!("Cannot enforce AppArmor: {why}"),
        );
    }

    None
}

fn app_armor(pod: &Pod, is_enabled: bool) -> Option<String> {
    let profiles: Vec<AppArmorProfile> = spec::containers(pod)
        .filter_map(|(_, container)| security::app_armor_profile(pod, container))
        .filter(|profile| profile.type_ != "Unconfined")
        .collect();

    if profiles.is_empty() {
        return None;
    }

    if !is_enabled {
        return Some("AppArmor is not enabled on the host".to_owned());
    }

    let is_nameless = |profile: &AppArmorProfile| {
        profile.type_ == "Localhost"
            && profile
                .localhost_profile
                .as_deref()
                .unwrap_or_default()
                .trim()
                .is_empty()
    };

    profiles
        .iter()
        .any(is_nameless)
        .then(|| "invalid empty AppArmor profile name".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::{Value, json};

    const ALL: NodeFeatures = NodeFeatures {
        strict_groups: true,
        app_armor: true,
    };

    const NONE: NodeFeatures = NodeFeatures {
        strict_groups: false,
        app_armor: false,
    };

    fn check(supported: NodeFeatures, spec: Value, expected: &str) {
        let mut tree = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c"}]}});

        tree["spec"]
            .as_object_mut()
            .expect("a map")
            .extend(spec.as_object().expect("a map").clone());

        let pod: Pod = json_tree::from_value(tree).expect("a pod");
        let refused = refusal(&pod, supported).map(|forced| format!("{}: {}", forced.reason, forced.message));
        assert_eq!(refused.unwrap_or_default(), expected, "{spec}");
    }

    #[test]
    fn pods_that_the_node_cannot_run_are_refused_with_upstreams_reason() {
        check(NONE, json!({}), "");

        check(
            ALL,
            json!({"os": {"name": "windows"}}),
            "PodOSNotSupported: Failed to admit pod as the OS field doesn't match node OS",
        );

        let strict = json!({"securityContext": {"supplementalGroupsPolicy": "Strict"}});
        check(ALL, strict.clone(), "");

        check(
            NONE,
            strict,
            "SupplementalGroupsPolicyNotSupported: SupplementalGroupsPolicy=Strict is not supported in this node",
        );

        let profile = json!({"securityContext": {"appArmorProfile": {"type": "RuntimeDefault"}}});
        check(ALL, profile.clone(), "");

        check(
            NONE,
            profile,
            "AppArmor: Cannot enforce AppArmor: AppArmor is not enabled on the host",
        );

        check(
            NONE,
            json!({"securityContext": {"appArmorProfile": {"type": "Unconfined"}}}),
            "",
        );
    }
}
