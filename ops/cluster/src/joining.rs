//! What a server offers to worker nodes that join: their permissions, the settings of the cluster, the token, and the
//! approval of their serving certificates. [`crate::worker`] is the other side.
//!
//! Upstream: `cmd/kubeadm/app/phases/bootstraptoken/node`.

pub(crate) mod counted;
pub(crate) mod servers;
mod serving;

pub use self::servers::had_three_voters;

use std::path::Path;
use std::time::Duration;

use access::pki::{AgentToken, CertificateAuthority, JoinToken, serving_names};
use apiserver::signing;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use command::failure::{Failure, FailureContext};
use command::private_file::write_private;
use controller_runtime::{ObjectPath, ResourceType, TypedWatcher, WatchSource, WatcherEvent};
use json_tree::{Value, json};
use k8s::k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s::k8s_openapi::api::core::v1::Node;

use crate::config::cluster::{self, ClusterSettings};
use serving::NameOwners;

/// The ConfigMap in kube-system from which joining nodes read the settings and the authority of the cluster.
pub const CONFIG_MAP: &str = "kontiki-cluster";
/// The key of the authority's certificate in the ConfigMap.
pub(crate) const AUTHORITY: &str = "ca.crt";
/// The group of the users with a token for nodes.
pub(crate) const GROUP: &str = signing::TOKEN_GROUPS[0];
/// The signer of serving certificates for node agents.
pub(crate) const SERVING_SIGNER: &str = "kubernetes.io/kubelet-serving";
const ROLE: &str = "kontiki:joining-nodes";
const RBAC: &str = "rbac.authorization.k8s.io";
/// The beginning of the names of the Secrets with tokens.
pub(crate) const SECRET_PREFIX: &str = "bootstrap-token-";
/// The role of users whose requests for certificates are counted.
const COUNTED_ROLE: &str = "kontiki:joining-nodes-counted";
/// The file with the token for nodes, beside the join token of servers.
pub(crate) const TOKEN_FILE: &str = "agent-token";
/// Interval at which the uses of expired tokens are deleted.
const FORGET_EVERY: Duration = Duration::from_secs(24 * 3600);

/// Writes the token for nodes into the data directory, and returns the objects that let nodes join.
///
/// # Errors
/// A file cannot be read or written.
pub fn prepare(
    dir: &Path,
    authority: &CertificateAuthority,
    cluster: &ClusterSettings,
) -> Result<Vec<Value>, Failure> {
    let token = JoinToken::load_or_create(&dir.join("join-token"), authority)
        .step("cannot prepare the join token")?;

    let token = AgentToken::of(&token);
    write_private(&dir.join(TOKEN_FILE), &format!("{token}\n"))?;

    Ok(objects(&token, &authority.certificate_pem(), cluster)
        .into_iter()
        .chain(following())
        .collect())
}

fn objects(token: &AgentToken, authority_pem: &str, cluster: &ClusterSettings) -> Vec<Value> {
    let settings = serde_json::to_string(cluster).expect("texts");
    let rule = |group: &str, resource: &str, verbs: &[&str]| json!({"apiGroups": [group], "resources": [resource], "verbs": verbs});
    let certificates = "certificates.k8s.io";

    // A kubelet waits for its certificate with a list and a watch.
    let requests = rule(
        certificates,
        "certificatesigningrequests",
        &["create", "get", "list", "watch"],
    );

    let mut read_settings = rule("", "configmaps", &["get"]);
    read_settings["resourceNames"] = json!([CONFIG_MAP]);

    let bind = |name: &str, role: &str, group: &str| {
        json!({
            "apiVersion": format!("{RBAC}/v1"), "kind": "ClusterRoleBinding", "metadata": {"name": name},
            "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": role},
            "subjects": [{"apiGroup": RBAC, "kind": "Group", "name": group}],
        })
    };

    vec![
        json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": CONFIG_MAP, "namespace": "kube-system"},
            "data": {(cluster::FILE): settings, (AUTHORITY): authority_pem},
        }),
        json!({
            "apiVersion": format!("{RBAC}/v1"), "kind": "ClusterRole", "metadata": {"name": ROLE},
            "rules": [
                read_settings,
                rule("", "nodes", &["get"]),
                requests.clone(),
                rule(certificates, "certificatesigningrequests/nodeclient", &["create"]),
            ],
        }),
        json!({
            "apiVersion": format!("{RBAC}/v1"), "kind": "ClusterRole", "metadata": {"name": COUNTED_ROLE},
            "rules": [
                read_settings,
                rule("", "nodes", &["get"]),
                requests,
            ],
        }),
        bind(ROLE, ROLE, GROUP),
        bind(COUNTED_ROLE, COUNTED_ROLE, counted::GROUP),
        bind(
            "kontiki:node-certificate-renewal",
            "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient",
            access::groups::NODES,
        ),
        // The service proxy of a joined node uses the certificate of the node.
        bind(
            "kontiki:node-proxier",
            "system:node-proxier",
            access::groups::NODES,
        ),
        token_secret(
            token.bootstrap_token(),
            "Lets worker nodes join, see the file agent-token of a server",
            TokenLimits::default(),
        ),
    ]
}

