//! Profiles of a KubeSchedulerConfiguration, on two nodes of which a2 is half full.

use super::*;
use crate::scheduler::SchedulerConfig;

/// The result for a pod, or the reason why the profile is refused, starts with `expected`.
fn check(profile: Value, pod: &Pod, expected: &str) {
    let mut snapshot = SchedulerSnapshot::default();
    snapshot.put_node(node("a1", json!({ "status": { "allocatable": { "cpu": "3" } } })));
    snapshot.put_node(node("a2", json!({})));
    snapshot.place(ranked("x", 0, 2), "a2");
    let file = json!({ "apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration", "profiles": [profile] });

    let result = SchedulerConfig::read(&file, &|_| Err("no extenders".to_owned())).map_or_else(
        |why| why,
        |config| {
            result_with(
                &mut EquivalenceCache::default(),
                &config.profiles[0],
                pod,
                &snapshot,
            )
        },
    );

    assert!(result.starts_with(expected), "{profile}: {result}");
}

fn arguments(plugin: &str, args: Value) -> Value {
    json!({ "pluginConfig": [{ "name": plugin, "args": args }] })
}

fn without(point: &str, plugin: &str) -> Value {
    json!({ "plugins": { point: { "disabled": [{ "name": plugin }] } } })
}

#[test]
fn a_profile_changes_scores_filters_and_preemption() {
    let small = ranked("w", 0, 1);
    let strategy = |strategy| arguments("NodeResourcesFit", json!({ "scoringStrategy": strategy }));
    check(json!({}), &small, "a1");
    check(strategy(json!({ "type": "MostAllocated" })), &small, "a2");
    let shape = json!({ "shape": [{ "utilization": 50, "score": 0 }, { "utilization": 70, "score": 10 }] });

    check(
        strategy(json!({ "type": "RequestedToCapacityRatio", "requestedToCapacityRatio": shape })),
        &small,
        "a2",
    );

    let terms =
        json!([{ "matchFields": [{ "key": "metadata.name", "operator": "NotIn", "values": ["a1"] }] }]);

    let added = json!({ "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms } });

    check(
        arguments("NodeAffinity", json!({ "addedAffinity": added })),
        &small,
        "a2",
    );

    let large = ranked("w", 9, 4);
    check(json!({}), &large, "a2: -x");

    check(
        without("postFilter", "*"),
        &large,
        "0/2 nodes are available: 2 Insufficient cpu.",
    );

    check(without("multiPoint", "NodeResourcesFit"), &ranked("w", 0, 9), "a");

    let gpu = pod(
        "w",
        json!({ "containers": [{ "resources": { "requests": { "x.io/gpu": "1" } } }] }),
    );

    check(
        json!({}),
        &gpu,
        "0/2 nodes are available: 2 Insufficient x.io/gpu.",
    );

    check(
        arguments("NodeResourcesFit", json!({ "ignoredResourceGroups": ["x.io"] })),
        &gpu,
        "a1",
    );
}

#[test]
fn an_error_names_the_field() {
    let refused =
        |profile, expected: &str| check(profile, &ranked("w", 0, 1), &format!("profiles[0].{expected}"));

    let mut misspelled = arguments("VolumeBinding", json!({ "bindTimeout": 1 }));
    misspelled["name"] = json!("a");

    let both = "unknown field `profiles[0].name` (nearest: `schedulerName`); \
        unknown field `profiles[0].pluginConfig[0].args.bindTimeout` (nearest: `bindTimeoutSeconds`)";

    check(misspelled, &ranked("w", 0, 1), both);

    refused(
        json!({ "percentageOfNodesToScore": 101 }),
        "percentageOfNodesToScore: must be a number from 0 to 100",
    );

    refused(
        without("score", "Coscheduling"),
        "plugins.score.disabled[0].name: unknown variant `Coscheduling`",
    );

    refused(
        without("multiPoint", "DefaultBinder"),
        "plugins.multiPoint.disabled[0].name: this plugin cannot be disabled",
    );

    refused(
        arguments("ImageLocality", json!({})),
        "pluginConfig[0].args: this plugin has no arguments",
    );

    refused(
        arguments("PodTopologySpread", json!({ "defaultConstraints": [{}] })),
        "pluginConfig[0].args.defaultingType: must be List",
    );
}
