//! Runs the controllers and the scheduler while this member leads. Their writes carry the term, so that the store
//! refuses them in any other term. They start again when the CA or a feature gate changes, so both are constants for them.
//!
//! Upstream: `cmd/kube-controller-manager/app`.

use std::sync::Arc;
use std::time::Duration;

use access::UserInfo;
use apiserver::ApiServer;
use controller_runtime::panics::{restarting, retrying};
use controllers::{ControllerName, DecodedPods};
use futures::future::{OptionFuture, join_all};
use kinds::FeatureGates;
use kontiki_cluster::config::cluster::ClusterSettings;
use kontiki_cluster::config::features::{EnabledComponents, OptionalComponent};
use kontiki_cluster::succession::ControllerIssuer;
use kontiki_cluster::{client, joining};
use raft_store::Store;
use tasks::TaskSet;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::certificates::{AuthoritySigner, TokenSigner};
use super::{acme, conventions, network, runtime_classes};

/// Time between two warnings of a leader that runs no controllers.
const PAUSED_WARNING_EVERY: Duration = Duration::from_secs(60);

/// Time in which the controllers of a new leader have listed the pods.
const HANDOVER: Duration = Duration::from_secs(30);

/// What the controllers need: the keys that sign certificates and tokens, their metrics, and the settings of the cluster.
#[derive(Clone)]
pub(super) struct ControllerInputs {
    pub(super) issuer: watch::Receiver<ControllerIssuer>,
    pub(super) tokens: access::tokens::ServiceAccountSigner,
    pub(super) metrics: controllers::ControllerMetrics,
    /// Whether only the controllers run that tests of an operator rely on.
    pub(super) is_for_tests: bool,
    /// Whether nothing runs, because of `--no-controllers`.
    pub(super) is_paused: bool,
    pub(super) features: Option<EnabledComponents>,
    /// The ports of this server.
    pub(super) ports: Vec<u16>,
    pub(super) cluster: ClusterSettings,
    /// Time without a report after which a node is not ready.
    pub(super) node_grace: jiff::SignedDuration,
    pub(super) settings: controllers::ControllerSettings,
    pub(super) lease_pace: controller_runtime::LeasePace,
    pub(super) scheduler: controllers::scheduler::SchedulerConfig,
    /// Names and addresses in the certificates of the servers that every server has, such as those of a load balancer.
    pub(super) server_names: Vec<String>,
}

/// Starts and stops the controllers and the scheduler as this member gains and loses leadership, until `stop`.
pub(super) fn spawn(
    tasks: &mut TaskSet,
    api: &ApiServer,
    store: &Store,
    parts: &ControllerInputs,
    stop: &CancellationToken,
) {
    let api = api.clone();
    let store = store.clone();
    let stop = stop.clone();
    let parts = parts.clone();

    if parts.is_paused {
        tracing::warn!(
            "--no-controllers is set: while this server leads, the cluster has no controllers and no scheduler"
        );
    }

    if !parts.is_paused && !parts.is_for_tests {
        let client = client::local(
            &api,
            identity(controllers::READER),
            "kube-controller-manager",
            None,
        );

        let store = store.clone();
        let pods = parts.scheduler.pods.clone();

        let standing_by = retrying("stand-by", move || {
            stand_by(client.clone(), store.clone(), pods.clone())
        });

        tasks.spawn_until(&stop, standing_by);
    }

    tasks.spawn(async move {
        let mut leadership = store.leadership();
        let mut issuer = parts.issuer.clone();

        loop {
            let api = api.pinned().await;
            issuer.mark_unchanged();
            let term = *leadership.borrow_and_update();
            let gates = api.gates();
            let until = stop.child_token();

            let running = term.map(|term| {
                let api = api.clone();
                let parts = parts.clone();

                tasks::spawn(restarting("leader", until.clone(), move |until| {
                    lead(api.clone(), term.0, gates, parts.clone(), until)
                }))
            });

            let stopped = tokio::select! {
                () = stop.cancelled() => true,
                changed = leadership.changed() => changed.is_err(),
                Ok(()) = issuer.changed() => false,
                () = api.outdated() => false,
                () = api.gates_changed(gates) => false,
            };

            until.cancel();

            if let Some(running) = running {
                // It fails only if the runtime shuts down.
                let _ = running.await;
            }

            if stopped {
                return;
            }
        }
    });
}

