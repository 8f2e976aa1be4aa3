//! Deletes the pods that use a device with a `NoExecute` taint which their claim does not tolerate. The taint comes from the
//! driver or from a DeviceTaintRule.
//!
//! Upstream: `pkg/controller/devicetainteviction`.

mod progress;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api_objects::tree::{list_at, str_at};
use controller_runtime::{
    Action, Cache, Client, DeleteOptions, EventRecorder, EventType, ObjectKey, ObjectPath, ObjectReference,
    PatchKind, Reconcile, WatchSource, WorkQueue,
};
use jiff::Timestamp;
use json_tree::{Value, json};
use parking_lot::{Mutex, MutexGuard};

use super::plan::{self, IndexedResourceClaim};
use crate::ControllerContext;
use crate::gated::GatedResources;
use crate::resources::{PODS, RESOURCE_SLICES, TAINT_RULES};
use crate::uptime::ClusterUptime;
use crate::views::Pod;
use crate::views::taint_rule::{self, DeviceTaintRule};
use crate::views::tree::{IndexedTree, TreeIndexer};

/// Finds the slices by their pool.
struct ResourceSliceIndex;

impl TreeIndexer for ResourceSliceIndex {
    fn groups(slice: &Value) -> Vec<String> {
        vec![plan::pool(
            str_at(slice, "spec.driver"),
            str_at(slice, "spec.pool.name"),
        )]
    }
}

/// By the name of a rule, its uid and the number of pods that it has evicted.
type EvictionsByRule = BTreeMap<String, (String, usize)>;

struct DeviceTaintController {
    client: Client,
    recorder: EventRecorder,
    pods: Cache<Pod>,
    claims: Cache<IndexedResourceClaim>,
    slices: Cache<IndexedTree<ResourceSliceIndex>>,
    uptime: ClusterUptime,
    rules: Cache<DeviceTaintRule>,
    /// The rules whose status may have changed.
    progress: WorkQueue,
    evicted: Mutex<EvictionsByRule>,
}

pub(super) fn start(
    context: &mut ControllerContext<'_>,
    gated: &GatedResources,
    pods: &Cache<Pod>,
    claims: &Cache<IndexedResourceClaim>,
) {
    let queue = WorkQueue::new();
    let slices = Cache::<IndexedTree<ResourceSliceIndex>>::new();
    let changed = queue.clone();
    let all = claims.clone();

    let on_pool = move |group: &String| {
        all.group(group)
            .iter()
            .for_each(|claim| changed.add(claim.metadata.key()))
    };

    let on_pod = on_pool.clone();

    slices.on_change(move |change| {
        let slice = &change.latest().tree;

        let is_tainted = list_at(slice, "spec.devices")
            .iter()
            .any(|device| device.get("taints").is_some());

        // Without a deleted slice, an earlier generation may be the latest one.
        if is_tainted || change.new.is_none() {
            ResourceSliceIndex::groups(slice).iter().for_each(&on_pool);
        }
    });

    pods.on_change(move |change| {
        if change.old.is_none_or(|old| old.spec.node_name.is_empty()) {
            on_pod(&change.latest().metadata.uid);
        }
    });

    let changed = queue.clone();
    claims.on_change(move |change| changed.add(change.latest().metadata.key()));
    context.follow(&slices, WatchSource::all(&RESOURCE_SLICES));
    let client = context.client("device-taint-eviction-controller");
    let recorder = context.recorder(&client, "device-taint-eviction-controller");
    let rules = Cache::<DeviceTaintRule>::new();
    let progress = WorkQueue::new();
    let changed = queue.clone();
    let reported = progress.clone();
    let all = claims.clone();

    rules.on_change(move |change| {
        let version = |rule: &Arc<DeviceTaintRule>| (rule.metadata.uid.clone(), rule.metadata.generation);

        if change.old.map(version) != change.new.map(version) {
            within_reach(&change.latest().tree, &all)
                .iter()
                .for_each(|claim| changed.add(claim.metadata.key()));

            reported.add(change.latest().metadata.key());
        }
    });

    gated.follow(context, &rules, &TAINT_RULES);
    let pods = pods.clone();
    let claims = claims.clone();
    let uptime = context.uptime.clone();
    let evicted = Mutex::default();

    let taints = Arc::new(DeviceTaintController {
        client,
        recorder,
        pods,
        claims,
        slices,
        uptime,
        rules,
        progress,
        evicted,
    });

    let ready = || {
        vec![
            taints.pods.synced(),
            taints.claims.synced(),
            taints.slices.synced(),
        ]
    };

    context.work(taints.clone(), queue, 1, ready());

    context.work(
        Arc::new(progress::TaintProgressController(taints.clone())),
        taints.progress.clone(),
        1,
        ready(),
    );
}

