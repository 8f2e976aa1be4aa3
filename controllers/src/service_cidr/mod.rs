//! Protects ServiceCIDRs with a finalizer, maintains their condition `Ready`, and removes the finalizer of a
//! deleted one when no address needs it.
//!
//! Upstream: `pkg/controller/servicecidrs`.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use controller_runtime::{
    Action, Cache, Client, EventRecorder, EventType, ObjectKey, ObjectPath, ObjectReference, ObjectView,
    PatchKind, Reconcile, WatchSource, WorkQueue, failure,
};
use json_tree::json;

use crate::views::MetadataOnly;
use crate::{ControllerContext, resources};
use plan::{FINALIZER, ServiceCidr, ServiceCidrAction, plan};

/// Label and value of the IPAddresses that belong to Services.
const MANAGED_BY: &str = "ipaddress.kubernetes.io/managed-by";
const ALLOCATOR: &str = "ipallocator.k8s.io";

impl ObjectView for ServiceCidr {
    fn metadata(&self) -> &controller_runtime::ObjectMetadata {
        &self.metadata
    }
}

struct ServiceCidrController {
    client: Client,
    recorder: EventRecorder,
    ranges: Cache<ServiceCidr>,
    addresses: Cache<MetadataOnly>,
}

pub(crate) fn start(context: &mut ControllerContext<'_>) {
    let queue = WorkQueue::new();
    let ranges = Cache::<ServiceCidr>::new();
    let addresses = Cache::<MetadataOnly>::new();

    // A new range may contain the addresses that prevent the deletion of another.
    let changed = queue.clone();
    let all = ranges.clone();

    ranges.on_change(move |change| {
        changed.add(change.latest().metadata.key());
        add_deleting(&changed, &all);
    });

    let freed = queue.clone();
    let all = ranges.clone();

    addresses.on_change(move |change| {
        if change.new.is_none() {
            add_deleting(&freed, &all);
        }
    });

    context.follow(&ranges, WatchSource::all(&resources::SERVICE_CIDRS));
    context.follow(&addresses, WatchSource::metadata(&resources::IP_ADDRESSES));
    let client = context.client("service-cidrs-controller");

    let controller = Arc::new(ServiceCidrController {
        recorder: context.recorder(&client, "service-cidr-controller"),
        client,
        ranges: ranges.clone(),
        addresses: addresses.clone(),
    });

    context.work(controller, queue, 1, vec![ranges.synced(), addresses.synced()]);
}

fn add_deleting(queue: &WorkQueue, ranges: &Cache<ServiceCidr>) {
    for range in ranges.all().iter().filter(|range| range.metadata.deleting()) {
        queue.add(range.metadata.key());
    }
}

impl Reconcile for ServiceCidrController {
    fn name(&self) -> &'static str {
        "service-cidrs"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(range) = self.ranges.get(key) else {
            return Ok(Action::AwaitChange);
        };

        let now = controller_runtime::clock::now();
        let all = self.ranges.all();

        let others: Vec<&ServiceCidr> = all
            .iter()
            .map(Arc::as_ref)
            .filter(|other| other.metadata.name != key.name)
            .collect();

        // The plan needs the addresses only for a range that is being deleted.
        let addresses = if range.metadata.deleting() {
            self.addresses.all()
        } else {
            Vec::new()
        };

        let assigned = addresses
            .iter()
            .filter(|address| {
                address
                    .metadata
                    .labels
                    .get(MANAGED_BY)
                    .is_some_and(|by| by == ALLOCATOR)
            })
            .map(|address| address.metadata.name.clone());

        for action in plan(&range, &others, assigned, now) {
            if let ServiceCidrAction::WaitUntil(until) = action {
                let left = Duration::try_from(until.duration_since(now)).unwrap_or_default();
                return Ok(Action::RequeueAfter(left));
            }

            match self.execute(&range, &action).await {
                Err(error) if !failure::is_overtaken(&error) => {
                    if matches!(action, ServiceCidrAction::Conditions(_)) && !range.metadata.deleting() {
                        let regarding = ObjectReference::new(&resources::SERVICE_CIDRS, &range.metadata);
                        let text = "The ServiceCIDR Status can not be set to Ready=True".to_owned();

                        self.recorder.event(
                            regarding,
                            EventType::Warning,
                            "KubernetesServiceCIDRError",
                            text,
                        );
                    }

                    return Err(error);
                }
                _ => {}
            }
        }

        Ok(Action::AwaitChange)
    }
}

impl ServiceCidrController {
    async fn execute(&self, range: &ServiceCidr, action: &ServiceCidrAction) -> Result<(), kube::Error> {
        let name = range.metadata.name.as_str();
        let uid = range.metadata.uid.as_str();

        let (part, kind, patch) = match action {
            ServiceCidrAction::WaitUntil(_) => return Ok(()),
            ServiceCidrAction::AddFinalizer => {
                let patch = json!({ "metadata": { "uid": uid, "finalizers": [FINALIZER] } });
                ("", PatchKind::Strategic, patch)
            }
            ServiceCidrAction::RemoveFinalizer => {
                let patch =
                    json!({ "metadata": { "uid": uid, "$deleteFromPrimitiveList/finalizers": [FINALIZER] } });

                ("", PatchKind::Strategic, patch)
            }
            ServiceCidrAction::Conditions(conditions) => {
                let patch = json!({ "metadata": { "uid": uid }, "status": { "conditions": conditions } });
                ("status", PatchKind::Merge, patch)
            }
        };

        self.client
            .patch(
                &resources::SERVICE_CIDRS,
                ObjectPath::cluster(name).subresource(part),
                kind,
                &patch,
            )
            .await
            .map(drop)
    }
}
