//! Checks whether a resized pod fits on its node. The validation of the pod checks the resize itself.
//!
//! Upstream: `plugin/pkg/admission/podresize`.

use api_objects::pod_resources::quantities::{Basis, Resources, requests};
use serde_json::Value;

use crate::quantity::{self, Quantity};
use crate::tree::{map_at, str_at};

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
    let os = labels.and_then(|labels| labels.get(OS_LABEL)).and_then(Value::as_str).unwrap_or("linux");
    if os != "linux" {
        let name = str_at(node, "metadata.name");
        let text = format!("pod resize is only supported on linux nodes, node {name:?} is {os:?}");
        return Err(FitError { text, reason: "UnsupportedPlatform" });
    }
    let wanted = requests(pod, Basis::Spec);
    let short: Vec<String> =
        [("cpu", Quantity::milli_value as fn(&Quantity) -> i64), ("memory", Quantity::value)]
            .into_iter()
            .filter_map(|(name, number)| shortage(&wanted, node, name, number))
            .collect();
    if short.is_empty() {
        return Ok(());
    }
    let text = format!("node didn't have enough allocatable resources: {}", short.join("; "));
    Err(FitError { text, reason: "NodeCapacity" })
}

fn shortage(wanted: &Resources, node: &Value, name: &str, number: fn(&Quantity) -> i64) -> Option<String> {
    let wanted = wanted.get(name)?;
    let have = map_at(node, "status.allocatable")
        .and_then(|all| all.get(name))
        .map_or_else(|| quantity::of(&Value::from("0")), quantity::of);
    (*wanted > have).then(|| format!("{name}, requested: {}, allocatable: {}", number(wanted), number(&have)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check_fit(cpu: &str, memory: &str, os: &str, expect: &str) {
        let pod = json!({"spec": {"containers": [{"resources": {"requests": {"cpu": cpu, "memory": memory}}}], "overhead": {"cpu": "500m"}}});
        let node = json!({"metadata": {"name": "n", "labels": {OS_LABEL: os}}, "status": {"allocatable": {"cpu": "2", "memory": "1Gi"}}});
        let got = check(&pod, &node)
            .map_or_else(|error| format!("{}: {}", error.reason, error.text), |()| "fits".to_owned());
        assert_eq!(got, expect, "{cpu} {memory} {os}");
    }

    #[test]
    fn a_resized_pod_must_fit_on_its_node() {
        check_fit("1500m", "1Gi", "linux", "fits");
        let short = "NodeCapacity: node didn't have enough allocatable resources: ";
        check_fit("1600m", "1", "linux", &format!("{short}cpu, requested: 2100, allocatable: 2000"));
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
