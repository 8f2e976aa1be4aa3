//! `kontiki kubeconfig`, and its verb `create`: a kubeconfig with a client certificate and a role, for a person or a job.
//!
//! It uses only the API, so the caller can grant no more than RBAC allows, and the private key does not leave this process.

mod list;
mod print;
mod revoke;

use std::path::PathBuf;
use std::time::Duration;

use access::authn::ClientCertificate;
use access::pki::{CertificateRequest, IssuedCertificate};
use api_objects::tree::{list_at, str_at};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{ArgGroup, Args, Subcommand};
use command::failure::{Failure, FailureCode, FailureContext};
use command::output::answer;
use command::private_file::write_private;
use command::process::run;
use controller_runtime::{Client, ObjectPath, ResourceType, failure};
use json_tree::{Value, json};
use kontiki_cluster::kubeconfig::COMMAND;
use values::command_line;

use super::api::UserClient;
use super::connection::ApiFlags;
use list::KubeconfigListArgs;
use revoke::KubeconfigRevokeArgs;

pub(super) use print::KubeconfigPrintArgs;

const RBAC: &str = "rbac.authorization.k8s.io";
/// The group of all users that this command creates. No role is bound to it.
const GROUP: &str = "kontiki:users";
/// The signer's limits. It would silently shorten a longer time.
const TTL: std::ops::RangeInclusive<Duration> = Duration::from_mins(10)..=Duration::from_hours(365 * 24);
/// The signer needs milliseconds, or the time of an election.
const SIGNED_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Subcommand)]
pub(super) enum KubeconfigVerb {
    /// Give a user a role, and print a kubeconfig with a new certificate.
    Create(KubeconfigCreateArgs),
    /// List the client certificates that the cluster has issued or seen.
    List(KubeconfigListArgs),
    /// End one certificate, or all of a user, on every server and node.
    Revoke(KubeconfigRevokeArgs),
    /// Wait until the server in this container is ready, and print its kubeconfig.
    Print(KubeconfigPrintArgs),
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("scope").required(true).args(["namespace", "all_namespaces"])))]
pub(super) struct KubeconfigCreateArgs {
    /// Name of the user in role bindings, in the audit log and in the history.
    #[arg(value_parser = user)]
    user: String,
    /// ClusterRole to grant, such as view, edit or admin.
    #[arg(long, value_parser = name)]
    role: String,
    /// Namespace in which the role applies. May be given more than once; the first is that of the context.
    #[arg(short, long, value_delimiter = ',', value_parser = super::export::namespace)]
    namespace: Vec<String>,
    /// Grant the role in the whole cluster.
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// How long the certificate is valid, from 10m to 365d.
    #[arg(long, default_value = "30d", value_name = "DURATION", value_parser = ttl)]
    ttl: Duration,
    /// URL at which the user reaches the cluster; by default that of your own kubeconfig.
    #[arg(long, value_name = "URL", value_parser = url)]
    server: Option<String>,
    /// Write a new file that only you can read, instead of printing.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    api: ApiFlags,
}

fn name(text: &str) -> Result<String, &'static str> {
    let is_valid = text
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.@:+".contains(&byte));

    let is_valid = is_valid && text.starts_with(|first: char| first.is_ascii_alphanumeric());

    is_valid
        .then(|| text.to_owned())
        .ok_or("expected a letter or a digit, and then also - _ . @ : +")
}

fn user(text: &str) -> Result<String, &'static str> {
    match text {
        _ if text.len() > 64 => Err("a name in a certificate has at most 64 characters"),
        _ if text.starts_with("system:")
            || [access::users::ADMIN, access::users::KUBELET_CLIENT].contains(&text) =>
        {
            Err("the cluster itself uses this name")
        }
        _ => name(text),
    }
}

fn ttl(text: &str) -> Result<Duration, &'static str> {
    api_objects::directories::age(text)
        .filter(|ttl| TTL.contains(ttl))
        .ok_or("expected a time from 10m to 365d")
}

fn url(text: &str) -> Result<String, &'static str> {
    let is_valid = text
        .parse::<http::Uri>()
        .is_ok_and(|url| url.scheme_str() == Some("https"));

    is_valid
        .then(|| text.to_owned())
        .ok_or("expected https://HOST:PORT")
}

impl KubeconfigVerb {
    pub(super) fn run(self) -> Result<(), Failure> {
        match self {
            Self::Create(create) => create.run(),
            Self::List(list) => list.run(),
            Self::Revoke(revoke) => revoke.run(),
            Self::Print(print) => print.print(),
        }
    }
}

