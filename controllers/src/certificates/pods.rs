//! Deletes old PodCertificateRequests, whether or not a signer has answered. A node reads the answer within minutes, and
//! repeats a request that is gone.
//!
//! Upstream: `pkg/controller/certificates/cleaner`.

use std::sync::Arc;

use jiff::SignedDuration;
use runtime::{Cache, Client, DeleteOptions, Key, Next, Queue, Reconcile};

use crate::Starter;
use crate::gated::GatedResources;
use crate::resources::POD_CERTIFICATE_REQUESTS;
use crate::views::Named;

const KEPT: SignedDuration = SignedDuration::from_mins(15);

struct Cleaner {
    client: Client,
    requests: Cache<Named>,
}

pub(crate) fn start(starter: &mut Starter<'_>, gated: &GatedResources) {
    let (queue, requests) = (Queue::new(), Cache::<Named>::new());
    let changed = queue.clone();
    requests.on_change(move |change| changed.add(change.latest().metadata.key()));
    gated.follow(starter, &requests, &POD_CERTIFICATE_REQUESTS);
    let client = starter.client("podcertificaterequestcleaner");
    starter.work(Arc::new(Cleaner { client, requests }), queue, 1, Vec::new());
}

impl Reconcile for Cleaner {
    fn name(&self) -> &'static str {
        "podcertificaterequest-cleaner"
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, kube::Error> {
        let Some(request) = self.requests.get(key).filter(|request| !request.metadata.deleting()) else {
            return Ok(Next::Change);
        };
        let now = runtime::clock::now();
        let left = KEPT - now.duration_since(request.metadata.creation_timestamp.unwrap_or(now));
        if left.is_positive() {
            return Ok(Next::After(left.unsigned_abs()));
        }
        let options = DeleteOptions::of(&request.metadata.uid);
        self.client.delete(&POD_CERTIFICATE_REQUESTS, &key.namespace, &key.name, &options).await?;
        Ok(Next::Change)
    }
}