/// Keeps the pods decoded while this server follows, and until its controllers have taken them over.
async fn stand_by(client: kube::Client, store: Store, pods: DecodedPods) {
    let mut leadership = store.leadership();

    while leadership.wait_for(Option::is_none).await.is_ok() {
        if store.servers().len() < 2 {
            // An only server leads again at once.
            tokio::time::sleep(HANDOVER).await;
            continue;
        }

        let handed_over = async {
            drop(leadership.wait_for(Option::is_some).await);
            tokio::time::sleep(HANDOVER).await;
        };

        tokio::select! {
            () = pods.keep(client.clone(), CancellationToken::new()) => {}
            () = handed_over => {}
        }
    }
}

async fn lead(
    api: ApiServer,
    term: u64,
    gates: FeatureGates,
    parts: ControllerInputs,
    until: CancellationToken,
) {
    if parts.is_paused {
        until.run_until_cancelled(warn_paused()).await;
        return;
    }

    let manager = {
        let api = api.clone();
        move |name: &str| client::local(&api, identity(name), "kube-controller-manager", Some(term))
    };

    let scheduler = {
        let api = api.clone();
        move |name: &str| client::local(&api, identity(name), "kube-scheduler", Some(term))
    };

    let issuer = parts.issuer.borrow().clone();
    let mut options = controllers::ControllerOptions::new(issuer.bundle);
    options.certificates = Some(Arc::new(AuthoritySigner(issuer.authority)));
    options.tokens = Some(Arc::new(TokenSigner(parts.tokens)));
    options.metrics = parts.metrics.clone();
    options.pods = parts.scheduler.pods.clone();
    options.term = Some(term);
    options.registered_until = api.reset_at();
    options.node_grace = parts.node_grace;
    options.settings = parts.settings;
    options.lease_pace = parts.lease_pace.clone();
    options.gates = gates;
    options.cluster_cidrs = parts.cluster.cluster_cidr.texts();

    if parts.is_for_tests {
        options.controllers = vec![ControllerName::Namespace, ControllerName::GarbageCollector];
        return controllers::run(manager, options, until).await;
    }

    let approver = UserInfo::authenticated(access::users::CONTROLLER_MANAGER, &[access::groups::MASTERS]);

    let networker = controller_runtime::Client::new(client::local(
        &api,
        approver.clone(),
        ingress::STATUS_MANAGER,
        Some(term),
    ));

    let has = |part| parts.features.as_ref().is_none_or(|features| features.has(part));

    let controllers =
        has(OptionalComponent::Controllers).then(|| controllers::run(manager, options, until.clone()));

    let mut config = parts.scheduler.with_gates(gates);
    config.lease_pace = parts.lease_pace;

    let scheduling = has(OptionalComponent::Scheduler)
        .then(|| controllers::scheduler::run(scheduler, config, term, parts.metrics, until.clone()));

    let classes = parts.features.as_ref().map(|features| {
        let client =
            controller_runtime::Client::new(client::local(&api, approver.clone(), "kontiki", Some(term)));

        let dns = parts.cluster.cluster_dns;
        let has_ingress = features.has(OptionalComponent::Ingress);

        until.run_until_cancelled(async move {
            tokio::join!(
                retrying("runtime-classes", || runtime_classes::create(client.clone())),
                retrying("conventions", || conventions::lead(
                    client.clone(),
                    dns,
                    has_ingress
                ))
            )
        })
    });

    let ordering = (parts.features.is_some() && has(OptionalComponent::Ingress))
        .then(|| acme::lead(networker.clone(), until.clone()));

    let networking = parts
        .features
        .map(|features| tasks::spawn(network::lead(networker, features, parts.ports, until.clone())));

    let approver = client::local(&api, approver, "kontiki-node-approver", Some(term));

    let approving = retrying("node-approver", || {
        joining::approve(
            approver.clone(),
            parts.cluster.clone(),
            parts.server_names.clone(),
        )
    });

    let approving = until.clone().run_until_cancelled_owned(approving);

    tokio::join!(
        join_all(controllers.into_iter().chain(scheduling)),
        approving,
        OptionFuture::from(classes),
        OptionFuture::from(ordering),
        OptionFuture::from(networking)
    );
}

async fn warn_paused() {
    loop {
        tracing::warn!(
            "this server leads with --no-controllers: no pod is created, scheduled or replaced until it restarts without the flag"
        );

        tokio::time::sleep(PAUSED_WARNING_EVERY).await;
    }
}

/// The identity of a component, or of the service account that upstream gives to a controller.
fn identity(name: &str) -> UserInfo {
    match name
        .strip_prefix("system:serviceaccount:")
        .and_then(|account| account.split_once(':'))
    {
        Some((namespace, name)) => UserInfo::service_account(namespace, name, ""),
        None => UserInfo::authenticated(name, &[]),
    }
}
