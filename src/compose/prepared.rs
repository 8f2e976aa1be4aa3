//! Everything that a server has before its API answers: the data of its cluster, its certificates, its store, and the
//! configuration of the API server.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use access::pki::{CertificateNames, RenewableCertificate, ServerCertificates, client_config, serving_names};
use access::seal::{Keyring, OsRandom};
use access::tokens::ServiceAccountSigner;
use apiserver::signing::ServerNames;
use apiserver::{ApiServer, ApiServerConfig, KubeletCredentials, RestorePointQuery, ServerRules, ServingTls};
use command::failure::{Failure, FailureContext};
use kontiki_backup::restore::PendingRestore;
use kontiki_backup::schedule::BackupRunner;
use kontiki_cluster::advertising::EndpointAdvertiser;
use kontiki_cluster::config::cluster::ClusterSettings;
use kontiki_cluster::inventory::{CheckedDataDir, ServerStart, last_node};
use kontiki_cluster::keys::rotation::{PendingKeyRequest, ServerKeys};
use kontiki_cluster::keys::sealing;
use kontiki_cluster::peers::{self, ClusterPeers, PeersConfig};
use kontiki_cluster::renewal::{AdminKubeconfig, CertificateRenewer};
use kontiki_cluster::server_token::AcceptedToken;
use kontiki_cluster::skew::VERSION;
use kontiki_cluster::{data_dir, joining, node_name};
use kontiki_health::status::HealthReporter;
use raft_store::{Env, Store, StoreOptions};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{AccessConfig, AdminPermissions, ServerConfig, health, metrics};

/// Lets `view`, `edit` and `admin` use `kubectl top`. The role of metrics-server has another name, so that Helm can still install it.
const METRICS_READER: &str = "role kontiki:metrics-reader for=view\n  read metrics.k8s.io nodes pods\n";

/// The permissions for `kontiki image`. `edit` lacks them, because a push defeats policies that allow images by their registry.
const IMAGE_PUSHER: &str = "role kontiki:image-pusher\n  create,list,delete kontiki.local images\n";

/// Number of requests for restore points that may wait for the one that is being answered.
const RESTORE_POINT_QUERIES_MAX: usize = 8;

/// A server whose API is about to answer.
pub(super) struct PreparedServer {
    pub(super) config: ServerConfig,
    pub(super) cluster: ClusterSettings,
    pub(super) material: ServerCertificates,
    pub(super) renewal: CertificateRenewer,
    pub(super) store: Store,
    pub(super) backups: BackupRunner,
    pub(super) reporter: HealthReporter,
    /// The encryption keys of a member of a cluster, with the requests about them.
    pub(super) keys: Option<(ServerKeys, mpsc::Receiver<PendingKeyRequest>)>,
    /// The restores that clients of a member request.
    pub(super) restores: Option<mpsc::Receiver<PendingRestore>>,
    /// The requests for the restore points of volumes.
    pub(super) restore_points: Option<mpsc::Receiver<RestorePointQuery>>,
    pub(super) peers: Option<ClusterPeers>,
    /// Ends the connections to other servers.
    pub(super) peering: CancellationToken,
    /// The token that joining servers show.
    pub(super) server_token: Option<AcceptedToken>,
    /// Signs the tokens of service accounts.
    pub(super) tokens: ServiceAccountSigner,
    pub(super) metrics: metrics::MetricsByComponent,
    pub(super) advertising: EndpointAdvertiser,
    pub(super) api: ApiServer,
}

