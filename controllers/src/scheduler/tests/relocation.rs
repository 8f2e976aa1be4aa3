//! The nodes a1, a2 and b1 for pods whose volumes are moved. The letter of a node is its zone.

use super::*;
use crate::scheduler::relocation::PodRelocation;

/// Each pod is given by its node. It stays there, or another move takes it `to` a node, or it needs one (`to anywhere`).
/// Returns the nodes that fit.
fn fitting(spec: &Value, pods: &str) -> String {
    let mut nodes = vec!["a1", "a2", "b1"];
    let mut snapshot = SchedulerSnapshot::default();

    nodes
        .iter()
        .for_each(|name| snapshot.put_node(node(name, json!({}))));

    let mut relocation = PodRelocation {
        pods: Vec::new(),
        arriving: Vec::new(),
    };

    for (number, word) in pods.split(", ").enumerate() {
        let (from, to) = word.split_once(" to ").unwrap_or((word, ""));
        let mut spec = spec.clone();

        merge(
            &mut spec,
            json!({"nodeName": from, "volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]}),
        );

        let pod = pod(&format!("d{number}"), spec);
        snapshot.place(Arc::clone(&pod), from);

        match to {
            "" => {}
            "anywhere" => relocation.pods.push(pod),
            _ => relocation.arriving.push((pod, to.to_owned())),
        }
    }

    for index in 0..relocation.pods.len() {
        let rejections = relocation.rejections(index, &Arc::default(), &snapshot);
        nodes.retain(|name| !rejections.contains_key(*name));
    }

    nodes.join(" ")
}

#[test]
fn a_pod_avoids_its_peers_but_not_itself() {
    let apart = |key: &str| {
        let terms = json!([{"topologyKey": key, "labelSelector": {"matchLabels": {"app": "d"}}}]);
        json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}})
    };

    assert_eq!(
        fitting(&apart("kubernetes.io/hostname"), "a1 to anywhere, a2"),
        "a1 b1"
    );
    assert_eq!(
        fitting(&apart("kubernetes.io/hostname"), "a1 to anywhere, a2 to b1"),
        "a1 a2"
    );
    assert_eq!(fitting(&apart("zone"), "a1 to anywhere, b1"), "a1 a2");
}

#[test]
fn pods_that_move_at_one_time_need_the_sum_of_their_requests() {
    assert_eq!(fitting(&cpu("2"), "a1 to anywhere, a2"), "a1 a2 b1");
    assert_eq!(fitting(&cpu("2"), "a1 to anywhere, a1 to anywhere, a2"), "a1 b1");
    assert_eq!(fitting(&cpu("2"), "a1 to anywhere, a1 to a2, a2"), "a1 b1");
}
