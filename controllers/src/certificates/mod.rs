//! Approves, signs and cleans up CertificateSigningRequests.
//!
//! The key of the certificate authority is outside of this crate, behind the trait [`CsrAuthority`].
//!
//! Upstream: `pkg/controller/certificates/approver`, `pkg/controller/certificates/signer`,
//! `pkg/controller/certificates/cleaner`.

pub(crate) mod bundle;
mod plan;
pub(crate) mod pods;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use controller_runtime::{
    Action, Cache, Client, DeleteOptions, ObjectKey, ObjectPath, ObjectView, Reconcile, WatchSource,
    WorkQueue, failure,
};
use jiff::Timestamp;
use json_tree::{Value, json};

pub use plan::CsrContents;
use plan::{ApprovalRule, CertificateSigningRequest, CsrAction, plan};

use crate::views::WithTree;
use crate::{ControllerContext, resources};

/// The certificate authority of the cluster.
pub trait CsrAuthority: fmt::Debug + Send + Sync {
    /// Reads the request in a CertificateSigningRequest, or returns why it is invalid.
    fn read(&self, csr: &Value) -> Result<CsrContents, String>;

    /// Signs the requested certificate. The result is PEM in base64, as in the status of the object.
    fn sign(&self, csr: &Value, now: Timestamp) -> Result<String, String>;
}

const WORKERS: usize = 2;

impl ObjectView for CertificateSigningRequest {
    fn metadata(&self) -> &controller_runtime::ObjectMetadata {
        &self.metadata
    }
}

struct CsrController {
    client: Client,
    requests: Cache<WithTree<CertificateSigningRequest>>,
    authority: Arc<dyn CsrAuthority>,
}

pub(crate) fn start(context: &mut ControllerContext<'_>, authority: Arc<dyn CsrAuthority>) {
    let queue = WorkQueue::new();
    let requests = Cache::<WithTree<CertificateSigningRequest>>::new();
    let changed = queue.clone();
    requests.on_change(move |change| changed.add(change.latest().metadata().key()));
    context.follow(&requests, WatchSource::all(&resources::SIGNING_REQUESTS));

    let controller = Arc::new(CsrController {
        client: context.client("certificate-controller"),
        requests: requests.clone(),
        authority,
    });

    context.work(controller, queue, WORKERS, vec![requests.synced()]);
}

impl Reconcile for CsrController {
    fn name(&self) -> &'static str {
        "certificates"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(csr) = self.requests.get(key) else {
            return Ok(Action::AwaitChange);
        };

        let now = controller_runtime::clock::now();

        let facts = if csr.is_open() {
            self.authority.read(&csr.tree).ok()
        } else {
            None
        };

        match plan(&csr, facts.as_ref(), now) {
            CsrAction::Wait(None) => Ok(Action::AwaitChange),
            CsrAction::Wait(Some(until)) => Ok(Action::RequeueAfter(pause(now, until))),
            CsrAction::Delete => self.delete(&csr).await,
            CsrAction::Approve(rules) => self.approve(&csr, &rules).await,
            CsrAction::Fail(text) => {
                let mut tree = csr.tree.clone();
                add_condition(&mut tree, "Failed", "SignerValidationFailure", &text);
                self.write(key, "status", &tree).await
            }
            CsrAction::Sign => self.sign(&csr, now).await,
        }
    }
}

/// The time from `now` to shortly after `until`.
fn pause(now: Timestamp, until: Timestamp) -> Duration {
    let left = Duration::try_from(until.duration_since(now)).unwrap_or_default();
    left + Duration::from_secs(1)
}

fn add_condition(tree: &mut Value, name: &str, reason: &str, message: &str) {
    let condition = json!({ "type": name, "status": "True", "reason": reason, "message": message });

    match tree["status"]["conditions"].as_array_mut() {
        Some(conditions) => conditions.push(condition),
        None => tree["status"]["conditions"] = json!([condition]),
    }
}

impl CsrController {
    async fn write(&self, key: &ObjectKey, part: &str, tree: &Value) -> Result<Action, kube::Error> {
        match self
            .client
            .update(
                &resources::SIGNING_REQUESTS,
                ObjectPath::cluster(&key.name).subresource(part),
                tree,
            )
            .await
        {
            Err(error) if !failure::is_overtaken(&error) => Err(error),
            _ => Ok(Action::AwaitChange),
        }
    }

    async fn delete(&self, csr: &CertificateSigningRequest) -> Result<Action, kube::Error> {
        let options = DeleteOptions::of(&csr.metadata.uid);

        match self
            .client
            .delete(&resources::SIGNING_REQUESTS, "", &csr.metadata.name, &options)
            .await
        {
            Err(error) if !failure::is_not_found(&error) => Err(error),
            _ => Ok(Action::AwaitChange),
        }
    }

    async fn approve(
        &self,
        csr: &WithTree<CertificateSigningRequest>,
        rules: &[ApprovalRule],
    ) -> Result<Action, kube::Error> {
        for rule in rules {
            if self.is_permitted(&csr.tree, rule).await? {
                let mut tree = csr.tree.clone();
                add_condition(&mut tree, "Approved", "AutoApproved", rule.message);
                return self.write(&csr.metadata().key(), "approval", &tree).await;
            }
        }

        // The requester may get the permission later.
        Ok(Action::Retry)
    }

    /// Whether the requester has the permission of a rule.
    async fn is_permitted(&self, csr: &Value, rule: &ApprovalRule) -> Result<bool, kube::Error> {
        let spec = &csr["spec"];

        let review = json!({
            "apiVersion": "authorization.k8s.io/v1",
            "kind": "SubjectAccessReview",
            "spec": {
                "user": spec["username"],
                "uid": spec["uid"],
                "groups": spec["groups"],
                "extra": spec["extra"],
                "resourceAttributes": {
                    "group": "certificates.k8s.io", "version": "*", "resource": "certificatesigningrequests",
                    "verb": "create", "subresource": rule.subresource,
                },
            },
        });

        let answer = self
            .client
            .create_whole(
                &resources::SUBJECT_ACCESS_REVIEWS,
                ObjectPath::COLLECTION,
                &review,
            )
            .await?;

        Ok(answer["status"]["allowed"] == true)
    }

    async fn sign(
        &self,
        csr: &WithTree<CertificateSigningRequest>,
        now: Timestamp,
    ) -> Result<Action, kube::Error> {
        let certificate = match self.authority.sign(&csr.tree, now) {
            Ok(certificate) => certificate,
            Err(error) => {
                let name = &csr.metadata.name;
                tracing::warn!(%name, %error, "failed to sign certificate request");
                return Ok(Action::Retry);
            }
        };

        let mut tree = csr.tree.clone();
        tree["status"]["certificate"] = certificate.into();
        self.write(&csr.metadata().key(), "status", &tree).await
    }
}