impl PreparedServer {
    /// Joins or opens the cluster.
    ///
    /// # Errors
    /// The data directory or the keys cannot be used, or no cluster admits this server.
    pub(super) async fn new(mut config: ServerConfig) -> Result<Self, Failure> {
        let peers = config.peers.take();
        let (cluster, inventory) = establish(&config, peers.as_ref()).await?;
        let identity = identity(&config, &cluster);
        let material = material(&config, &identity)?;
        check_node_name(&config, peers.as_ref(), &material).await?;

        let mut peers = peers
            .zip(config.data_dir.as_ref())
            .map(|(peers, dir)| ClusterPeers::load(dir, peers))
            .transpose()?;

        let store = open_store(config.data_dir.as_deref(), peers.as_ref()).await?;
        let access = std::mem::take(&mut config.access);
        let holder = config.extras.holder.as_ref();
        let read = |dir| sealing::keys(dir, &store, holder, config.accept_unreadable_secrets);
        let keys = config.data_dir.as_deref().map(read).transpose()?;

        let keyring = keys.as_ref().map_or_else(
            || Keyring::generate(&mut OsRandom).into(),
            |keys| keys.keyring.clone(),
        );

        let moved_from = compare(&config, inventory.as_ref(), (&store, &keyring), &cluster)?;
        let mut api_config = api_config(&config, &material, access, keyring.clone())?;

        api_config.service_cidrs = cluster
            .service_cidr
            .all()
            .map(|range| (range.first(), range.bits()))
            .collect();

        api_config
            .bootstrap_objects
            .extend(config.features.iter().flat_map(super::network::objects));

        api_config
            .bootstrap_objects
            .extend(config.features.is_some().then(empty_settings));

        config
            .test
            .as_mut()
            .map_or(Ok(()), |test| test.configure(&mut api_config))?;

        api_config.audit = config.audit.open(config.data_dir.as_deref())?;

        api_config
            .bootstrap_objects
            .extend(for_nodes(&config, peers.is_some(), &material, &cluster)?);

        let tokens = api_config.signer.clone();

        let mut advertising =
            EndpointAdvertiser::new(&store, config.advertise, moved_from, names(&config, &identity));

        let mut renewal = renewal(&config, identity, &material, &api_config);
        let metrics = metrics::MetricsByComponent::default();
        api_config.component_metrics = Some(metrics.pages(config.node.is_some()));
        let explainer = config.scheduler.get_or_insert_default().explainer.clone();

        api_config.scheduling = Some(Arc::new(move |namespace, name| {
            explainer.explain(namespace, name)
        }));

        api_config.advertised = advertising.addresses();
        let backups = super::disks::backups(&config, &store, keyring);
        let (ask_keys, requests) = mpsc::channel(1);
        let (ask_restore, restores) = mpsc::channel(1);
        let (ask_points, restore_points) = mpsc::channel(RESTORE_POINT_QUERIES_MAX);
        let peering = CancellationToken::new();
        let mut server_token = None;
        peers.as_ref().map_or(Ok(()), ClusterPeers::keep)?;
        let member = peers.as_ref().map(ClusterPeers::member);
        inventory.inspect(|found| found.record(&server_start(&config), (member, &cluster), &tokens));
        let reporter = health::report(&config, &mut api_config, &backups, keys.as_ref(), peers.as_ref());

        if let Some(peers) = &mut peers {
            peers.rules = ServerRules::of(&api_config);
            peers.serve(&store, &peering)?;
            peers.admitted(&store).await?;

            let (endpoints, accepted) =
                peers.endpoints(&material.authority, backups.clone(), ask_keys, ask_restore)?;
            let join_token = accepted.clone();

            api_config.administration = Some(endpoints);
            api_config.join_token = Some(Arc::new(move |shown| join_token.is(shown)));
            api_config.restore_points = Some(ask_points);
            server_token = Some(accepted);
            advertising.authority_pem = Some(material.authority.certificate_pem());
            renewal.add_peers(peers.material());
        }

        let api = ApiServer::new(api_config, store.clone());
        super::proxy::apply(&api, &cluster);

        Ok(Self {
            keys: keys.filter(|_| peers.is_some()).map(|keys| (keys, requests)),
            restores: Some(restores),
            restore_points: Some(restore_points),
            config,
            cluster,
            material,
            renewal,
            store,
            peers,
            peering,
            server_token,
            tokens,
            metrics,
            advertising,
            backups,
            reporter,
            api,
        })
    }
}

/// Compares the name of the node and the settings with what the store has. Returns the earlier address of a server that has
/// moved.
fn compare(
    config: &ServerConfig,
    inventory: Option<&CheckedDataDir>,
    (store, keyring): (&Store, &Keyring),
    cluster: &ClusterSettings,
) -> Result<Option<SocketAddr>, Failure> {
    let Some(inventory) = inventory else {
        return Ok(None);
    };

    let Some(dir) = &config.data_dir else {
        return Ok(None);
    };

    inventory.check_settings(store, cluster)?;

    if let (Some(node), Some(before)) = (&config.node, last_node(dir)) {
        node_name::check_renamed(store, keyring, &before, (&node.name, node.address))?;
    }

    Ok(inventory.moved_from(config.advertise))
}

