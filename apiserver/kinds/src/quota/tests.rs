//! Resource quotas: admission of writes, the usage of objects, and recounting.

use json_tree::json;

use super::*;

fn now() -> Timestamp {
    "2026-01-01T00:00:00Z".parse().expect("a time")
}

fn create<'a>(group: &'a str, plural: &'a str, object: &'a Value) -> QuotaRequest<'a> {
    QuotaRequest {
        group,
        plural,
        sub: Subresource::None,
        object,
        old: None,
        related: &Unrelated,
        now: now(),
    }
}

struct Unrelated;

impl RelatedObjects for Unrelated {
    fn extended_resource(&self, _: &str) -> Option<String> {
        None
    }

    fn pod(&self, _: &str) -> Option<Value> {
        None
    }

    fn claims_of(&self, _: &str) -> Vec<Value> {
        Vec::new()
    }
}

fn quota(hard: Value, used: Value) -> Value {
    json!({"metadata": {"name": "q"}, "spec": {"hard": hard}, "status": {"hard": hard, "used": used}})
}

fn outcome(quota: &Value, write: &QuotaRequest<'_>) -> String {
    match check(std::slice::from_ref(quota), write) {
        Ok(changes) => changes
            .iter()
            .map(|(_, quota)| quota["status"]["used"].to_string())
            .collect(),
        Err(text) => text,
    }
}

fn pod(requests: Value) -> Value {
    json!({"spec": {"containers": [{"name": "c", "resources": {"requests": requests}}]}})
}

#[test]
fn a_write_adds_to_the_usage_or_is_rejected() {
    let hard = json!({"pods": "2", "requests.cpu": "1"});

    let check = |used: Value, pod: Value, expected: &str| {
        assert_eq!(
            outcome(&quota(hard.clone(), used), &create("", "pods", &pod)),
            expected
        );
    };

    let used = || json!({"pods": "1", "requests.cpu": "500m"});

    check(
        used(),
        pod(json!({"cpu": "500m"})),
        r#"{"pods":"2","requests.cpu":"1"}"#,
    );

    check(
        used(),
        pod(json!({"cpu": "600m"})),
        "exceeded quota: q, requested: requests.cpu=600m, used: requests.cpu=500m, limited: requests.cpu=1",
    );

    check(
        json!({"pods": "2", "requests.cpu": "1"}),
        pod(json!({"cpu": "1"})),
        "exceeded quota: q, requested: pods=1,requests.cpu=1, used: pods=2,requests.cpu=1, limited: pods=2,requests.cpu=1",
    );

    check(
        used(),
        pod(json!({})),
        "failed quota: q: must specify requests.cpu for: c",
    );

    check(
        json!({"pods": "1"}),
        pod(json!({"cpu": "1"})),
        "status unknown for quota: q, resources: pods,requests.cpu",
    );
}

#[test]
fn an_update_adds_the_difference() {
    let service = |ty: &str| json!({"spec": {"type": ty, "ports": [{"port": 1}, {"port": 2}]}});
    let hard = json!({"services": "1", "services.nodeports": "2", "services.loadbalancers": "0"});
    let used = json!({"services": "1", "services.nodeports": "0", "services.loadbalancers": "0"});
    let quota = quota(hard, used);

    let check = |from: &str, to: &str, expected: &str| {
        let old = service(from);
        let new = service(to);

        let write = QuotaRequest {
            old: Some(&old),
            ..create("", "services", &new)
        };

        assert_eq!(outcome(&quota, &write), expected);
    };

    check("ClusterIP", "ClusterIP", "");

    check(
        "ClusterIP",
        "NodePort",
        r#"{"services":"1","services.loadbalancers":"0","services.nodeports":"2"}"#,
    );

    check("NodePort", "ClusterIP", "");

    check(
        "NodePort",
        "LoadBalancer",
        "exceeded quota: q, requested: services.loadbalancers=1, used: services.loadbalancers=0, limited: services.loadbalancers=0",
    );
}

