//! Creates the claims of a pod from their templates, and reserves claims for pods that bypass the scheduler.

use std::sync::Arc;

use controller_runtime::{
    Action, Cache, Client, EventRecorder, EventType, Expectations, ObjectKey, ObjectPath, ObjectReference,
    PatchKind, Reconcile, WatchSource, WorkQueue, failure,
};
use json_tree::json;

use super::plan::{self, IndexedResourceClaim, NAME_IN_POD};
use crate::ControllerContext;
use crate::resources::{CLAIM_TEMPLATES, PODS, RESOURCE_CLAIMS};
use crate::views::pod::{PodResourceClaim, naming_devices};
use crate::views::{MetadataOnly, Pod, WithTree};

const WORKERS: usize = 32;

struct ClaimTemplateController {
    client: Client,
    recorder: EventRecorder,
    pods: Cache<Pod>,
    claims: Cache<IndexedResourceClaim>,
    templates: Cache<WithTree<MetadataOnly>>,
    /// Claims have generated names, so that a second attempt must see those of the first.
    created: Expectations,
}

pub(super) fn start(
    context: &mut ControllerContext<'_>,
    pods: &Cache<Pod>,
    claims: &Cache<IndexedResourceClaim>,
) {
    let queue = WorkQueue::new();
    let templates = Cache::<WithTree<MetadataOnly>>::new();
    let changed = queue.clone();

    pods.on_change(move |change| {
        if !change.latest().spec.resource_claims.is_empty() {
            changed.add(change.latest().metadata.key());
        }
    });

    let changed = queue.clone();
    let all = pods.clone();

    let on_template = move |key: ObjectKey| {
        all.group(&naming_devices(&key.namespace, &key.name))
            .iter()
            .for_each(|pod| changed.add(pod.metadata.key()))
    };

    let on_claim = on_template.clone();
    templates.on_change(move |change| on_template(change.latest().metadata.key()));
    claims.on_change(move |change| on_claim(change.latest().metadata.key()));
    context.follow(&templates, WatchSource::all(&CLAIM_TEMPLATES));
    let client = context.client("resource-claim-controller");
    let recorder = context.recorder(&client, "resource_claim");
    let ready = vec![pods.synced(), claims.synced(), templates.synced()];

    let controller = ClaimTemplateController {
        client,
        recorder,
        pods: pods.clone(),
        claims: claims.clone(),
        templates,
        created: Expectations::default(),
    };

    context.work(Arc::new(controller), queue, WORKERS, ready);
}

impl Reconcile for ClaimTemplateController {
    fn name(&self) -> &'static str {
        "resource_claim_templates"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(pod) = self.pods.get(key).filter(|pod| pod.active()) else {
            self.created.forget(key);
            return Ok(Action::AwaitChange);
        };

        if !self
            .created
            .satisfied(key, &self.claims, controller_runtime::clock::now())
        {
            return Ok(Action::Retry);
        }

        // The claims of a pod are independent: one that fails does not delay the others.
        let mut statuses = Vec::new();
        let mut next = Ok(Action::AwaitChange);

        for wanted in &pod.spec.resource_claims {
            if let Some(name) = wanted.resolve(&pod.status.resource_claim_statuses) {
                let is_generated = wanted.resource_claim_name.is_empty();

                if let Some(claim) = self.claims.get(&ObjectKey::new(key.namespace.as_str(), name)) {
                    let is_own = claim
                        .metadata
                        .controller()
                        .is_some_and(|owner| owner.uid == pod.metadata.uid);

                    if (is_own || !is_generated)
                        && let Err(error) = self.reserve(&pod, &claim).await
                    {
                        next = Err(error);
                    }

                    continue;
                }

                if name.is_empty() || !is_generated {
                    continue;
                }
            }

            match self.provide(&pod, wanted).await {
                Ok(name) => statuses.push(json!({ "name": wanted.name, "resourceClaimName": name })),
                Err(why) => {
                    let text = format!("PodResourceClaim {}: {why}", wanted.name);

                    self.recorder.event(
                        ObjectReference::new(&PODS, &pod.metadata),
                        EventType::Warning,
                        "FailedResourceClaimCreation",
                        text,
                    );

                    next = next.map(|_| Action::Retry);
                }
            }
        }

        if !statuses.is_empty() {
            let patch = json!({ "metadata": { "uid": pod.metadata.uid }, "status": { "resourceClaimStatuses": statuses } });

            self.client
                .patch(&PODS, key.path().status(), PatchKind::Strategic, &patch)
                .await?;
        }

        next
    }
}

impl ClaimTemplateController {
    /// Creates the claim unless it exists, and returns its name.
    async fn provide(&self, pod: &Pod, wanted: &PodResourceClaim) -> Result<String, String> {
        let pod = &pod.metadata;

        let is_it = |claim: &Arc<IndexedResourceClaim>| {
            claim.metadata.annotations.get(NAME_IN_POD) == Some(&wanted.name)
                && claim
                    .metadata
                    .controller()
                    .is_some_and(|owner| owner.uid == pod.uid)
        };

        if let Some(claim) = self.claims.group(&pod.uid).into_iter().find(is_it) {
            return Ok(claim.metadata.name.clone());
        }

        let name = wanted.resource_claim_template_name.as_str();

        let template = self.templates.get(&ObjectKey::new(pod.namespace.as_str(), name)).ok_or_else(|| {
            format!(
                "resource claim template {name:?}: resourceclaimtemplate.resource.k8s.io {name:?} not found"
            )
        })?;

        let claim = plan::from_template(&template.tree, pod, &wanted.name);

        let created = self
            .client
            .create(
                &RESOURCE_CLAIMS,
                ObjectPath::collection_in(&pod.namespace),
                &claim,
            )
            .await;

        let created = created
            .map_err(|error| format!("create ResourceClaim: {}", failure::message(&error)))?
            .metadata;

        self.created
            .wrote(&pod.key(), created.position(), controller_runtime::clock::now());

        Ok(created.name)
    }

    /// Reserves an allocated claim for a pod that has a node.
    async fn reserve(&self, pod: &Pod, claim: &IndexedResourceClaim) -> Result<(), kube::Error> {
        let is_due = !pod.spec.node_name.is_empty()
            && !claim.metadata.deleting()
            && !claim.tree["status"]["allocation"].is_null();

        if is_due && !plan::users(&claim.tree).any(|user| user["uid"] == pod.metadata.uid) {
            let user = json!({ "resource": "pods", "name": pod.metadata.name, "uid": pod.metadata.uid });
            let patch = json!({ "metadata": { "resourceVersion": claim.metadata.resource_version }, "status": { "reservedFor": [user] } });

            self.client
                .patch(
                    &RESOURCE_CLAIMS,
                    ObjectPath::namespaced(&pod.metadata.namespace, &claim.metadata.name).status(),
                    PatchKind::Strategic,
                    &patch,
                )
                .await?;
        }

        Ok(())
    }
}
