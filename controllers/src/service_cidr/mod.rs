//! Protects ServiceCIDRs with a finalizer, maintains their condition `Ready`, and removes the finalizer of a
//! deleted one when no address needs it.
//!
//! Upstream: `pkg/controller/servicecidrs`.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use json_tree::json;
use runtime::{
    Cache, Client, Key, Next, PatchKind, Queue, Reconcile, Recorder, Regarding, Severity, Source, View,
    failure,
};

use crate::views::Named;
use crate::{Starter, resources};
use plan::{Action, FINALIZER, ServiceCidr, plan};

/// Label and value of the IPAddresses that belong to Services.
const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
const ALLOCATOR: &str = "ipallocator.k8s.io";

impl View for ServiceCidr {
    fn metadata(&self) -> &runtime::Metadata {
        &self.metadata
    }
}

struct Controller {
    client: Client,
    recorder: Recorder,
    ranges: Cache<ServiceCidr>,
    addresses: Cache<Named>,
}

pub(crate) fn start(starter: &mut Starter<'_>) {
    let queue = Queue::new();
    let (ranges, addresses) = (Cache::<ServiceCidr>::new(), Cache::<Named>::new());
    // A new range may contain the addresses that prevent the deletion of another.
    let (changed, all) = (queue.clone(), ranges.clone());
    ranges.on_change(move |change| {
        changed.add(change.latest().metadata.key());
        add_deleting(&changed, &all);
    });
    let (freed, all) = (queue.clone(), ranges.clone());
    addresses.on_change(move |change| {
        if change.new.is_none() {
            add_deleting(&freed, &all);
        }
    });
    starter.follow(&ranges, Source::all(&resources::SERVICE_CIDRS));
    starter.follow(&addresses, Source::metadata(&resources::IP_ADDRESSES));
    let client = starter.client("service-cidrs-controller");
    let controller = Arc::new(Controller {
        recorder: starter.recorder(&client, "service-cidr-controller"),
        client,
        ranges: ranges.clone(),
        addresses: addresses.clone(),
    });
    starter.work(controller, queue, 1, vec![ranges.synced(), addresses.synced()]);
}

fn add_deleting(queue: &Queue, ranges: &Cache<ServiceCidr>) {
    for range in ranges.all().iter().filter(|range| range.metadata.deleting()) {
        queue.add(range.metadata.key());
    }
}

impl Reconcile for Controller {
    fn name(&self) -> &'static str {
        "service-cidrs"
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, kube::Error> {
        let Some(range) = self.ranges.get(key) else { return Ok(Next::Change) };
        let now = runtime::clock::now();
        let all = self.ranges.all();
        let others: Vec<&ServiceCidr> =
            all.iter().map(Arc::as_ref).filter(|other| other.metadata.name != key.name).collect();
        // The plan needs the addresses only for a range that is being deleted.
        let addresses = if range.metadata.deleting() { self.addresses.all() } else { Vec::new() };
        let assigned = addresses
            .iter()
            .filter(|address| address.metadata.labels.get(MANAGED_BY).is_some_and(|by| by == ALLOCATOR))
            .map(|address| address.metadata.name.clone());
        for action in plan(&range, &others, assigned, now) {
            if let Action::WaitUntil(until) = action {
                let left = Duration::try_from(until.duration_since(now)).unwrap_or_default();
                return Ok(Next::After(left));
            }
            match self.execute(&range, &action).await {
                Err(error) if !failure::is_overtaken(&error) => {
                    if matches!(action, Action::Conditions(_)) && !range.metadata.deleting() {
                        let regarding = Regarding::new(&resources::SERVICE_CIDRS, &range.metadata);
                        let text = "The ServiceCIDR Status can not be set to Ready=True".to_owned();
                        self.recorder.event(regarding, Severity::Warning, "KubernetesServiceCIDRError", text);
                    }
                    return Err(error);
                }
                _ => {}
            }
        }
        Ok(Next::Change)
    }
}

impl Controller {
    async fn execute(&self, range: &ServiceCidr, action: &Action) -> Result<(), kube::Error> {
        let (name, uid) = (range.metadata.name.as_str(), range.metadata.uid.as_str());
        let (part, kind, patch) = match action {
            Action::WaitUntil(_) => return Ok(()),
            Action::AddFinalizer => {
                let patch = json!({ "metadata": { "uid": uid, "finalizers": [FINALIZER] } });
                ("", PatchKind::Strategic, patch)
            }
            Action::RemoveFinalizer => {
                let patch =
                    json!({ "metadata": { "uid": uid, "$deleteFromPrimitiveList/finalizers": [FINALIZER] } });
                ("", PatchKind::Strategic, patch)
            }
            Action::Conditions(conditions) => {
                let patch = json!({ "metadata": { "uid": uid }, "status": { "conditions": conditions } });
                ("status", PatchKind::Merge, patch)
            }
        };
        self.client.patch(&resources::SERVICE_CIDRS, ("", name, part), kind, &patch).await.map(drop)
    }
}