#[test]
fn objects_are_counted_by_resource_and_group() {
    let object = json!({});

    let check = |group: &str, plural: &str, name: &str, counted: bool| {
        let quota = quota(json!({name: "5"}), json!({name: "0"}));

        assert_eq!(
            !outcome(&quota, &create(group, plural, &object)).is_empty(),
            counted,
            "{plural} {name}"
        );
    };

    check("", "secrets", "secrets", true);
    check("", "secrets", "count/secrets", true);
    check("apps", "deployments", "count/deployments.apps", true);
    check("apps", "deployments", "count/deployments", false);
    check("", "events", "count/events", false);
    check("events.k8s.io", "events", "count/events.events.k8s.io", false);
    check("example.com", "events", "count/events.example.com", true);
    check("example.com", "bindings", "count/bindings.example.com", true);

    check(
        "resource.k8s.io",
        "resourceclaims",
        "count/resourceclaims.resource.k8s.io",
        true,
    );

    check("", "services", "count/services", true);
    check("", "pods", "count/pods", true);
}

#[test]
fn scopes_restrict_a_quota_to_some_pods() {
    let check = |spec: Value, pod: Value, covered: bool| {
        let mut quota = quota(json!({"pods": "9"}), json!({"pods": "0"}));
        quota["spec"]["scopeSelector"] = json!({"matchExpressions": [spec]});

        assert_eq!(
            !outcome(&quota, &create("", "pods", &pod)).is_empty(),
            covered,
            "{spec} {pod}"
        );
    };

    let scope = |name: &str| json!({"scopeName": name, "operator": "Exists"});
    let busy = || pod(json!({"cpu": "1"}));
    check(scope("BestEffort"), pod(json!({})), true);
    check(scope("BestEffort"), busy(), false);
    check(scope("NotBestEffort"), busy(), true);
    let limited = json!({"spec": {"activeDeadlineSeconds": 5, "containers": []}});
    check(scope("Terminating"), limited.clone(), true);
    check(scope("NotTerminating"), limited, false);
    let important = json!({"spec": {"priorityClassName": "high", "containers": []}});
    let class = |operator: &str, values: Value| json!({"scopeName": "PriorityClass", "operator": operator, "values": values});
    check(class("In", json!(["high"])), important.clone(), true);
    check(class("In", json!(["high"])), busy(), false);
    check(class("NotIn", json!(["high"])), busy(), true);
    check(class("Exists", json!([])), important.clone(), true);
    check(class("DoesNotExist", json!([])), important, false);
    check(scope("CrossNamespacePodAffinity"), busy(), false);
}