/// Lets nodes watch the ConfigMap, through which they follow a rotation of the authority.
fn following() -> [Value; 2] {
    let version = format!("{RBAC}/v1");
    let name = "kontiki:node-authorities";
    let metadata = json!({"name": name, "namespace": "kube-system"});

    let rule = json!({
        "apiGroups": [""], "resources": ["configmaps"], "resourceNames": [CONFIG_MAP], "verbs": ["get", "list", "watch"],
    });

    [
        json!({"apiVersion": version, "kind": "Role", "metadata": metadata, "rules": [rule]}),
        json!({
            "apiVersion": version, "kind": "RoleBinding", "metadata": metadata,
            "roleRef": {"apiGroup": RBAC, "kind": "Role", "name": name},
            "subjects": [{"apiGroup": RBAC, "kind": "Group", "name": access::groups::NODES}],
        }),
    ]
}

/// The limits of a token.
#[derive(Debug, Default)]
pub(crate) struct TokenLimits {
    /// The end of the token's validity in the form of RFC 3339; `None` if the token never expires.
    pub expiration: Option<String>,
    /// How many nodes can join with it.
    pub uses: Option<u32>,
}

/// The Secret of a bootstrap token that lets nodes join.
pub(crate) fn token_secret(token: &str, description: &str, limits: TokenLimits) -> Value {
    let (id, secret) = token.split_once('.').unwrap_or_default();

    let mut fields = vec![
        ("token-id", id.to_owned()),
        ("token-secret", secret.to_owned()),
        ("usage-bootstrap-authentication", "true".to_owned()),
        (
            "auth-extra-groups",
            if limits.uses.is_some() {
                counted::GROUP
            } else {
                GROUP
            }
            .to_owned(),
        ),
        ("description", description.to_owned()),
    ];

    fields.extend(limits.expiration.map(|at| ("expiration", at)));
    fields.extend(limits.uses.map(|uses| (counted::USES, uses.to_string())));

    let data: json_tree::Map = fields
        .into_iter()
        .map(|(key, value)| (key.to_owned(), STANDARD.encode(value).into()))
        .collect();

    json!({
        "apiVersion": "v1", "kind": "Secret", "type": "bootstrap.kubernetes.io/token",
        "metadata": {"name": format!("{SECRET_PREFIX}{id}"), "namespace": "kube-system"},
        "data": data,
    })
}

