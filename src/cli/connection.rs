//! Finds the cluster of a command for operators: the server on this host, a local cluster, or that of a kubeconfig.
//!
//! Flags decide. Without them the order is the same, so a kubeconfig never redirects a command that runs on a server. If the
//! kubeconfig leads to another cluster, the command refuses to guess.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use command::failure::{Failure, FailureCode};
use kontiki_cluster::administration::{AdminAccess, read_key};
use kontiki_cluster::config::own_url;
use kontiki_cluster::kubeconfig::{COMMAND, KubeconfigClient, KubeconfigOverrides};
use kontiki_cluster::peers::MembersClient;
use kontiki_cluster::server_url::server_of;
use kontiki_cluster::tokens::TokenAdmin;
use kontiki_host::data_disk::DataDisk;
use kontiki_host::role::ServiceRole;
use kontiki_local::ExistingCluster;
use kube::config::Kubeconfig;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use values::command_line;
use values::shell::CommandLine;

use super::api::{ApiFlags, UserClient};

/// The cluster to ask, and the credentials for it.
#[derive(Debug, Args)]
pub(super) struct ConnectionFlags {
    /// The same as --local.
    #[arg(long = "name", value_name = "NAME", conflicts_with_all = ["local", "kubeconfig", "context", "server", "data_dir"])]
    local_name: Option<String>,
    #[command(flatten)]
    api: ApiFlags,
    /// URL of any server of the cluster; by default that of the server on this host, or that in the kubeconfig.
    #[arg(long, value_name = "URL", conflicts_with = "local")]
    server: Option<String>,
    /// Data directory of a server on this host; the join token is read from it.
    #[arg(long, default_value = "/var/lib/kontiki", conflicts_with = "local")]
    pub(super) data_dir: PathBuf,
    /// File that contains the join token, if it is not in --data-dir.
    #[arg(long, env = "KONTIKI_TOKEN_FILE")]
    token_file: Option<PathBuf>,
    /// [`super::Cli::read`] sets it if the user has named neither a data directory nor a token.
    #[arg(long, hide = true)]
    find_cluster: bool,
    /// It also sets this one, for a command that changes nothing.
    #[arg(long, hide = true)]
    only_reads: bool,
    #[arg(skip)]
    location: OnceLock<Box<ClusterLocation>>,
}

/// Where the cluster is. Without a kubeconfig, it is that of the server on this host.
#[derive(Default)]
struct ClusterLocation {
    /// The files of a local cluster can be used also if its kubeconfig cannot.
    remote: Option<Result<KubeconfigClient, Failure>>,
    local: Option<ExistingCluster>,
    /// Whether the user of a kubeconfig was asked for, in whose place no token of a server may act.
    is_of_user: bool,
}

impl std::fmt::Debug for ClusterLocation {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            formatter,
            "{:?} {:?}",
            self.remote.iter().flatten().next().map(KubeconfigClient::server),
            self.local
        )
    }
}

impl ConnectionFlags {
    /// An API client with the permissions of the administrator, or of the user of the kubeconfig.
    pub(super) fn client(&self) -> Result<controller_runtime::Client, Failure> {
        Ok(controller_runtime::Client::new(match self.remote()? {
            Some(remote) => remote.client(COMMAND),
            None => AdminAccess::read(&self.data_dir.join("server"), vec![server_of(&self.url())?])?.client(),
        }))
    }

    /// The same for the commands that use the JSON of the API.
    pub(super) fn api(&self) -> Result<UserClient, Failure> {
        match self.remote()? {
            Some(remote) => Ok(UserClient::of(remote.clone())),
            None => UserClient::administrator(
                &format!("https://{}", server_of(&self.url())?),
                &self.data_dir.join("server"),
            ),
        }
    }

    /// A client for the requests about servers, backups and keys.
    pub(super) fn members(&self) -> Result<MembersClient, Failure> {
        let Some(remote) = self.remote()? else {
            let token = self
                .token_file
                .clone()
                .unwrap_or_else(|| self.data_dir.join("server/join-token"));

            return MembersClient::at(&self.url(), &token);
        };

        // Servers of earlier versions accept only the token, which only root can read.
        let local = self
            .local()?
            .filter(|_| self.location().is_ok_and(|location| !location.is_of_user));

        let by_token = local
            .map(|local| MembersClient::at(remote.server(), &local.server_dir().join("server/join-token")));

        Ok(by_token
            .and_then(Result::ok)
            .unwrap_or_else(|| MembersClient::through(remote.clone())))
    }

    /// A client for the tokens with which hosts join.
    pub(super) fn tokens(&self) -> Result<TokenAdmin, Failure> {
        let with_files = || TokenAdmin::at(self.client()?, &self.server_dir()?.join("server"));

        match self.remote()? {
            Some(remote) => {
                with_files().or_else(|lack| Ok(TokenAdmin::through(self.client()?, remote.clone(), lack)))
            }
            None => with_files(),
        }
    }