#[test]
fn an_update_can_move_a_pod_into_a_scope() {
    let mut quota = quota(json!({"pods": "1"}), json!({"pods": "0"}));
    quota["spec"]["scopes"] = json!(["Terminating"]);
    let old = pod(json!({}));
    let new = json!({"spec": {"activeDeadlineSeconds": 5, "containers": []}});

    let write = QuotaRequest {
        old: Some(&old),
        ..create("", "pods", &new)
    };

    assert_eq!(outcome(&quota, &write), r#"{"pods":"1"}"#);
}

/// A list of pods, and the number of objects of every other resource.
struct Namespace(Vec<Value>, Option<u64>);

impl CountedObjects for Namespace {
    fn objects(&self, _group: &str, plural: &str) -> Vec<&Value> {
        if plural == "pods" {
            self.0.iter().collect()
        } else {
            Vec::new()
        }
    }

    fn count(&self, _group: &str, _plural: &str) -> Option<u64> {
        self.1
    }

    fn failed(&self) -> &[(String, String)] {
        &[]
    }
}

#[test]
fn recounting_returns_the_actual_usage() {
    let ended = json!({"spec": {"containers": []}, "status": {"phase": "Succeeded"}});
    let stuck = json!({"metadata": {"deletionTimestamp": "2025-12-31T23:00:00Z", "deletionGracePeriodSeconds": 30}, "spec": {}});

    let pods = || {
        vec![
            pod(json!({"cpu": "300m"})),
            pod(json!({"cpu": "1"})),
            ended.clone(),
            stuck.clone(),
        ]
    };

    let hard = json!({"pods": "5", "requests.cpu": "2", "count/pods": "9", "count/jobs.batch": "1", "secrets": "3", "services": "1"});
    let quota = quota(hard.clone(), json!({}));
    let status = recount(&quota, &Namespace(pods(), Some(7)), now());

    assert_eq!(
        status,
        json!({"hard": hard, "used": {"pods": "2", "requests.cpu": "1300m", "count/pods": "4", "count/jobs.batch": "7", "secrets": "7", "services": "0"}})
    );

    let unknown = recount(&quota, &Namespace(pods(), None), now());

    assert_eq!(
        unknown["used"],
        json!({"pods": "2", "requests.cpu": "1300m", "count/pods": "4", "services": "0"})
    );
}

#[test]
fn a_claim_also_counts_for_its_storage_class() {
    let claim =
        json!({"spec": {"storageClassName": "gold", "resources": {"requests": {"storage": "1500m"}}}});

    let used = usage("", "persistentvolumeclaims", &claim, &Unrelated, now());

    let printed: Vec<String> = used
        .iter()
        .map(|(name, amount)| format!("{name}={amount}"))
        .collect();

    assert_eq!(
        printed,
        [
            "count/persistentvolumeclaims=1",
            "gold.storageclass.storage.k8s.io/persistentvolumeclaims=1",
            "gold.storageclass.storage.k8s.io/requests.storage=2",
            "persistentvolumeclaims=1",
            "requests.storage=2",
        ]
    );
}

/// Objects by their plural name, and the resources that could not be listed.
struct Listed(Value, Vec<(String, String)>);

impl CountedObjects for Listed {
    fn objects(&self, _group: &str, plural: &str) -> Vec<&Value> {
        self.0[plural].as_array().into_iter().flatten().collect()
    }

    fn count(&self, _group: &str, plural: &str) -> Option<u64> {
        self.0[plural].as_array().map(|items| items.len() as u64)
    }

    fn failed(&self) -> &[(String, String)] {
        &self.1
    }
}

fn recounted(hard: Value, objects: Value) -> Value {
    recount(&quota(hard, json!({})), &Listed(objects, Vec::new()), now())["used"].take()
}

#[test]
fn what_is_unknown_or_unreadable_does_not_count_as_zero() {
    assert_eq!(
        recounted(json!({"example.com/odd": "1", "pods": "1"}), json!({})),
        json!({"pods": "0"})
    );

    let hard =
        json!({"pods": "5", "services": "5", "count/pots.example.com": "5", "count/pans.example.com": "5"});

    let quota = quota(
        hard,
        json!({"pods": "3", "services": "3", "count/pots.example.com": "3"}),
    );

    let failed = [("", "services"), ("example.com", "pots"), ("example.com", "pans")];

    let listed = Listed(
        json!({}),
        failed
            .map(|(group, plural)| (group.to_owned(), plural.to_owned()))
            .to_vec(),
    );

    assert_eq!(
        recount(&quota, &listed, now())["used"],
        json!({"pods": "0", "services": "3", "count/pots.example.com": "3"})
    );
}

const GPUS: &str = "gpu.deviceclass.resource.k8s.io/devices";

fn gpus(count: i64) -> Value {
    json!({"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": count})
}

#[test]
fn a_resource_claim_counts_the_most_devices_that_it_can_get() {
    let check = |requests: Value, expected: &str| {
        let claim = json!({"spec": {"devices": {"requests": requests}}});

        assert_eq!(
            recounted(json!({GPUS: "2"}), json!({"resourceclaims": [claim]}))[GPUS],
            expected
        );
    };

    check(json!([{"exactly": gpus(2)}, {"exactly": gpus(3)}]), "5");

    check(
        json!([{"exactly": {"deviceClassName": "gpu", "allocationMode": "All"}}]),
        "32",
    );

    check(
        json!([{"firstAvailable": [gpus(1), gpus(4), {"deviceClassName": "nic", "count": 9}]}]),
        "4",
    );

    check(json!([{"exactly": {"deviceClassName": "nic", "count": 9}}]), "0");
}

#[test]
fn devices_count_once_as_extended_resources() {
    let named = "requests.example.com/gpu";
    let implicit = "requests.deviceclass.resource.kubernetes.io/gpu";
    let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true});

    let claim = |name: &str, count: i64, is_extended: bool| {
        let annotations = json!({"resource.kubernetes.io/extended-resource-claim": is_extended.to_string()});

        json!({"metadata": {"name": name, "annotations": annotations, "ownerReferences": [owner]},
            "spec": {"devices": {"requests": [{"exactly": gpus(count)}]}}})
    };

    let check = |claims: Value, (uid, in_status): (&str, &str), expected: [&str; 2]| {
        let mut pod = pod(json!({"example.com/gpu": "2"}));
        pod["metadata"] = json!({"name": "p", "uid": uid});
        pod["status"] = json!({"extendedResourceClaimStatus": {"resourceClaimName": in_status}});
        let class = json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "example.com/gpu"}});
        let objects = json!({"pods": [pod], "deviceclasses": [class], "resourceclaims": claims});
        let used = recounted(json!({named: "9", implicit: "9"}), objects);

        assert_eq!(
            used,
            json!({named: expected[0], implicit: expected[1]}),
            "{claims} {uid} {in_status}"
        );
    };

    check(json!([claim("a", 2, true)]), ("u", ""), ["2", "2"]);
    check(json!([claim("a", 2, true)]), ("u", "deleted"), ["2", "2"]);
    check(json!([claim("a", 2, false)]), ("u", ""), ["4", "2"]);
    check(json!([claim("a", 2, true)]), ("other", ""), ["4", "2"]);

    check(
        json!([claim("a", 2, true), claim("b", 1, true)]),
        ("u", ""),
        ["3", "3"],
    );

    check(
        json!([claim("a", 2, true), claim("b", 1, true)]),
        ("u", "b"),
        ["4", "3"],
    );
}

