//! Checks whether a resized pod fits on its node. The validation of the pod checks the resize itself.
//!
//! Upstream: `plugin/pkg/admission/podresize`, `k8s.io/component-helpers/nodedeclaredfeatures`.

use api_objects::pod_resources::quantities::{ResizeBasis, ResourceQuantities, requests, resources_at};
use json_tree::Value;

use crate::quantity::{self, Quantity};
use crate::tree::{list_at, map_at, str_at, strings_at};

/// The label with the node's operating system.
const OS_LABEL: &str = "kubernetes.io/os";

/// The reason why a resized pod does not fit on its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FitError {
    /// The text of the 403 response.
    pub text: String,
    /// The reason in the Status cause.
    pub reason: &'static str,
}

/// Checks a resized pod against its node.
pub fn check(pod: &Value, node: &Value) -> Result<(), FitError> {
    let labels = map_at(node, "metadata.labels");

    let os = labels
        .and_then(|labels| labels.get(OS_LABEL))
        .and_then(Value::as_str)
        .unwrap_or("linux");

    if os != "linux" {
        let name = str_at(node, "metadata.name");
        let text = format!("pod resize is only supported on linux nodes, node {name:?} is {os:?}");

        return Err(FitError {
            text,
            reason: "UnsupportedPlatform",
        });
    }

    let wanted = requests(pod, ResizeBasis::Spec);

    let short: Vec<String> = [
        ("cpu", Quantity::milli_value as fn(&Quantity) -> i64),
        ("memory", Quantity::value),
    ]
    .into_iter()
    .filter_map(|(name, number)| shortage(&wanted, node, name, number))
    .collect();

    if short.is_empty() {
        return Ok(());
    }

    let text = format!(
        "node didn't have enough allocatable resources: {}",
        short.join("; ")
    );

    Err(FitError {
        text,
        reason: "NodeCapacity",
    })
}

/// The features that a resize needs and its node does not declare. A node that declares none has an agent from before the
/// declarations, which accepts every resize.
pub fn missing_features(pod: &Value, old: &Value, node: &Value) -> Vec<&'static str> {
    let differs = |new: &Value, old: &Value| {
        ["resources.limits", "resources.requests"]
            .iter()
            .any(|list| resources_at(new, list) != resources_at(old, list))
    };

    let mut init = list_at(pod, "spec.initContainers")
        .iter()
        .zip(list_at(old, "spec.initContainers"));

    let needs = [
        (
            "InPlacePodLevelResourcesVerticalScaling",
            differs(&pod["spec"], &old["spec"]),
        ),
        (
            "InPlacePodVerticalScalingInitContainers",
            init.any(|(new, old)| old["restartPolicy"] != "Always" && differs(new, old)),
        ),
    ];

    let declared = strings_at(node, "status.declaredFeatures");
    let is_missing = |name: &&str| !declared.is_empty() && !declared.contains(name);

    needs
        .into_iter()
        .filter(|(_, is_needed)| *is_needed)
        .map(|(name, _)| name)
        .filter(is_missing)
        .collect()
}

fn shortage(
    wanted: &ResourceQuantities,
    node: &Value,
    name: &str,
    number: fn(&Quantity) -> i64,
) -> Option<String> {
    let wanted = wanted.get(name)?;

    let have = map_at(node, "status.allocatable")
        .and_then(|all| all.get(name))
        .map_or_else(|| quantity::of(&Value::from("0")), quantity::of);

    (*wanted > have).then(|| {
        format!(
            "{name}, requested: {}, allocatable: {}",
            number(wanted),
            number(&have)
        )
    })
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    fn check_fit(cpu: &str, memory: &str, os: &str, expect: &str) {
        let pod = json!({"spec": {"containers": [{"resources": {"requests": {"cpu": cpu, "memory": memory}}}], "overhead": {"cpu": "500m"}}});
        let node = json!({"metadata": {"name": "n", "labels": {OS_LABEL: os}}, "status": {"allocatable": {"cpu": "2", "memory": "1Gi"}}});

        let got = check(&pod, &node).map_or_else(
            |error| format!("{}: {}", error.reason, error.text),
            |()| "fits".to_owned(),
        );

        assert_eq!(got, expect, "{cpu} {memory} {os}");
    }

    #[test]
    fn a_resize_needs_the_features_of_what_it_changes() {
        let pod = |[whole, init, sidecar]: [&str; 3]| {
            let cpu = |amount: &str| json!({"requests": {"cpu": amount}});

            let init = [
                json!({"resources": cpu(init)}),
                json!({"restartPolicy": "Always", "resources": cpu(sidecar)}),
            ];

            json!({"spec": {"resources": cpu(whole), "initContainers": init}})
        };

        let whole = "InPlacePodLevelResourcesVerticalScaling";
        let init = "InPlacePodVerticalScalingInitContainers";

        for (amounts, declared, expected) in [
            (["2", "2", "2"], vec!["Other"], vec![whole, init]),
            (["2", "2", "2"], vec![whole], vec![init]),
            (["1000m", "1", "2"], vec!["Other"], vec![]),
            (["2", "2", "2"], vec![], vec![]),
        ] {
            let node = json!({"status": {"declaredFeatures": declared}});

            assert_eq!(
                missing_features(&pod(amounts), &pod(["1"; 3]), &node),
                expected,
                "{amounts:?}"
            );
        }
    }

    #[test]
    fn a_resized_pod_must_fit_on_its_node() {
        check_fit("1500m", "1Gi", "linux", "fits");
        let short = "NodeCapacity: node didn't have enough allocatable resources: ";

        check_fit(
            "1600m",
            "1",
            "linux",
            &format!("{short}cpu, requested: 2100, allocatable: 2000"),
        );

        check_fit(
            "2",
            "2Gi",
            "linux",
            &format!(
                "{short}cpu, requested: 2500, allocatable: 2000; memory, requested: 2147483648, allocatable: 1073741824"
            ),
        );

        let text =
            "UnsupportedPlatform: pod resize is only supported on linux nodes, node \"n\" is \"windows\"";

        check_fit("1", "1", "windows", text);
    }
}