    /// The data directory of a server on this machine, for a command that needs its files.
    pub(super) fn server_dir(&self) -> Result<PathBuf, Failure> {
        match self.location()? {
            ClusterLocation {
                local: Some(local), ..
            } => Ok(local.server_dir()),
            ClusterLocation {
                remote: Some(Ok(remote)),
                ..
            } => Err(needs_files(remote)),
            _ => Ok(self.data_dir.clone()),
        }
    }

    /// The data directory in which a command creates a first server. No cluster is guessed for it.
    pub(super) fn new_server_dir(&self) -> Result<PathBuf, Failure> {
        match (self.local_name(), self.api.is_given()) {
            (None, false) => Ok(self.data_dir.clone()),
            _ => self
                .local()?
                .map_or_else(|| self.server_dir(), |local| Ok(local.first_dir())),
        }
    }

    /// The data directories of the server, node or witness on this host, or of the hosts of a local cluster with their names.
    /// `None` for another cluster.
    pub(super) fn host_dirs(&self) -> Result<Option<Vec<(String, PathBuf)>>, Failure> {
        let has = |folder: &str| std::fs::read_dir(self.data_dir.join(folder)).is_ok();

        if (self.find_cluster && (has("agent") || has("witness"))) || self.is_on_server()? {
            return Ok(Some(vec![(String::new(), self.data_dir.clone())]));
        }

        Ok(self.local()?.map(ExistingCluster::host_dirs))
    }

    /// Tells the user of a kubeconfig that a directory is not that of this machine.
    pub(super) fn note_foreign(&self, dir: &Path) -> Result<(), Failure> {
        if !self.is_on_server()? && self.local()?.is_none() && dir.is_absolute() {
            tracing::info!(directory = %dir.display(), "the directory is on the host of the server");
        }

        Ok(())
    }

    /// The local cluster, if the command is for one.
    pub(super) fn local(&self) -> Result<Option<&ExistingCluster>, Failure> {
        Ok(self.location()?.local.as_ref())
    }

    /// Whether the command acts with the files in the data directory on this host.
    pub(super) fn is_on_server(&self) -> Result<bool, Failure> {
        Ok(self.location()?.remote.is_none())
    }

    /// Why the service on this host waits for its data directory, if the command is for its cluster.
    pub(super) fn missing_disk(&self) -> Option<Failure> {
        if self.api.is_given() || self.local_name().is_some() || self.server.is_some() {
            return None;
        }

        let settings = own_url::settings().unwrap_or_default();
        let role = ServiceRole::installed().unwrap_or_default();
        let value = |name: &str| settings.node.get(name)?.values.first().map(PathBuf::from);

        let data_dir = value("data-dir")
            .filter(|_| self.find_cluster)
            .unwrap_or_else(|| self.data_dir.clone());

        DataDisk::new(
            &data_dir,
            role,
            value("kubeconfig")
                .filter(|_| role == ServiceRole::Server)
                .as_deref(),
        )
        .check()
        .err()
    }

    /// Refuses to guess between the server on this host and another cluster that kubectl and `undelete` would use, so that a
    /// rehearsal on a copy does not hit the original. A command that only reads minds the kubeconfig only if KUBECONFIG names it.
    fn need_one_cluster(&self) -> Result<(), Failure> {
        let is_chosen = std::env::var_os("KUBECONFIG").is_some_and(|files| !files.is_empty());

        if !self.find_cluster || self.server.is_some() || (self.only_reads && !is_chosen) {
            return Ok(());
        }

        let own = read_key(&self.data_dir.join("server"), "pki/ca.crt");

        let (Ok(own), Some((context, other))) = (own, current_authority(&self.api.files()?)) else {
            return Ok(());
        };

        let [own, other] = [own, other].map(|pem| {
            CertificateDer::pem_slice_iter(&pem)
                .map_while(Result::ok)
                .collect::<Vec<_>>()
        });

        // During a rotation, only one of the two may have the new CA.
        if other.iter().any(|certificate| own.contains(certificate)) {
            return Ok(());
        }

        Err(
            Failure::new(FailureCode::Usage, "cannot tell which cluster you mean")
                .why("this host is a server of one cluster, and the kubeconfig does not have its CA")
                .fix(format!(
                    "add {} for that of the kubeconfig, or {} for that of this host",
                    command_line!("--context {}", context),
                    command_line!("--data-dir {}", self.data_dir)
                )),
        )
    }