#[test]
fn pods_use_what_their_containers_have_or_what_they_request_as_a_whole() {
    let check = |pod: Value, name: &str, expected: &str| {
        assert_eq!(
            recounted(json!({name: "9"}), json!({"pods": [pod]}))[name],
            expected,
            "{pod}"
        );
    };

    let cpu = |amount: &str| json!({"requests": {"cpu": amount}});
    let mut shrinking = pod(json!({"cpu": "1"}));
    shrinking["status"] = json!({"containerStatuses": [{"name": "c", "resources": cpu("2")}]});
    check(shrinking, "requests.cpu", "2");

    // As in upstream, the pod-level amounts in the status do not count.
    let whole =
        json!({"spec": {"resources": cpu("3"), "overhead": {"cpu": "1"}}, "status": {"resources": cpu("8")}});

    check(whole, "cpu", "4");

    check(
        pod(json!({"hugepages-2Mi": "4Mi"})),
        "requests.hugepages-2Mi",
        "4Mi",
    );

    check(
        pod(json!({"ephemeral-storage": "1Ki"})),
        "ephemeral-storage",
        "1Ki",
    );
}

#[test]
fn a_growing_claim_is_charged_and_its_status_is_never_refused() {
    let claim = |size: &str, allocated: &str| json!({"spec": {"resources": {"requests": {"storage": size}}}, "status": {"allocatedResources": {"storage": allocated}}});
    let quota = quota(json!({"requests.storage": "3"}), json!({"requests.storage": "2"}));
    let old = claim("2", "2");

    let check = |sub, new: Value| {
        outcome(
            &quota,
            &QuotaRequest {
                sub,
                old: Some(&old),
                ..create("", "persistentvolumeclaims", &new)
            },
        )
    };

    assert_eq!(
        check(Subresource::None, claim("3", "2")),
        r#"{"requests.storage":"3"}"#
    );

    assert_eq!(check(Subresource::None, claim("1", "2")), "");
    assert!(check(Subresource::None, claim("4", "2")).starts_with("exceeded quota"));

    assert_eq!(
        check(Subresource::Status, claim("2", "5")),
        r#"{"requests.storage":"5"}"#
    );
}

