//! Executes the plan of each Secret, and reports the outcome as events of its Ingresses.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use backon::{ConstantBuilder, Retryable as _};
use controller_runtime::events::EventApi;
use controller_runtime::{
    Action, Client, EventRecorder, EventType, ObjectKey, ObjectPath, ObjectReference, PatchKind, Reconcile,
    WorkQueue, failure,
};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use instant_acme::Account;
use jiff::Timestamp;
use netproxy::views::CacheGroup;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::certificate::{LeafCertificate, PemKeyPair};
use crate::inputs::{AcmeAuthority, AcmeInputs, INGRESSES, SECRETS};
use crate::ledger::OrderRecord;
use crate::order::{self, AcmeOrderError};
use crate::plan::{self, SecretView};
use crate::state::{AcmeState, read_secret};
use crate::transport::{AcmeTransport, causes};

/// The ledger and the Secret with the challenges have one writer.
const WORKERS: usize = 1;
/// The longest time between two plans of a Secret. Events expire, and timers do not follow a step of the clock.
const RECHECK: Duration = Duration::from_secs(600);
/// The pause after a failure. The ledger prolongs it for orders.
const RETRY: Duration = Duration::from_secs(60);
/// Attempts to store an issued certificate, one in a second. Each new one counts against a rate limit.
const WRITES_MAX: usize = 10;

/// Runs the controller until `stop`. It must run only once in a cluster.
pub fn control(client: Client, stop: CancellationToken) -> BoxFuture<'static, ()> {
    Box::pin(
        stop.clone()
            .run_until_cancelled_owned(run(client, stop))
            .map(drop),
    )
}

async fn run(client: Client, stop: CancellationToken) {
    let mut caches = CacheGroup::new(client.clone());
    let queue = WorkQueue::with_retry_max(RETRY);
    let inputs = AcmeInputs::follow(&mut caches, &queue).await;
    let recorder = EventRecorder::start(client.clone(), "acme", EventApi::Count, stop.clone());

    let controller = AcmeController {
        client,
        recorder,
        inputs,
        outage: Mutex::default(),
    };

    controller_runtime::controller::run(Arc::new(controller), queue, WORKERS, Vec::new(), stop).await;
}

struct AcmeController {
    client: Client,
    recorder: EventRecorder,
    inputs: AcmeInputs,
    outage: Mutex<Option<AccountOutage>>,
}

/// A failure to open the account. It delays the orders of all Secrets.
#[derive(Clone)]
struct AccountOutage {
    authority: AcmeAuthority,
    until: Timestamp,
    why: String,
}

impl Reconcile for AcmeController {
    fn name(&self) -> &'static str {
        "acme"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let ingresses = &self.inputs.ingresses.group(&key.to_string());

        if ingresses.iter().all(|ingress| ingress.request.is_none()) {
            return Ok(Action::AwaitChange);
        }

        if self.inputs.is_copy() {
            self.warn(
                key,
                "CertificateRefused",
                "this cluster is a copy, and orders no certificates",
            );

            return Ok(Action::RequeueAfter(RECHECK));
        }

        let Some(authority) = self.inputs.authority() else {
            self.warn(
                key,
                "CertificateRefused",
                "the cluster has no authority; run `kontiki config set acme=URL`",
            );

            return Ok(Action::RequeueAfter(RECHECK));
        };

        let secret = read_secret(&self.client, key).await?;
        let now = Timestamp::now();

        let view = SecretView {
            key,
            secret: secret.as_ref(),
            ingresses,
            held: &self.inputs.held,
            directory: &authority.directory,
        };

        let plan = plan::plan(&view, now);

        if let Some(why) = &plan.refusal {
            self.warn(key, "CertificateRefused", why);
        }

        if plan.order.is_empty() {
            return Ok(plan
                .renewal
                .filter(|renewal| now < *renewal)
                .map_or(Action::RequeueAfter(RECHECK), next_at));
        }

        let is_renewal = plan.renewal.is_some_and(|renewal| renewal <= now);

        Ok(self
            .order(&view, &authority, &plan.order, is_renewal)
            .await
            .unwrap_or_else(|why| {
                tracing::warn!(secret = %key, why, "failed to get a certificate by ACME");
                self.warn(key, "CertificateFailed", &why);
                Action::RequeueAfter(RETRY)
            }))
    }
}

impl AcmeController {
    /// Orders and stores a certificate, unless the ledger delays that.
    async fn order(
        &self,
        view: &SecretView<'_>,
        authority: &AcmeAuthority,
        hosts: &BTreeSet<String>,
        is_renewal: bool,
    ) -> Result<Action, String> {
        let SecretView { key, directory, .. } = *view;
        let mut state = AcmeState::load(&self.client, directory).await?;
        let mut entry = OrderRecord::new(&key.namespace, hosts, Timestamp::now());

        if let Some((until, why)) = state.ledger.delay(&entry, is_renewal) {
            self.warn(
                key,
                "CertificateDelayed",
                &format!("{why}; the next order is at {until:.0}"),
            );

            return Ok(next_at(until));
        }

        if view.secret.is_none() {
            // A quota or a policy that refuses the Secret would waste the certificate. A webhook may dislike only the empty pair.
            let path = format!(
                "{}?dryRun=All",
                SECRETS.path(ObjectPath::collection_in(&key.namespace))
            );

            if let Err(kube::Error::Api(status)) = self
                .client
                .post_path(&path, &PemKeyPair::default().secret(&key.name, directory))
                .await
                && status.code == 403
            {
                return Err(format!("it cannot be created: {}", status.message));
            }
        }

        let (account, transport) = self.connect(authority, &mut state).await?;
        state.ledger.record(&entry);
        state.save(&self.client, directory).await?;
        let ordered = order::certificate(&self.client, &account, hosts).await;

        if ordered.as_ref().is_err_and(AcmeOrderError::is_unknown_account) {
            state.account = None;
        }

        entry.retry = transport.retry();

        let outcome = match ordered {
            Ok(pair) => self.accept(view, &pair, hosts, &mut entry).await,
            Err(error) => Err(error.to_string()),
        };

        entry.has_succeeded = outcome.is_ok();
        state.ledger.record(&entry);
        state.save(&self.client, directory).await?;
        outcome
    }