/// Checks the data directory, and reads or fetches the settings of the cluster.
async fn establish(
    config: &ServerConfig,
    peers: Option<&PeersConfig>,
) -> Result<(ClusterSettings, Option<CheckedDataDir>), Failure> {
    if let Some(dir) = &config.data_dir {
        data_dir::check(dir)?;
        kontiki_cluster::succession::settle(dir)?;
    }

    let start = server_start(config);
    let joins = peers.is_some_and(|peers| peers.join.is_some());

    let inventory = config
        .data_dir
        .as_ref()
        .map(|dir| CheckedDataDir::take(dir, &start, joins))
        .transpose()?;

    if let (Some(peers), Some(dir)) = (peers, &config.data_dir) {
        ClusterPeers::prepare(dir, peers).await?;
    }

    let cluster = ClusterSettings::establish(config.data_dir.as_deref(), &config.cluster)?;
    let fix = "choose another one with --advertise-address; for IPv6 also pass --bind ::";
    super::network::check_family(config.advertise.ip(), &cluster, fix)?;
    inventory.as_ref().map_or(Ok(()), CheckedDataDir::mark_if_new)?;

    Ok((cluster, inventory))
}

fn server_start(config: &ServerConfig) -> ServerStart<'_> {
    ServerStart {
        kubeconfig: &config.kubeconfig,
        accept_unreadable_secrets: config.accept_unreadable_secrets,
        node: config.node.as_ref().map(|node| node.name.as_str()),
        advertise: config.advertise,
    }
}

/// Renews the certificates of a server that has a data directory and is not for tests.
fn renewal(
    config: &ServerConfig,
    identity: CertificateNames,
    material: &ServerCertificates,
    api: &ApiServerConfig,
) -> CertificateRenewer {
    let dir = config
        .data_dir
        .as_ref()
        .filter(|_| config.test.is_none())
        .map(|dir| dir.join("pki"));

    let kubeconfig = AdminKubeconfig {
        path: config.kubeconfig.clone(),
        context: config.context.clone(),
        public: config.public,
    };

    CertificateRenewer::new(dir, kubeconfig, (identity, material), api)
}

/// Refuses a server whose node has the name of another one. A server that has joined before keeps its name.
async fn check_node_name(
    config: &ServerConfig,
    peers: Option<&PeersConfig>,
    material: &ServerCertificates,
) -> Result<(), Failure> {
    let (Some(node), Some(join)) = (&config.node, peers.and_then(|peers| peers.join.as_ref())) else {
        return Ok(());
    };

    let has_joined = config.data_dir.as_ref().is_none_or(|dir| peers::has_joined(dir));

    if has_joined {
        return Ok(());
    }

    let tls = client_config(material.authority.certificate(), Some(&material.admin))
        .step("cannot use the certificate of the administrator")?;

    let api = controller_runtime::Client::new(kontiki_cluster::transport::client_of_server(
        join.server().to_owned(),
        tls,
        "kontiki",
    ));

    match node_name::taken(&api, &node.name, node.address).await {
        Ok(Some(taken)) => Err(taken),
        Ok(None) => Ok(()),
        // The name is most probably free, and the cluster may still admit this server.
        Err(error) => {
            tracing::warn!(%error, "cannot check whether the name of this node is free");
            Ok(())
        }
    }
}

/// The ConfigMap with the settings exists from the start, so that `kubectl edit` finds it.
fn empty_settings() -> json_tree::Value {
    let metadata = json_tree::json!({"namespace": "kube-system", "name": apiserver::SETTINGS_NAME});

    json_tree::json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata})
}

/// The objects that let worker nodes join. A server without a node and other servers is for tests, and has none.
fn for_nodes(
    config: &ServerConfig,
    has_peers: bool,
    material: &ServerCertificates,
    cluster: &ClusterSettings,
) -> Result<Vec<json_tree::Value>, Failure> {
    match &config.data_dir {
        Some(dir) if has_peers || config.node.is_some() => {
            joining::prepare(dir, &material.authority, cluster)
        }
        _ => Ok(Vec::new()),
    }
}

async fn open_store(data_dir: Option<&Path>, peers: Option<&ClusterPeers>) -> Result<Store, Failure> {
    let mut options = match data_dir {
        Some(dir) => StoreOptions::in_dir(dir),
        None => StoreOptions::in_memory(),
    };

    if let Some(peers) = peers {
        options.member = peers.member();
        options.peering = Some(peers.peering());

        if let Some(dir) = data_dir {
            kontiki_cluster::revisions::skip_used(dir, peers.member());
        }
    }

    let opened = Store::open(options, Env::system()).await;
    let store = opened.map_err(|error| data_dir::unopened(data_dir.unwrap_or(Path::new("/")), &error))?;
    data_dir.inspect(|dir| data_dir::note_version(dir));
    Ok(store)
}

