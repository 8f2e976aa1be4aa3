//! The findings about a container runtime that accepts connections, from the report of its node.

use kontiki_cluster::node_report::{NodeReport, RuntimeTrouble};

use super::outcome::{FindingObject, quoted};
use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;

pub(super) fn findings(about: FindingObject<'_>, report: &NodeReport) -> Vec<HealthFinding> {
    let finding = |(trouble, detail): (&RuntimeTrouble, &String)| {
        let (name, state, fix) = wording(*trouble)?;
        Some(about.finding(name, format!("{state}: {}", quoted(detail)), fix))
    };

    report.runtime.iter().filter_map(finding).collect()
}

fn wording(trouble: RuntimeTrouble) -> Option<(FindingName, &'static str, &'static str)> {
    Some(match trouble {
        RuntimeTrouble::NoSandbox => (
            FindingName::NodeStartsNoPods,
            "cannot start the sandbox of any pod",
            "on its host: sudo kontiki check; if that finds nothing, restart containerd or the network plugin",
        ),
        RuntimeTrouble::Replaced => (
            FindingName::NodeRuntimeOutdated,
            "runs a container runtime whose program was replaced",
            "on its host, restart containerd or your other runtime, as in: sudo systemctl restart containerd",
        ),
        RuntimeTrouble::BrokenPackage => (
            FindingName::NodeRuntimeOutdated,
            "cannot restart containerd with the installed programs",
            "on its host, complete the installation of containerd and runc; this shows how: sudo kontiki check",
        ),
        RuntimeTrouble::Downgraded => (
            FindingName::NodeRuntimeOutdated,
            "does not restart containerd, because an older series may end its containers",
            "drain the node, then on its host: sudo systemctl restart kontiki-containerd",
        ),
        RuntimeTrouble::DropIn => (
            FindingName::NodeRuntimeSettingsRefused,
            "does not apply settings of containerd",
            "on its host, correct the file in /etc/kontiki/containerd.d; this shows the whole error: sudo kontiki check",
        ),
        RuntimeTrouble::Unknown => return None,
    })
}

#[cfg(test)]
mod tests {
    use netproxy::views::UntypedObject;

    use super::*;

    #[test]
    fn the_details_of_a_node_never_enter_the_advice() {
        let text = r#"{"runtime": {"NoSandbox": "; evil", "Downgraded": "evil", "DropIn": "evil", "Later": "evil"}}"#;
        let report = serde_json::from_str(text).expect("a report");
        let node = UntypedObject::default();

        let found = findings(FindingObject::new("node", &node.metadata), &report);
        let names: Vec<&str> = found.iter().map(|finding| finding.name.as_str()).collect();

        assert_eq!(
            names,
            [
                "NodeStartsNoPods",
                "NodeRuntimeOutdated",
                "NodeRuntimeSettingsRefused"
            ]
        );
        assert!(
            found.iter().all(|finding| finding.what.ends_with("evil")),
            "{found:?}"
        );
        assert!(
            found.iter().all(|finding| !finding.fix.contains("evil")),
            "{found:?}"
        );
    }
}