/// The claims or slices that may have a device which the rule selects.
fn within_reach<I: TreeIndexer>(rule: &Value, objects: &Cache<IndexedTree<I>>) -> Vec<Arc<IndexedTree<I>>> {
    match ["driver", "pool"].map(|part| rule["spec"]["deviceSelector"][part].as_str()) {
        [Some(driver), Some(pool)] => objects.group(&plan::pool(driver, pool)),
        _ => objects.all(),
    }
}

fn results(claim: &IndexedResourceClaim) -> std::slice::Iter<'_, Value> {
    list_at(&claim.tree, "status.allocation.devices.results").iter()
}

impl Reconcile for DeviceTaintController {
    fn name(&self) -> &'static str {
        "device-taint-eviction"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(claim) = self.claims.get(key) else {
            return Ok(Action::AwaitChange);
        };

        let now = controller_runtime::clock::now();
        let outage_ended = now - self.uptime.began().elapsed();
        let mut times = Vec::new();
        let mut causes = BTreeSet::new();

        for result in results(&claim) {
            times.extend(self.evict_at(result, outage_ended));

            for rule in taint_rule::of_device(&self.rules, taint_rule::allocated(result)) {
                let Some(at) = plan::taint_evicts_at(result, &rule.tree["spec"]["taint"], outage_ended)
                else {
                    continue;
                };

                self.progress.add_after(rule.metadata.key(), progress::PERIOD);
                causes.extend((at <= now).then(|| (rule.metadata.name.clone(), rule.metadata.uid.clone())));
                times.push(at);
            }
        }

        let Some(at) = times.into_iter().min() else {
            return Ok(Action::AwaitChange);
        };

        if at > now {
            return Ok(Action::RequeueAfter(at.duration_since(now).unsigned_abs()));
        }

        // A pod that cannot be deleted does not keep the others on the device.
        let mut evicted = Ok(());

        for pod in self.users(&claim) {
            evicted = evicted.and(self.evict(&pod).await.inspect(|()| self.count_eviction(&causes)));
        }

        evicted.map(|()| Action::AwaitChange)
    }
}

impl DeviceTaintController {
    fn evict_at(&self, result: &Value, outage_ended: Timestamp) -> Option<Timestamp> {
        let slices = self
            .slices
            .group(&plan::pool(str_at(result, "driver"), str_at(result, "pool")));

        let slices: Vec<&Value> = slices.iter().map(|slice| &slice.tree).collect();
        plan::evict_at(result, plan::device(result, &slices)?, outage_ended)
    }

    /// The pods that run with the devices of a claim.
    fn users(&self, claim: &IndexedResourceClaim) -> Vec<Arc<Pod>> {
        let users = plan::users(&claim.tree).filter_map(|user| {
            let pod = self.pods.get(&ObjectKey::new(
                claim.metadata.namespace.as_str(),
                str_at(user, "name"),
            ));

            pod.filter(|pod| {
                user["uid"] == pod.metadata.uid && pod.active() && !pod.spec.node_name.is_empty()
            })
        });

        users.collect()
    }

    fn count_eviction(&self, rules: &BTreeSet<(String, String)>) {
        for (name, uid) in rules {
            let before = self
                .evicted()
                .get(name)
                .filter(|known| known.0 == *uid)
                .map_or(0, |known| known.1);

            self.evicted().insert(name.clone(), (uid.clone(), before + 1));

            self.progress
                .add_after(ObjectKey::new("", name), progress::PERIOD);
        }
    }

    fn evicted(&self) -> MutexGuard<'_, EvictionsByRule> {
        self.evicted.lock()
    }

    async fn evict(&self, pod: &Pod) -> Result<(), kube::Error> {
        let pod = &pod.metadata;

        let condition = json!({
            "type": "DisruptionTarget",
            "status": "True",
            "reason": "DeletionByDeviceTaintManager",
            "message": "Device Taint manager: deleting due to NoExecute taint",
            "lastTransitionTime": values::time::format(controller_runtime::clock::now()),
        });

        let patch = json!({ "metadata": { "uid": pod.uid }, "status": { "conditions": [condition] } });

        self.client
            .patch(
                &PODS,
                ObjectPath::namespaced(&pod.namespace, &pod.name).status(),
                PatchKind::Strategic,
                &patch,
            )
            .await?;

        self.recorder.event(
            ObjectReference::new(&PODS, pod),
            EventType::Normal,
            "DeviceTaintManagerEviction",
            "Marking for deletion".to_owned(),
        );

        self.client
            .delete(&PODS, &pod.namespace, &pod.name, &DeleteOptions::of(&pod.uid))
            .await
    }
}