/// Approves requests of nodes for serving certificates. Upstream leaves them to the administrator, because only the
/// environment knows which addresses a node has. Here a node gets its own name, and the addresses of its Node object unless
/// another node or a server has them. Also counts and logs the nodes that join.
pub async fn approve(client: kube::Client, cluster: ClusterSettings, server_names: Vec<String>) {
    let client = controller_runtime::Client::new(client);
    let own = cluster.service_cidr.address(1);
    let reserved = serving_names(own, &cluster.cluster_domain, &server_names);
    let requests = WatchSource::all(&ResourceType::of::<CertificateSigningRequest>());
    let mut watch = TypedWatcher::<CertificateSigningRequest>::new(client.clone(), requests);
    let mut forget = tokio::time::interval(FORGET_EVERY);

    loop {
        let event = tokio::select! {
            event = watch.next() => event,
            _ = forget.tick() => {
                if let Err(error) = counted::forget_expired(&client).await {
                    tracing::warn!(%error, "cannot delete the uses of expired tokens");
                }

                continue;
            }
        };

        let requests = match event {
            WatcherEvent::Listed(requests) => requests,
            WatcherEvent::Applied(request) => {
                log_join(&request);
                vec![request]
            }
            WatcherEvent::Deleted(_) => continue,
        };

        for request in requests.into_iter().filter(is_open) {
            let name = request.metadata.name.clone().unwrap_or_default();

            match approve_one(&client, &name, &request, (&cluster, &reserved)).await {
                Ok(None) => {}
                Ok(Some(why)) => {
                    tracing::warn!(%name, %why, "not approving the certificate request of a node")
                }
                // The node repeats its request.
                Err(error) => {
                    tracing::warn!(%name, %error, "cannot approve the certificate request of a node")
                }
            }
        }
    }
}

/// Logs a node that has received its certificate for a token. The user is named after the public id of the token.
fn log_join(request: &CertificateSigningRequest) {
    let is_signed = request
        .status
        .as_ref()
        .is_some_and(|status| status.certificate.is_some());

    let token = request
        .spec
        .username
        .as_deref()
        .filter(|user| user.starts_with("system:bootstrap:"));

    if let Some(token) = token.filter(|_| is_signed && request.spec.signer_name == counted::SIGNER)
        && let Ok(asked) = signing::read(&json!(request))
    {
        tracing::info!(node = ?asked.common_name.trim_start_matches("system:node:"), %token, "a node has joined");
    }
}

fn is_open(request: &CertificateSigningRequest) -> bool {
    let conditions = request
        .status
        .as_ref()
        .and_then(|status| status.conditions.as_ref());

    let is_ours = request.spec.signer_name == SERVING_SIGNER || counted::is_counted(request);
    is_ours && conditions.is_none_or(Vec::is_empty)
}

/// Returns why the request is not approved, if it is not.
async fn approve_one(
    client: &controller_runtime::Client,
    name: &str,
    request: &CertificateSigningRequest,
    (cluster, reserved): (&ClusterSettings, &[String]),
) -> Result<Option<String>, kube::Error> {
    let tree = json_tree::to_value(request).map_err(kube::Error::SerdeError)?;

    let asked = match signing::read(&tree) {
        Ok(asked) => asked,
        Err(why) => return Ok(Some(why)),
    };

    if let Some(why) = asked.refusal {
        return Ok(Some(why));
    }

    if counted::is_counted(request) {
        return counted::answer(client, name, request, (&asked.common_name, tree))
            .await
            .map(|()| None);
    }

    let user = request.spec.username.as_deref().unwrap_or_default();

    let Some(node) = user
        .strip_prefix("system:node:")
        .filter(|_| user == asked.common_name)
    else {
        return Ok(Some(format!(
            "{user} asks for a certificate of {}",
            asked.common_name
        )));
    };

    let nodes = client
        .list::<Node>(&ResourceType::of::<Node>(), "", &[])
        .await?
        .items;

    let mut servers = servers::names(client).await?;
    servers.extend_from_slice(reserved);

    if let Some(why) = (NameOwners {
        cluster,
        servers: &servers,
        nodes: &nodes,
    })
    .refusal(node, &asked.names)
    {
        return Ok(Some(why));
    }

    let message = "The names and addresses are those of the node.";

    answered(client, name, tree, ("Approved", "AutoApproved", message))
        .await
        .map(|()| None)
}

/// Approves or denies a request: type, reason and message of the condition.
async fn answered(
    client: &controller_runtime::Client,
    name: &str,
    mut tree: Value,
    (kind, reason, message): (&str, &str, &str),
) -> Result<(), kube::Error> {
    let condition = json!({"type": kind, "status": "True", "reason": reason, "message": message});
    tree["status"]["conditions"] = json!([condition]);
    tree["apiVersion"] = "certificates.k8s.io/v1".into();
    tree["kind"] = "CertificateSigningRequest".into();
    let path = ObjectPath::cluster(name).subresource("approval");

    client
        .update(&ResourceType::of::<CertificateSigningRequest>(), path, &tree)
        .await
        .map(drop)
}
