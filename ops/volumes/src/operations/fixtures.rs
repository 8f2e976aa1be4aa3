//! Objects for the tests: the nodes `m` and `n`, and claims of the namespace `shop` whose volumes are on `m`.

use api_objects::datasets::SPACE;
use api_objects::directories::PROVISIONER;
use api_objects::provisioning;
use json_tree::{Value, json};

use super::objects::{CLAIMS, CLASSES, InMemoryObjects, NODES, VOLUMES};

pub(super) const SHOP: &str = "shop";

/// The claims `a` and `b` have 1 GiB each, and a node has room for 10 GiB.
pub(super) fn cluster() -> InMemoryObjects {
    let mut objects = InMemoryObjects::default();
    objects.insert("namespaces", json!({"metadata": {"name": SHOP}}));
    objects.insert(CLASSES, class());

    ["m", "n"]
        .into_iter()
        .for_each(|name| objects.insert(NODES, node(name)));

    ["a", "b"]
        .into_iter()
        .for_each(|name| add_volume(&mut objects, name));

    objects
}

pub(super) fn add_volume(objects: &mut InMemoryObjects, name: &str) {
    let mut claim = claim(name);
    let mut volume = provisioning::volume(&claim, &class(), "m", Some("first"));
    volume["metadata"]["resourceVersion"] = "1".into();
    claim["spec"]["volumeName"] = volume["metadata"]["name"].clone();
    objects.insert(CLAIMS, claim);
    objects.insert(VOLUMES, volume);
}

fn class() -> Value {
    json!({"metadata": {"name": "local"}, "provisioner": PROVISIONER})
}

pub(super) fn node(name: &str) -> Value {
    let space = json!({"bytes": 10_u64 << 30, "hasImages": true}).to_string();
    let status = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    json!({"metadata": {"name": name, "annotations": {SPACE: space}}, "status": status})
}

/// A claim without a volume. Its uid is its name.
pub(super) fn claim(name: &str) -> Value {
    let spec = json!({"storageClassName": "local", "resources": {"requests": {"storage": "1Gi"}}});
    json!({"metadata": {"namespace": SHOP, "name": name, "uid": name, "resourceVersion": "1"}, "spec": spec})
}

/// A pod that has these claims, and no node. The pod `bare` has no controller.
pub(super) fn pod(name: &str, claims: &[&str]) -> Value {
    let volume = |claim: &str| json!({"persistentVolumeClaim": {"claimName": claim}});

    let owners: Vec<_> = (name != "bare")
        .then(|| json!({"controller": true}))
        .into_iter()
        .collect();

    let metadata = json!({"namespace": SHOP, "name": name, "uid": name, "ownerReferences": owners});
    json!({"metadata": metadata, "spec": {"volumes": claims.iter().copied().map(volume).collect::<Vec<_>>()}})
}