#[test]
fn claims_are_in_the_scope_of_every_attributes_class_that_they_name() {
    let mut quota = quota(
        json!({"persistentvolumeclaims": "9"}),
        json!({"persistentvolumeclaims": "0"}),
    );

    let scope = json!({"scopeName": "VolumeAttributesClass", "operator": "In", "values": ["gold"]});
    quota["spec"]["scopeSelector"] = json!({"matchExpressions": [scope]});

    for (claim, is_covered) in [
        (json!({"spec": {"volumeAttributesClassName": "gold"}}), true),
        (
            json!({"status": {"currentVolumeAttributesClassName": "gold"}}),
            true,
        ),
        (
            json!({"status": {"modifyVolumeStatus": {"targetVolumeAttributesClassName": "gold"}}}),
            true,
        ),
        (json!({"spec": {"volumeAttributesClassName": "tin"}}), false),
    ] {
        assert_eq!(
            !outcome(&quota, &create("", "persistentvolumeclaims", &claim)).is_empty(),
            is_covered,
            "{claim}"
        );
    }
}

#[test]
fn only_what_a_write_uses_can_exceed_a_quota_and_never_by_a_negative_amount() {
    let exceeded = quota(
        json!({"pods": "9", "requests.example.com/gpu": "1"}),
        json!({"pods": "0", "requests.example.com/gpu": "2"}),
    );

    let admitted = |requests: Value| outcome(&exceeded, &create("", "pods", &pod(requests)));

    assert_eq!(
        admitted(json!({"example.com/gpu": "0"})),
        r#"{"pods":"1","requests.example.com/gpu":"2"}"#
    );

    assert_eq!(
        admitted(json!({"example.com/gpu": "-1"})),
        "quota usage is negative for resource(s): requests.example.com/gpu"
    );
}

#[test]
fn a_resize_is_charged_and_pod_level_resources_need_none_of_containers() {
    let quota = quota(json!({"cpu": "3"}), json!({"cpu": "1"}));
    let old = pod(json!({"cpu": "1"}));
    let new = pod(json!({"cpu": "3"}));

    let resize = QuotaRequest {
        sub: Subresource::Resize,
        old: Some(&old),
        ..create("", "pods", &new)
    };

    assert_eq!(outcome(&quota, &resize), r#"{"cpu":"3"}"#);
    let mut whole = pod(json!({}));
    whole["spec"]["resources"] = json!({"requests": {"cpu": "1"}});
    assert_eq!(outcome(&quota, &create("", "pods", &whole)), r#"{"cpu":"2"}"#);
}

#[test]
fn a_scope_selects_affinity_to_other_namespaces_and_no_other_kinds() {
    let hard = json!({"pods": "9", "count/secrets": "0"});
    let mut quota = quota(hard, json!({"pods": "0", "count/secrets": "0"}));
    quota["spec"]["scopes"] = json!(["CrossNamespacePodAffinity"]);
    let required = |term: Value| json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});

    let preferred =
        |term: Value| json!({"preferredDuringSchedulingIgnoredDuringExecution": [{"podAffinityTerm": term}]});

    for (affinity, is_covered) in [
        (
            json!({"podAffinity": required(json!({"topologyKey": "a"}))}),
            false,
        ),
        (
            json!({"podAffinity": required(json!({"namespaces": ["b"]}))}),
            true,
        ),
        (
            json!({"podAntiAffinity": preferred(json!({"namespaceSelector": {}}))}),
            true,
        ),
    ] {
        let pod = json!({"spec": {"affinity": affinity}});

        assert_eq!(
            !outcome(&quota, &create("", "pods", &pod)).is_empty(),
            is_covered,
            "{affinity}"
        );
    }

    assert_eq!(outcome(&quota, &create("", "secrets", &json!({}))), "");
    quota["spec"]["hard"] = json!({"count/secrets": "0"});

    assert_eq!(
        recount(&quota, &Secrets, now())["used"],
        json!({"count/secrets": "0"})
    );
}