impl KubeconfigCreateArgs {
    fn run(self) -> Result<(), Failure> {
        if let Some(file) = self.file.as_ref().filter(|file| file.symlink_metadata().is_ok()) {
            return Err(
                Failure::new(FailureCode::Conflict, format!("{} exists", file.display()))
                    .fix("name a new file"),
            );
        }

        let remote = self.api.remote()?;

        let issued = run(async {
            let client = Client::new(remote.client(COMMAND));
            self.check(&client).await?;
            self.end_dormant(&UserClient::of(remote.clone())).await?;
            let issued = self.certificate(&client).await?;
            self.bind(&client).await.map(|()| issued)
        })?;

        let server = self.server.as_deref().unwrap_or(remote.server());
        let text = self.text(server, remote.authority(), &issued);

        self.file
            .as_ref()
            .map_or_else(|| answer(text.trim_end()), |file| write_private(file, &text))?;

        let Self { user, role, .. } = &self;
        let binding = self.binding();
        let until = issued.validity().map(|(_, until)| until).unwrap_or_default();
        eprintln!("{user} has the role {role}; the certificate is valid until {until}");

        for namespace in &self.namespace {
            eprintln!(
                "undo: {}",
                command_line!("kubectl delete rolebinding {} --namespace {}", binding, namespace)
            );
        }

        if self.all_namespaces {
            let command = command_line!("kubectl delete clusterrolebinding {}", binding);
            eprintln!("undo: {command}");
        }

        if let Some(certificate) = ClientCertificate::parse(&issued.certificate) {
            let command = command_line!("kontiki kubeconfig revoke {}{}", certificate.id, self.api.flags());
            eprintln!("undo: {command}");
        }

        if ["//127.", "//localhost", "//[::1]"]
            .iter()
            .any(|host| server.contains(host))
        {
            eprintln!("warning: {server} works only on this machine; name another address with --server");
        }

        Ok(())
    }

    /// A binding to a missing role would be accepted, and grant a role of that name later.
    async fn check(&self, client: &Client) -> Result<(), Failure> {
        let roles = ResourceType::cluster(RBAC, "v1", "clusterroles", "ClusterRole");
        let namespaces = ResourceType::cluster("", "v1", "namespaces", "Namespace");

        let needed = self
            .namespace
            .iter()
            .map(|name| (&namespaces, name))
            .chain([(&roles, &self.role)]);

        for (resource, name) in needed {
            let found = client.get::<Value>(resource, "", name).await;
            found.map_err(|error| refused(&format!("cannot find the {} {name}", resource.kind), &error))?;
        }

        Ok(())
    }

    /// A binding applies to every certificate with the name. An earlier kubeconfig that has none now was taken out of use by
    /// deleting it, and must not work again.
    async fn end_dormant(&self, api: &UserClient) -> Result<(), Failure> {
        let user = &self.user;

        let known = match api.get(list::PATH, &[("user", user)]).await {
            Ok(known) => known,
            // Only administrators can list certificates.
            Err(failure) if failure.code() == FailureCode::Permission as u8 => return Ok(()),
            // Upgrade from 0.5.0: its servers have no list.
            Err(failure) if failure.code() == FailureCode::NotFound as u8 => return Ok(()),
            Err(failure) => return Err(failure),
        };

        for certificate in list_at(&known, "items")
            .iter()
            .filter(|one| one["state"] == "valid")
        {
            let id = str_at(certificate, "id");
            let is_of_this_command = list_at(certificate, "groups").iter().any(|group| *group == GROUP);

            if is_of_this_command && list_at(certificate, "bindings").is_empty() {
                api.post(revoke::PATH, &[("id", id)], &json!({})).await?;
                eprintln!(
                    "revoked the earlier certificate {id} of {user}, which had no role and would get this one"
                );
            } else {
                let command = command_line!("kontiki kubeconfig revoke {}{}", id, self.api.flags());
                eprintln!("an earlier certificate of {user} gets this role too; to end it: {command}");
            }
        }

        Ok(())
    }

