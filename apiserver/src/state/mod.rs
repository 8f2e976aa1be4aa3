//! The state that filters, handlers and background tasks share.
//!
//! - [`ApiServerState`] belongs to one server. It is built from an [`ApiServerConfig`], and holds the store, the catalog and the filters.
//! - [`context`] belongs to one request, and is the argument of every handler.
//! - [`record`] collects the facts about one request for the audit log and the metrics.
//! - [`reviewers`] defines the admission plugins that wait for a response, which the state holds.
//! - [`options`] are the parts of the configuration that only a server for tests changes.
//! - [`rules`] are the parts of the configuration that all servers of a cluster must share.
//! - [`saved`] holds the states to which a server for tests can return.
//! - [`images`] is the interface to the code that distributes images.
//! - [`administration`] is the interface to the code that administers the cluster.
//! - [`local`] is a client that sends requests to the server in memory.
//!
//! Modules whose types are part of [`ApiServerState`] do not import it. They get the values that they need as arguments.

pub(crate) mod administration;
pub(crate) mod config;
pub(crate) mod confirmation;
pub(crate) mod context;
pub(crate) mod images;
mod journals;
pub(crate) mod local;
pub(crate) mod options;
pub(crate) mod record;
pub(crate) mod reviewers;
pub(crate) mod rules;
pub(crate) mod saved;

use crate::filters::audit::Auditor;
use crate::filters::authentication::{RequestAuthenticator, RequestOrigin};
use crate::filters::authorization::{PermissionCache, PermissionSnapshot};
use crate::filters::bodies::BodyLimiter;
use crate::filters::flow_control::FlowControl;
use crate::filters::metrics::RequestMetrics;
use crate::filters::parties::NodeStreams;
use crate::filters::revocation::RevocationGate;
use crate::filters::scans::ScanLimiter;
use crate::filters::sessions::WebSessions;
use crate::remote::{
    AgentConnectors, EgressScope, EndpointSliceIndex, FrontProxyCertificate, RegisteredApiServices,
};
use crate::resources::catalog::Catalog;
use crate::resources::clock;
use crate::resources::encoding::forms::{self, FormCache};
use crate::resources::encoding::frames::{self, FrameCache};
use crate::resources::encoding::reply::ApiResponse;
use crate::resources::encoding::versions::{self, VersionCache};
use crate::resources::evidence::budget::EvidenceBudget;
use crate::resources::settings::LiveSettings;
use crate::resources::storage::ages::RevisionAges;
use crate::resources::storage::codec::StorageCodec;
use crate::resources::storage::locks::WriterLocks;
use crate::state::config::ApiServerConfig;
use crate::state::local::LoopbackClient;
use crate::state::reviewers::AdmissionReviewer;
use crate::state::saved::SavedStates;
use access::UserInfo;
use access::credential_uses::CredentialUses;
use access::pki::TrustedRoots;
use arc_swap::{ArcSwap, ArcSwapOption};
use axum::body::Body;
use futures::future::BoxFuture;
use http::Request;
use mvcc::{Revision, View};
use raft_store::{Env, Store};
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

/// After this time without contact to the leader, the state of this server, in particular the permissions, is
/// considered outdated.
const CONTACT_SECONDS_MAX: u64 = 5;

/// From this percentage of the memory limit on, Events make room.
const CROWDED_PERCENT: usize = 90;

/// Handles a request with the whole chain.
pub(crate) type RequestChain = fn(
    Arc<ApiServerState>,
    RequestOrigin,
    Request<Body>,
) -> BoxFuture<'static, Result<ApiResponse, Infallible>>;

/// The authorities of client certificates.
pub(crate) struct ClientAuthorities {
    /// Their certificates.
    pub(crate) pem: String,
    pub(crate) roots: TrustedRoots,
    /// Whether one of them is about to be retired.
    pub(crate) is_rotating: bool,
    /// The names of those that are not trusted any more.
    pub(crate) retired: Vec<String>,
}