    /// The flags with which a further command for operators finds the same cluster, each after a space.
    pub(super) fn flags(&self) -> CommandLine {
        let is_dir_given = !self.find_cluster && self.local_name().is_none() && !self.api.is_given();

        let flags = [
            ("name", self.local_name.clone()),
            ("server", self.server.clone()),
            (
                "data-dir",
                is_dir_given.then(|| self.data_dir.display().to_string()),
            ),
            (
                "token-file",
                self.token_file
                    .as_ref()
                    .filter(|_| is_dir_given)
                    .map(|file| file.display().to_string()),
            ),
        ];

        command_line!("{}{}", self.api.flags(), super::api::words(flags))
    }

    /// The same for kubectl and the commands that only know kubeconfigs.
    pub(super) fn kubectl_flags(&self) -> CommandLine {
        match self
            .location()
            .ok()
            .filter(|location| !location.is_of_user)
            .and_then(|location| location.local.as_ref())
        {
            Some(local) => {
                super::api::words([("kubeconfig", Some(local.kubeconfig().display().to_string()))])
            }
            None => self.api.flags(),
        }
    }

    /// The server of the kubeconfig, unless the command is for that on this host.
    fn remote(&self) -> Result<Option<&KubeconfigClient>, Failure> {
        let location = self.location()?;

        location
            .local
            .as_ref()
            .map(ExistingCluster::need_running)
            .transpose()?;

        location
            .remote
            .as_ref()
            .map(|remote| remote.as_ref().map_err(Failure::clone))
            .transpose()
    }

    fn local_name(&self) -> Option<&str> {
        self.api.local.as_deref().or(self.local_name.as_deref())
    }

    fn url(&self) -> String {
        // With --data-dir, the command works also if the configuration cannot be read.
        let settings = || own_url::settings().unwrap_or_default();

        self.server
            .clone()
            .unwrap_or_else(|| own_url::find(&self.data_dir, &settings()))
    }

    /// It is found once, because a plugin may ask the user for a password.
    fn location(&self) -> Result<&ClusterLocation, Failure> {
        match self.location.get() {
            Some(location) => Ok(location),
            None => self
                .find()
                .map(|location| &**self.location.get_or_init(|| Box::new(location))),
        }
    }

    fn find(&self) -> Result<ClusterLocation, Failure> {
        let of_local = |local: ExistingCluster| ClusterLocation {
            remote: Some(KubeconfigClient::read(
                &[local.kubeconfig()],
                KubeconfigOverrides::default(),
            )),
            local: Some(local),
            is_of_user: false,
        };

        if let Some(name) = self.local_name() {
            return ExistingCluster::named(name).map(of_local);
        }

        let has_server = || std::fs::read_dir(self.data_dir.join("server")).is_ok();

        if !self.api.is_given() && (!self.find_cluster || has_server()) {
            self.need_one_cluster()?;
            return Ok(ClusterLocation::default());
        }

        if !self.api.is_given() && self.api.files()?.is_empty() {
            if self.server.is_some() {
                return Ok(ClusterLocation::default());
            }

            return Ok(ExistingCluster::usual()?.map(of_local).unwrap_or_default());
        }

        let server = self
            .server
            .as_deref()
            .map(server_of)
            .transpose()?
            .map(|server| format!("https://{server}"));

        let remote = self.api.remote(server.as_deref())?;

        Ok(ClusterLocation {
            local: ExistingCluster::behind(&remote),
            remote: Some(Ok(remote)),
            is_of_user: true,
        })
    }
}

/// The name of the current context, and its CA in PEM, which is empty if it names none. Unlike a client, this runs no plugin that
/// could ask for a password.
fn current_authority(files: &[PathBuf]) -> Option<(String, Vec<u8>)> {
    let all: Vec<_> = files
        .iter()
        .filter_map(|file| Kubeconfig::read_from(file).ok())
        .collect();

    let name = all
        .iter()
        .find_map(|file| file.current_context.clone().filter(|name| !name.is_empty()))?;

    let context = all
        .iter()
        .flat_map(|file| &file.contexts)
        .find(|one| one.name == name)?
        .context
        .as_ref()?;

    let cluster = all
        .iter()
        .flat_map(|file| &file.clusters)
        .find(|one| one.name == context.cluster)?
        .cluster
        .as_ref()?;

    let authority = match (
        &cluster.certificate_authority_data,
        &cluster.certificate_authority,
    ) {
        (Some(data), _) => STANDARD.decode(data.trim()).ok(),
        (None, Some(file)) => std::fs::read(file).ok(),
        (None, None) => None,
    };

    Some((name, authority.unwrap_or_default()))
}

fn needs_files(remote: &KubeconfigClient) -> Failure {
    Failure::new(
        FailureCode::Permission,
        "this command needs the files of a server",
    )
    .why(format!(
        "a kubeconfig gives no access to the keys of {}",
        remote.server()
    ))
    .fix("run it with sudo on a server, without --kubeconfig")
}
