//! Deletes old PodCertificateRequests, whether or not a signer has answered. A node reads the answer within minutes, and
//! repeats a request that is gone.
//!
//! Upstream: `pkg/controller/certificates/cleaner`.

use std::sync::Arc;

use controller_runtime::{Action, Cache, Client, DeleteOptions, ObjectKey, Reconcile, WorkQueue};
use jiff::SignedDuration;

use crate::ControllerContext;
use crate::gated::GatedResources;
use crate::resources::POD_CERTIFICATE_REQUESTS;
use crate::views::MetadataOnly;

const KEPT: SignedDuration = SignedDuration::from_mins(15);

struct PodCertificateCleaner {
    client: Client,
    requests: Cache<MetadataOnly>,
}

pub(crate) fn start(context: &mut ControllerContext<'_>, gated: &GatedResources) {
    let queue = WorkQueue::new();
    let requests = Cache::<MetadataOnly>::new();
    let changed = queue.clone();
    requests.on_change(move |change| changed.add(change.latest().metadata.key()));
    gated.follow(context, &requests, &POD_CERTIFICATE_REQUESTS);
    let client = context.client("podcertificaterequestcleaner");

    context.work(
        Arc::new(PodCertificateCleaner { client, requests }),
        queue,
        1,
        Vec::new(),
    );
}

impl Reconcile for PodCertificateCleaner {
    fn name(&self) -> &'static str {
        "podcertificaterequest-cleaner"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(request) = self
            .requests
            .get(key)
            .filter(|request| !request.metadata.deleting())
        else {
            return Ok(Action::AwaitChange);
        };

        let now = controller_runtime::clock::now();
        let left = KEPT - now.duration_since(request.metadata.creation_timestamp.unwrap_or(now));

        if left.is_positive() {
            return Ok(Action::RequeueAfter(left.unsigned_abs()));
        }

        let options = DeleteOptions::of(&request.metadata.uid);

        self.client
            .delete(&POD_CERTIFICATE_REQUESTS, &key.namespace, &key.name, &options)
            .await?;

        Ok(Action::AwaitChange)
    }
}