/// The shared state of a server.
pub(crate) struct ApiServerState {
    pub(crate) config: ApiServerConfig,
    pub(crate) store: Store,
    /// What is served now. A request takes one snapshot with [`ApiServerState::catalog`] and uses it to its end.
    pub(crate) catalog: ArcSwap<Catalog>,
    /// Held while the catalog is replaced.
    changing_catalog: Mutex<()>,
    /// The revision up to which the catalog contains the CustomResourceDefinitions.
    pub(crate) defined: watch::Sender<Revision>,
    pub(crate) env: Env,
    pub(crate) codec: StorageCodec,
    pub(crate) forms: FormCache,
    pub(crate) frames: FrameCache,
    /// Custom resources in other versions than the stored one.
    pub(crate) versions: VersionCache,
    pub(crate) permissions: PermissionCache,
    pub(crate) identities: RequestAuthenticator,
    pub(crate) agents: AgentConnectors,
    pub(crate) slices: EndpointSliceIndex,
    /// The group versions that APIServices register.
    pub(crate) registered: ArcSwap<RegisteredApiServices>,
    /// Whether this server has registered the built-in group versions.
    pub(crate) has_registered: AtomicBool,
    /// Identifies this server to aggregated API servers; set before the server is ready.
    pub(crate) front_proxy: ArcSwapOption<FrontProxyCertificate>,
    /// Replaces the authorities of the configuration from the first rotation on.
    pub(crate) trusted: watch::Sender<Option<Arc<ClientAuthorities>>>,
    /// The client certificates of users.
    pub(crate) sightings: CredentialUses,
    pub(crate) revocations: RevocationGate,
    pub(crate) metrics: RequestMetrics,
    pub(crate) turns: WriterLocks,
    pub(crate) ages: RevisionAges,
    /// For what the nodes report to this server.
    pub(crate) evidence: Mutex<EvidenceBudget>,
    pub(crate) flow: FlowControl,
    pub(crate) bodies: BodyLimiter,
    pub(crate) settings: ArcSwap<LiveSettings>,
    /// Wakes the expiry of Events when the objects come close to the memory limit.
    pub(crate) crowded: Notify,
    /// The users of the web page.
    pub(crate) sessions: WebSessions,
    pub(crate) scans: ScanLimiter,
    /// The streams to each node, by party.
    pub(crate) node_streams: NodeStreams,
    pub(crate) images: images::ImageService,
    /// `None` unless the server is for tests.
    pub(crate) saved: Option<SavedStates>,
    pub(crate) stopping: CancellationToken,
    /// Admission plugins that wait for an answer, in the order in which they are asked.
    pub(crate) reviewers: Vec<Arc<dyn AdmissionReviewer>>,
    /// The request chain. A function pointer, because steps of the chain send requests themselves, for
    /// example to record the use of a token in its Secret, and would otherwise import the module that calls
    /// them.
    pub(crate) chain: RequestChain,
    bootstrapped: AtomicBool,
    /// Whether the APIServices are read and all background tasks are started.
    pub(crate) has_tasks: AtomicBool,
}

impl ApiServerState {
    pub(crate) fn new(mut config: ApiServerConfig, store: Store, env: Env, chain: RequestChain) -> Self {
        let remotes = std::mem::take(&mut config.remotes);
        let catalog = Catalog::built_in();
        let codec = StorageCodec::new(config.keyring.clone(), config.accepts_lost);
        let modes = config.authorizers.clone();
        let webhooks = config.authorization_webhooks.clone();
        let permissions = PermissionCache::new(&store, &codec, &catalog, modes, webhooks);

        let state = Self {
            settings: ArcSwap::from_pointee(LiveSettings::defaults()),
            crowded: Notify::new(),
            sessions: WebSessions::new(config.signer.clone()),
            scans: ScanLimiter::new(config.memory_bytes),
            node_streams: NodeStreams::default(),
            images: images::ImageService::default(),
            codec,
            forms: forms::none_yet(),
            frames: frames::none_yet(),
            versions: versions::none_yet(),
            permissions,
            identities: RequestAuthenticator::new(
                config.signer.clone(),
                config.anonymous.clone(),
                remotes,
                config.request_header.clone(),
                config.server_options.accepts_bootstrap_tokens,
                config.join_token.clone(),
            ),
            agents: AgentConnectors::new(config.kubelet.as_ref()),
            slices: EndpointSliceIndex::new(store.clone()),
            registered: ArcSwap::from_pointee(RegisteredApiServices::default()),
            has_registered: AtomicBool::new(false),
            front_proxy: ArcSwapOption::empty(),
            trusted: watch::Sender::new(None),
            sightings: CredentialUses::default(),
            revocations: RevocationGate::new(store.clone()),
            metrics: RequestMetrics::default(),
            turns: WriterLocks::default(),
            ages: RevisionAges::default(),
            evidence: Mutex::default(),
            flow: FlowControl::new(env.clock.clone()),
            bodies: BodyLimiter::new(config.memory_bytes),
            reviewers: Vec::new(),
            saved: (config.saves_states && store.identity().is_none()).then(SavedStates::new),
            stopping: CancellationToken::new(),
            bootstrapped: AtomicBool::new(false),
            has_tasks: AtomicBool::new(false),
            catalog: ArcSwap::from_pointee(catalog),
            changing_catalog: Mutex::default(),
            defined: watch::Sender::new(Revision::ZERO),
            chain,
            config,
            store,
            env,
        };

        state.apply_settings(&state.store.view());
        state
    }