    async fn connect(
        &self,
        authority: &AcmeAuthority,
        state: &mut AcmeState,
    ) -> Result<(Account, AcmeTransport), String> {
        let outage = self.outage.lock().clone();

        if let Some(outage) =
            outage.filter(|outage| outage.authority == *authority && Timestamp::now() < outage.until)
        {
            return Err(outage.why);
        }

        let transport = AcmeTransport::new(authority.roots.as_deref())?;

        let error = match order::account(&transport, &authority.directory, &mut state.account).await {
            Ok(account) => return Ok((account, transport)),
            Err(error) => error,
        };

        let why = format!(
            "cannot open an account at the authority of the setting acme: {:.600}",
            causes(&error)
        );

        let until = transport
            .retry()
            .unwrap_or_default()
            .max(Timestamp::now() + RETRY);

        let outage = AccountOutage {
            authority: authority.clone(),
            until,
            why: why.clone(),
        };

        *self.outage.lock() = Some(outage);
        Err(why)
    }

    /// Checks an issued certificate, and stores it.
    async fn accept(
        &self,
        view: &SecretView<'_>,
        pair: &PemKeyPair,
        hosts: &BTreeSet<String>,
        entry: &mut OrderRecord,
    ) -> Result<Action, String> {
        let certificate =
            LeafCertificate::parse(pair.chain.as_bytes()).filter(|certificate| certificate.hosts == *hosts);

        let LeafCertificate { renewal, expiry, .. } =
            certificate.ok_or("the authority has sent no certificate for exactly the ordered hosts")?;

        entry.renewal = Some(renewal);

        let pauses = ConstantBuilder::new().with_delay(Duration::from_secs(1));

        let is_stored = (|| self.store(view, pair, hosts))
            .retry(pauses.with_max_times(WRITES_MAX - 1))
            .await
            .map_err(|error| format!("it cannot be written: {}", failure::message(&error)))?;

        if !is_stored {
            return Err("it or its hosts have changed during the order".to_owned());
        }

        tracing::info!(secret = %view.key, %expiry, "stored a certificate from ACME");

        let message = format!(
            "the Secret {} has a certificate until {expiry}; it is renewed at {renewal}",
            view.key.name
        );

        self.report(view.key, EventType::Normal, "CertificateIssued", &message);

        if renewal <= Timestamp::now() {
            return Err(
                "the new certificate is already due; check the clocks of the leader and the authority"
                    .to_owned(),
            );
        }

        Ok(next_at(renewal))
    }

    /// Returns false if another writer has taken the Secret since the plan, or if the namespace has lost a host.
    async fn store(
        &self,
        view: &SecretView<'_>,
        pair: &PemKeyPair,
        hosts: &BTreeSet<String>,
    ) -> Result<bool, kube::Error> {
        let ObjectKey { namespace, name } = view.key;
        let present = read_secret(&self.client, view.key).await?;
        let ingresses = &self.inputs.ingresses.group(&view.key.to_string());

        if !hosts.is_subset(&plan::hosts(&SecretView { ingresses, ..*view }).0) {
            return Ok(false);
        }

        let mut secret = pair.secret(name, view.directory);

        match present {
            None => {
                self.client
                    .create(&SECRETS, ObjectPath::collection_in(namespace), &secret)
                    .await?
            }
            Some(present) if LeafCertificate::stored_in(&present).is_some() => {
                secret["metadata"]["resourceVersion"] = present.metadata.resource_version.into();

                self.client
                    .patch(
                        &SECRETS,
                        ObjectPath::namespaced(namespace, name),
                        PatchKind::Merge,
                        &secret,
                    )
                    .await?
            }
            Some(_) => return Ok(false),
        };

        Ok(true)
    }

    fn warn(&self, key: &ObjectKey, reason: &str, why: &str) {
        self.report(
            key,
            EventType::Warning,
            reason,
            &format!("cannot get a certificate for the Secret {:?}: {why}", key.name),
        );
    }

    fn report(&self, key: &ObjectKey, severity: EventType, reason: &str, message: &str) {
        for ingress in self
            .inputs
            .ingresses
            .group(&key.to_string())
            .iter()
            .filter(|ingress| ingress.request.is_some())
        {
            self.recorder.event(
                ObjectReference::new(&INGRESSES, &ingress.metadata),
                severity,
                reason,
                message.to_owned(),
            );
        }
    }
}

fn next_at(time: Timestamp) -> Action {
    Action::RequeueAfter(
        Duration::try_from(time.duration_since(Timestamp::now()))
            .unwrap_or_default()
            .min(RECHECK),
    )
}