/// What the certificates of this server are issued for.
fn identity(config: &ServerConfig, cluster: &ClusterSettings) -> CertificateNames {
    let mut own: Vec<String> = config.extra_names.clone();
    own.extend([config.advertise.ip().to_string(), config.public.ip().to_string()]);
    own.extend(config.extras.external.iter().map(ToString::to_string));
    own.extend(config.node.as_ref().map(|node| node.name.clone()));
    let names = serving_names(cluster.service_cidr.address(1), &cluster.cluster_domain, &own);

    match config.administrator {
        AdminPermissions::Privileged => CertificateNames::privileged(names),
        AdminPermissions::ByRole => CertificateNames::installed(names),
    }
}

/// The names that no worker node can have because of this server.
fn names(config: &ServerConfig, identity: &CertificateNames) -> ServerNames {
    let mut names = identity.serving_names.clone();
    names.extend(config.node.iter().map(|node| node.address.to_string()));

    ServerNames {
        node: config.node.as_ref().map(|node| node.name.clone()),
        names,
        external: config.extras.external.clone(),
        memory: apiserver::host_memory_bytes(),
    }
}

fn material(config: &ServerConfig, identity: &CertificateNames) -> Result<ServerCertificates, Failure> {
    let now = jiff::Timestamp::now();

    match &config.data_dir {
        Some(dir) => ServerCertificates::load_or_create(&dir.join("pki"), identity, now)
            .map_err(|error| data_dir::explained(dir, "cannot prepare the certificates", &error)),
        None => ServerCertificates::in_memory(identity, now).step("cannot prepare the certificates"),
    }
}

fn api_config(
    config: &ServerConfig,
    material: &ServerCertificates,
    allowed: AccessConfig,
    keyring: Arc<Keyring>,
) -> Result<ApiServerConfig, Failure> {
    let signer = match &config.data_dir {
        Some(dir) => ServiceAccountSigner::load_or_generate(&dir.join("pki/service-account.key"))
            .step("cannot read the key that signs service account tokens")?,
        None => ServiceAccountSigner::generate(),
    };

    let lineage = &material.lineage;
    let mut api = ApiServerConfig::new(signer);

    // The authority is part of the chain because a joining server knows only its hash.
    let chain = [
        vec![material.serving.certificate.clone()],
        lineage.server_issuers(),
    ]
    .concat();

    let serving = RenewableCertificate::new(chain, material.serving.key())
        .step("cannot use the serving certificate")?;

    let tls = ServingTls {
        certificate: serving,
        client_roots: lineage.roots(),
    };

    api.tls = Some(tls);

    let chain = [
        vec![material.kubelet_client.certificate.clone()],
        lineage.client_issuers(),
    ]
    .concat();

    let client = RenewableCertificate::new(chain, material.kubelet_client.key())
        .step("cannot use the certificate for node agents")?;

    api.kubelet = Some(KubeletCredentials {
        certificate: client,
        roots: lineage.roots(),
    });

    api.keyring = Some(keyring);
    api.collector.clone_from(&config.extras.collector);
    api.has_real_nodes = config.features.is_some();
    api.saves_states = config.extras.dev.is_some();
    api.has_page = !config.extras.is_without_page;
    api.accepts_lost = config.accept_unreadable_secrets;
    let hostname = nix::unistd::gethostname().step("cannot read the host name")?;
    api.hostname = hostname.to_string_lossy().to_lowercase();

    // Several servers may run on one host; their addresses or ports differ.
    api.identity = format!(
        "{} {} {}",
        api.hostname,
        config.advertise.ip(),
        config.public.port()
    );

    api.port = config.advertise.port();
    VERSION.clone_into(&mut api.version);
    api.authority_pem = lineage.bundle();
    api.anonymous = allowed.anonymous;
    api.remotes = allowed.remotes;
    api.authorizers = allowed.authorizers;
    api.authorization_webhooks = allowed.webhooks;
    let (admission, webhook_credentials) = config.extras.given.admission()?;
    api.admission_manifests = admission.manifests;
    api.webhook_credentials = webhook_credentials;
    api.request_header = allowed.request_header.map(Arc::new);
    let url = format!("https://{}", config.advertise);

    if config.administrator == AdminPermissions::ByRole {
        api.bootstrap_objects = access::bootstrap::installed(&url, &api.authority_pem);
    } else if config.node.is_some() {
        api.bootstrap_objects = access::bootstrap::cluster_info(&url, &api.authority_pem);
    }

    // Without nodes, as in `kontiki dev`, nothing could provide a volume or a measurement.
    if config.node.is_some() || config.administrator == AdminPermissions::ByRole {
        api.bootstrap_objects.push(controllers::local_storage_class());
        api.bootstrap_objects
            .extend(access::bootstrap::objects_of(METRICS_READER));
        api.bootstrap_objects
            .extend(access::bootstrap::objects_of(IMAGE_PUSHER));
        api.resource_metrics = true;
    }

    Ok(api)
}