    /// An in-memory client of this server that acts as `identity`.
    pub(crate) fn client(self: &Arc<Self>, identity: UserInfo, user_agent: &str) -> LoopbackClient {
        let server = self.clone();
        let handler = move |origin, request| (server.chain)(server.clone(), origin, request);

        LoopbackClient::new(
            Arc::new(handler),
            self.metrics.clients.of(user_agent),
            identity,
            user_agent,
        )
    }

    /// Uses the settings in a view from now on.
    pub(crate) fn apply_settings(&self, view: &View) {
        let settings = match &self.config.server_options.standalone {
            Some(standalone) => standalone.settings(),
            None if self.store.has(mvcc::Feature::UniformDefaults) => LiveSettings::of(view, &[]),
            None => LiveSettings::before_commit(view),
        };

        self.codec.encrypt(settings.encrypted.clone());
        self.store.history().retain(settings.history);

        if settings.gates != self.catalog().gates {
            self.change_catalog(|catalog| catalog.with_gates(settings.gates));
        }

        self.identities.accept(&settings.tokens);
        self.settings.store(Arc::new(settings));
    }

    /// Replaces the catalog by one that is derived from it.
    pub(crate) fn change_catalog(&self, change: impl FnOnce(&Catalog) -> Catalog) {
        let _one = self
            .changing_catalog
            .lock()
            .expect("no panic while the lock is held");

        self.catalog.store(Arc::new(change(&self.catalog())));
        self.metrics.retire(&self.catalog());
    }

    /// Whether objects of this size are close to the memory limit.
    pub(crate) fn is_crowded(&self, bytes: usize) -> bool {
        bytes > self.settings.load().memory_bytes_max / 100 * CROWDED_PERCENT
    }

    /// The origin of a write that this server makes without a request.
    pub(crate) fn origin(&self, request: &str) -> Option<Arc<mvcc::WriteOrigin>> {
        Some(Arc::new(mvcc::WriteOrigin {
            time_us: clock::now(&self.env).as_microsecond(),
            user: access::users::APISERVER.into(),
            client: "kube-apiserver".into(),
            request: request.into(),
        }))
    }

    /// The servers that objects can make this one connect to.
    pub(crate) fn reach(&self) -> EgressScope {
        EgressScope::new(&self.settings.load().copy_of, self.config.has_real_nodes)
    }

    /// The revision at which the last return to a saved state ended. Clients have to list again if they come from before it.
    pub(crate) fn reset_at(&self) -> Revision {
        self.saved.as_ref().map_or(Revision::ZERO, SavedStates::reset_at)
    }

    /// What is served now.
    pub(crate) fn catalog(&self) -> Arc<Catalog> {
        self.catalog.load_full()
    }

    /// Records that the bootstrap objects exist. Returns whether they did before.
    pub(crate) fn set_bootstrapped(&self) -> bool {
        self.bootstrapped.swap(true, Ordering::AcqRel)
    }

    /// Whether the bootstrap objects exist.
    pub(crate) fn is_bootstrapped(&self) -> bool {
        self.bootstrapped.load(Ordering::Acquire)
    }

    /// Whether the server can handle requests: the bootstrap objects exist, it has contact with the leader
    /// and is not stopping.
    pub(crate) fn is_ready(&self) -> bool {
        self.is_bootstrapped() && self.in_contact() && !self.stopping.is_cancelled()
    }

    /// Whether the state of this server is at most a few seconds behind that of the cluster.
    pub(crate) fn in_contact(&self) -> bool {
        self.store.in_contact(Duration::from_secs(CONTACT_SECONDS_MAX))
    }

    /// The permissions after all writes applied so far.
    pub(crate) fn permissions(&self) -> Arc<PermissionSnapshot> {
        self.permissions.snapshot(&self.store, &self.codec)
    }

    /// Waits until all audit events recorded so far are written. Blocks the thread.
    pub(crate) fn flush_audit(&self) {
        self.config.audit.iter().for_each(Auditor::flush);
    }
}
