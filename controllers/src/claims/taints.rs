//! Deletes the pods that use a device with a `NoExecute` taint which their claim does not tolerate.
//!
//! Upstream: `pkg/controller/devicetainteviction`.

use std::sync::Arc;

use api_objects::tree::{list_at, str_at};
use jiff::Timestamp;
use json_tree::{Value, json};
use runtime::{
    Cache, Client, DeleteOptions, Key, Next, PatchKind, Queue, Reconcile, Recorder, Regarding, Severity,
    Source,
};

use super::plan::{self, Claim};
use crate::Starter;
use crate::resources::{PODS, RESOURCE_SLICES};
use crate::uptime::Uptime;
use crate::views::Pod;
use crate::views::tree::{Index, Indexed};

/// Finds the slices by their pool.
struct SliceIndex;

impl Index for SliceIndex {
    fn groups(slice: &Value) -> Vec<String> {
        vec![plan::pool(str_at(slice, "spec.driver"), str_at(slice, "spec.pool.name"))]
    }
}

struct Taints {
    client: Client,
    recorder: Recorder,
    pods: Cache<Pod>,
    claims: Cache<Claim>,
    slices: Cache<Indexed<SliceIndex>>,
    uptime: Uptime,
}

pub(super) fn start(starter: &mut Starter<'_>, pods: &Cache<Pod>, claims: &Cache<Claim>) {
    let (queue, slices) = (Queue::new(), Cache::<Indexed<SliceIndex>>::new());
    let (changed, all) = (queue.clone(), claims.clone());
    let on_pool =
        move |group: &String| all.group(group).iter().for_each(|claim| changed.add(claim.metadata.key()));
    let on_pod = on_pool.clone();
    slices.on_change(move |change| {
        let slice = &change.latest().tree;
        let is_tainted = list_at(slice, "spec.devices").iter().any(|device| device.get("taints").is_some());
        // Without a deleted slice, an earlier generation may be the latest one.
        if is_tainted || change.new.is_none() {
            SliceIndex::groups(slice).iter().for_each(&on_pool);
        }
    });
    pods.on_change(move |change| {
        if change.old.is_none_or(|old| old.spec.node_name.is_empty()) {
            on_pod(&change.latest().metadata.uid);
        }
    });
    let changed = queue.clone();
    claims.on_change(move |change| changed.add(change.latest().metadata.key()));
    starter.follow(&slices, Source::all(&RESOURCE_SLICES));
    let client = starter.client("device-taint-eviction-controller");
    let recorder = starter.recorder(&client, "device-taint-eviction-controller");
    let ready = vec![pods.synced(), claims.synced(), slices.synced()];
    let uptime = starter.uptime.clone();
    starter.work(
        Arc::new(Taints { client, recorder, pods: pods.clone(), claims: claims.clone(), slices, uptime }),
        queue,
        1,
        ready,
    );
}

impl Reconcile for Taints {
    fn name(&self) -> &'static str {
        "device-taint-eviction"
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, kube::Error> {
        let Some(claim) = self.claims.get(key) else { return Ok(Next::Change) };
        let results = list_at(&claim.tree, "status.allocation.devices.results").iter();
        let Some(at) = results.filter_map(|result| self.evict_at(result)).min() else {
            return Ok(Next::Change);
        };
        let left = at.duration_since(runtime::clock::now());
        if left.is_positive() {
            return Ok(Next::After(left.unsigned_abs()));
        }
        // A pod that cannot be deleted does not keep the others on the device.
        let mut evicted = Ok(());
        for user in plan::users(&claim.tree).collect::<Vec<_>>() {
            let pod = self.pods.get(&Key::new(key.namespace.as_str(), str_at(user, "name")));
            if let Some(pod) = pod.filter(|pod| {
                user["uid"] == pod.metadata.uid && pod.active() && !pod.spec.node_name.is_empty()
            }) {
                evicted = evicted.and(self.evict(&pod).await);
            }
        }
        evicted.map(|()| Next::Change)
    }
}

impl Taints {
    fn evict_at(&self, result: &Value) -> Option<Timestamp> {
        let slices = self.slices.group(&plan::pool(str_at(result, "driver"), str_at(result, "pool")));
        let slices: Vec<&Value> = slices.iter().map(|slice| &slice.tree).collect();
        let outage_ended = runtime::clock::now() - self.uptime.began().elapsed();
        plan::evict_at(result, plan::device(result, &slices)?, outage_ended)
    }

    async fn evict(&self, pod: &Pod) -> Result<(), kube::Error> {
        let pod = &pod.metadata;
        let condition = json!({
            "type": "DisruptionTarget",
            "status": "True",
            "reason": "DeletionByDeviceTaintManager",
            "message": "Device Taint manager: deleting due to NoExecute taint",
            "lastTransitionTime": values::time::format(runtime::clock::now()),
        });
        let patch = json!({ "metadata": { "uid": pod.uid }, "status": { "conditions": [condition] } });
        self.client.patch(&PODS, (&pod.namespace, &pod.name, "status"), PatchKind::Strategic, &patch).await?;
        self.recorder.event(
            Regarding::new(&PODS, pod),
            Severity::Normal,
            "DeviceTaintManagerEviction",
            "Marking for deletion".to_owned(),
        );
        self.client.delete(&PODS, &pod.namespace, &pod.name, &DeleteOptions::of(&pod.uid)).await
    }
}