/// A namespace with three objects of each kind that is only counted.
struct Secrets;

impl CountedObjects for Secrets {
    fn objects(&self, _group: &str, _plural: &str) -> Vec<&Value> {
        Vec::new()
    }

    fn count(&self, _group: &str, _plural: &str) -> Option<u64> {
        Some(3)
    }

    fn failed(&self) -> &[(String, String)] {
        &[]
    }
}

#[test]
fn a_load_balancer_without_node_ports_counts_those_that_it_names() {
    let quota = quota(
        json!({"services.nodeports": "9"}),
        json!({"services.nodeports": "0"}),
    );

    for (allocates, expected) in [(true, "2"), (false, "1")] {
        let ports = json!([{"port": 1}, {"port": 2, "nodePort": 30_002}]);
        let service = json!({"spec": {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": allocates, "ports": ports}});

        assert_eq!(
            outcome(&quota, &create("", "services", &service)),
            json!({"services.nodeports": expected}).to_string()
        );
    }
}

#[test]
fn a_required_resource_or_scope_needs_a_quota_that_covers_it() {
    let class = |name: &str| json!({"scopeName": "PriorityClass", "operator": "In", "values": [name, "top"]});

    let required = [QuotaRequirement {
        group: String::new(),
        plural: "pods".into(),
        parts: vec!["cpu".into()],
        scopes: vec![class("high")],
    }];

    let refusal = |quotas: &[Value], write: &QuotaRequest<'_>| match check_required(&required, write, || {
        quotas.to_vec()
    }) {
        Ok(()) => String::new(),
        Err(MissingQuota::Resources(text) | MissingQuota::Scopes(text)) => text,
    };

    let limiting = |hard: Value| quota(hard.clone(), hard);
    let with_cpu = pod(json!({"cpu": "1"}));
    let without = pod(json!({"cpu": "0", "memory": "1"}));
    let write = create("", "pods", &with_cpu);

    assert_eq!(
        refusal(&[], &write),
        "insufficient quota to consume: cpu,requests.cpu"
    );

    assert_eq!(
        refusal(&[limiting(json!({"cpu": "1"}))], &write),
        "insufficient quota to consume: requests.cpu"
    );

    assert_eq!(
        refusal(&[limiting(json!({"cpu": "1", "requests.cpu": "1"}))], &write),
        ""
    );

    assert_eq!(
        refusal(
            &[],
            &QuotaRequest {
                sub: Subresource::Resize,
                old: Some(&with_cpu),
                ..write
            }
        ),
        ""
    );

    assert_eq!(refusal(&[], &create("", "pods", &without)), "");
    let high = json!({"spec": {"priorityClassName": "high"}});
    let lacking = "insufficient quota to match these scopes: [{PriorityClass In [high top]}]";

    for (name, expected) in [("low", lacking), ("high", "")] {
        let mut quota = limiting(json!({"pods": "1"}));
        quota["spec"]["scopeSelector"] = json!({"matchExpressions": [class(name)]});
        assert_eq!(refusal(&[quota], &create("", "pods", &high)), expected);
    }
}