    async fn certificate(&self, client: &Client) -> Result<IssuedCertificate, Failure> {
        const WHAT: &str = "cannot get a certificate";

        let requests = ResourceType::cluster(
            "certificates.k8s.io",
            "v1",
            "certificatesigningrequests",
            "CertificateSigningRequest",
        );

        let CertificateRequest { request_pem, key_pem } =
            CertificateRequest::create(&self.user, GROUP, &[]).step(WHAT)?;

        let spec = json!({
            "request": STANDARD.encode(request_pem), "signerName": "kubernetes.io/kube-apiserver-client",
            "usages": ["digital signature", "client auth"], "expirationSeconds": self.ttl.as_secs(),
        });

        let metadata = json!({"generateName": "kubeconfig-"});
        let request = json!({"apiVersion": requests.api_version(), "kind": requests.kind, "metadata": metadata, "spec": spec});
        let failed = |error| refused(WHAT, &error);

        let name = client
            .create(&requests, ObjectPath::COLLECTION, &request)
            .await
            .map_err(failed)?
            .metadata
            .name;

        let mut request: Value = client.get(&requests, "", &name).await.map_err(failed)?;

        request["status"]["conditions"] =
            json!([{"type": "Approved", "status": "True", "reason": "KubeconfigCreate"}]);

        client
            .update(
                &requests,
                ObjectPath::cluster(&name).subresource("approval"),
                &request,
            )
            .await
            .map_err(failed)?;

        let deadline = tokio::time::Instant::now() + SIGNED_MAX;

        while tokio::time::Instant::now() < deadline {
            let request: Value = client.get(&requests, "", &name).await.map_err(failed)?;

            let certificate = STANDARD
                .decode(str_at(&request, "status.certificate"))
                .unwrap_or_default();

            if let Some(issued) = IssuedCertificate::from_pem(&certificate, key_pem.as_bytes()) {
                return Ok(issued);
            }

            if let Some(refusal) = list_at(&request, "status.conditions")
                .iter()
                .find(|one| one["type"] != "Approved")
            {
                return Err(Failure::new(FailureCode::Other, WHAT).why(str_at(refusal, "message")));
            }

            tokio::time::sleep(Duration::from_millis(100)).await;
        }

        Err(Failure::new(FailureCode::TimedOut, WHAT)
            .why(format!(
                "no controller has signed the CertificateSigningRequest {name}"
            ))
            .fix("check that the controllers run: kontiki status"))
    }

    async fn bind(&self, client: &Client) -> Result<(), Failure> {
        let (resource, namespaces) = match self.all_namespaces {
            true => (
                ResourceType::cluster(RBAC, "v1", "clusterrolebindings", "ClusterRoleBinding"),
                &[String::new()][..],
            ),
            false => (
                ResourceType::namespaced(RBAC, "v1", "rolebindings", "RoleBinding"),
                &self.namespace[..],
            ),
        };

        let name = self.binding();

        let binding = json!({
            "apiVersion": resource.api_version(), "kind": resource.kind, "metadata": {"name": name},
            "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": self.role},
            "subjects": [{"apiGroup": RBAC, "kind": "User", "name": self.user}],
        });

        for namespace in namespaces {
            let applied = client
                .apply(
                    &resource,
                    ObjectPath::namespaced(namespace, &name),
                    "kontiki",
                    &binding,
                )
                .await;

            applied
                .map_err(|error| refused(&format!("cannot write the {} {name}", resource.kind), &error))?;
        }

        Ok(())
    }

    /// Neither name contains `=`, so no two pairs share a binding.
    fn binding(&self) -> String {
        format!("kontiki:user:{}={}", self.user, self.role)
    }

    fn text(&self, server: &str, authority: &str, issued: &IssuedCertificate) -> String {
        let cluster_name = access::pki::kubeconfig_cluster_name(authority, server);
        let name = format!("{}@{cluster_name}", self.user);
        let mut cluster = json!({"server": server});
        let mut context = json!({"cluster": cluster_name, "user": name});

        if !authority.is_empty() {
            cluster["certificate-authority-data"] = STANDARD.encode(authority).into();
        }

        if let Some(namespace) = self.namespace.first() {
            context["namespace"] = namespace.as_str().into();
        }

        let certificate = STANDARD.encode(issued.certificate_pem());
        let key = STANDARD.encode(issued.kubeconfig_key_pem());

        apiserver::transfer::yaml(&json!({
            "apiVersion": "v1", "kind": "Config", "current-context": name,
            "clusters": [{"name": cluster_name, "cluster": cluster}],
            "contexts": [{"name": name, "context": context}],
            "users": [{"name": name, "user": {"client-certificate-data": certificate, "client-key-data": key}}],
        }))
    }
}

fn refused(what: &str, error: &kube::Error) -> Failure {
    let (code, fix) = match error {
        kube::Error::Api(status) if status.code == 404 => {
            (FailureCode::NotFound, "see: kubectl get namespaces,clusterroles")
        }
        kube::Error::Api(status) if matches!(status.code, 401 | 403) => {
            (FailureCode::Permission, "use the kubeconfig of an administrator")
        }
        _ => (
            FailureCode::Unavailable,
            "see `kontiki status`, and repeat the command",
        ),
    };

    Failure::new(code, what).why(failure::message(error)).fix(fix)
}
