//! Finds the cluster of a command: that of the server on this host, that of a kubeconfig, or a local cluster.
//!
//! Flags decide. Without them the order is the same, so a kubeconfig never redirects a command that runs on a server. If the
//! kubeconfig leads to another cluster, the command refuses to guess. A command with only [`ApiFlags`] acts as a user, as kubectl
//! does, and therefore begins with the kubeconfig.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use command::failure::{Failure, FailureCode};
use command::process::run;
use kontiki_cluster::administration::read_key;
use kontiki_cluster::config::own_url;
use kontiki_cluster::kubeconfig::{COMMAND, KubeconfigClient, KubeconfigOverrides};
use kontiki_cluster::peers::AdminClient;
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

use super::api::{UserClient, administrator};

/// The kubeconfig of an installed server.
const INSTALLED: &str = "/etc/kontiki/kubeconfig";
/// Its path in a data directory.
const JOIN_TOKEN: &str = "server/join-token";

// The flags of a command that acts as the user of a kubeconfig.
#[derive(Debug, Default, Args)]
pub(super) struct ApiFlags {
    /// Kubeconfig; by default the files of KUBECONFIG, merged as in kubectl, or else ~/.kube/config or /etc/kontiki/kubeconfig.
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Context in the kubeconfig; by default its current one.
    #[arg(long)]
    context: Option<String>,
    /// Name of a cluster of `kontiki local`, instead of a kubeconfig.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["kubeconfig", "context"])]
    pub(super) local: Option<String>,
}

/// The cluster to ask, and the credentials for it.
#[derive(Debug, Default, Args)]
pub(super) struct ConnectionFlags {
    /// The same as --local.
    #[arg(long = "name", value_name = "NAME", conflicts_with_all = ["local", "kubeconfig", "context", "server", "data_dir"])]
    local_name: Option<String>,
    #[command(flatten)]
    api: ApiFlags,
    /// URL of any server of the cluster; by default that of the server on this host, or that in the kubeconfig.
    #[arg(long, value_name = "URL", conflicts_with = "local")]
    server: Option<String>,
    /// Data directory of a server on this host, with the join token; by default the configured one, or /var/lib/kontiki.
    #[arg(long, conflicts_with = "local")]
    data_dir: Option<PathBuf>,
    /// File that contains the join token, if it is not in --data-dir.
    #[arg(long, env = "KONTIKI_TOKEN_FILE")]
    token_file: Option<PathBuf>,
    #[arg(skip)]
    only_reads: bool,
    /// It is found once, because a plugin may ask the user for a password.
    #[arg(skip)]
    location: OnceLock<Box<ClusterLocation>>,
}

/// Where the cluster is.
enum ClusterLocation {
    /// That of the server on this host, or of a join token.
    Host { url: String, data_dir: PathBuf },
    /// A local cluster. Its files can be used also if its kubeconfig cannot.
    Local(ExistingCluster),
    /// That of a kubeconfig, in the place of whose user no token of a server may act. It may be a local cluster.
    Kubeconfig {
        client: Box<KubeconfigClient>,
        local: Option<ExistingCluster>,
    },
}

impl ApiFlags {
    /// Runs a command with the connection.
    pub(super) fn run(
        &self,
        command: impl AsyncFnOnce(&UserClient) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let api = self.connect()?;
        let running: std::pin::Pin<Box<dyn Future<Output = Result<(), Failure>>>> = Box::pin(command(&api));
        run(running)
    }

    pub(super) fn connect(&self) -> Result<UserClient, Failure> {
        self.remote().map(UserClient::of)
    }

    /// The client of the kubeconfig, or of the usual local cluster if there is none.
    pub(super) fn remote(&self) -> Result<KubeconfigClient, Failure> {
        self.find(None)?.ok_or_else(no_kubeconfig)?.connect()
    }

    /// The files to merge. Those of KUBECONFIG that do not exist are left out, as in kubectl, unless none exists.
    pub(super) fn files(&self) -> Result<Vec<PathBuf>, Failure> {
        if let Some(name) = &self.local {
            return Ok(vec![ExistingCluster::named(name)?.kubeconfig()]);
        }

        if let Some(given) = &self.kubeconfig {
            return Ok(vec![given.clone()]);
        }

        let list = std::env::var_os("KUBECONFIG").unwrap_or_default();
        let listed = std::env::split_paths(&list).filter(|path| !path.as_os_str().is_empty());
        let (present, missing): (Vec<_>, Vec<_>) = listed.partition(|path| path.try_exists().unwrap_or(true));
        let home = std::env::home_dir().map(|home| home.join(".kube/config"));

        let usual = home
            .into_iter()
            .chain([INSTALLED.into()])
            .find(|path| std::fs::File::open(path).is_ok());

        Ok([present, missing]
            .into_iter()
            .find(|files| !files.is_empty())
            .unwrap_or(usual.into_iter().collect::<Vec<_>>()))
    }

    /// These flags for another command, each after a space.
    pub(super) fn flags(&self) -> CommandLine {
        words([
            ("kubeconfig", self.kubeconfig.as_deref().map(path_word)),
            ("context", self.context.clone()),
            ("local", self.local.clone()),
        ])
    }

    /// Whether the command line names a kubeconfig, a context or a local cluster.
    fn is_given(&self) -> bool {
        self.kubeconfig.is_some() || self.context.is_some() || self.local.is_some()
    }

    /// The cluster of the kubeconfig, or else the usual local one. `server` replaces the URL in a kubeconfig.
    fn find(&self, server: Option<&str>) -> Result<Option<ClusterLocation>, Failure> {
        if let Some(name) = &self.local {
            return Ok(Some(ClusterLocation::Local(ExistingCluster::named(name)?)));
        }

        let context = self.context.as_deref();
        let mut files = self.files()?;

        if files.is_empty() && context.is_some() {
            files.push(ExistingCluster::usual()?.ok_or_else(no_kubeconfig)?.kubeconfig());
        }

        if files.is_empty() {
            return match server {
                Some(_) => Ok(None),
                None => Ok(ExistingCluster::usual()?.map(ClusterLocation::Local)),
            };
        }

        let client = KubeconfigClient::read(&files, KubeconfigOverrides { context, server })?;

        Ok(Some(ClusterLocation::Kubeconfig {
            local: ExistingCluster::behind(&client),
            client: Box::new(client),
        }))
    }
}

impl ConnectionFlags {
    /// The cluster of a client, for a command without these flags.
    pub(super) fn of_client(client: KubeconfigClient) -> Self {
        let location = ClusterLocation::Kubeconfig {
            client: Box::new(client),
            local: None,
        };

        Self {
            location: OnceLock::from(Box::new(location)),
            ..Self::default()
        }
    }

    /// The cluster of the server on this host, whatever the kubeconfig of root says.
    pub(super) fn of_own_server() -> Result<Self, Failure> {
        Ok(Self {
            data_dir: Some(own_url::data_dir(None)?),
            ..Self::default()
        })
    }

    /// Says that the command changes nothing. Every other one is treated as a change, see [`Self::need_one_cluster`].
    pub(super) fn reading(self) -> Self {
        Self {
            only_reads: true,
            ..self
        }
    }

    /// The typed objects of the API, with the permissions of the administrator or of the user of the kubeconfig.
    pub(super) fn client(&self) -> Result<controller_runtime::Client, Failure> {
        let remote = self.location()?.connect()?;
        Ok(controller_runtime::Client::new(remote.client(COMMAND)))
    }

    /// The same for the commands that use the JSON of the API.
    pub(super) fn api(&self) -> Result<UserClient, Failure> {
        self.location()?.connect().map(UserClient::of)
    }

    /// The requests about the status, servers, backups and keys. With the files of a server they show the join token, which works also when
    /// the administrator has lost the access to the API.
    pub(super) fn members(&self) -> Result<AdminClient, Failure> {
        let location = self.location()?;

        if let ClusterLocation::Host { url, data_dir } = location {
            let own = data_dir.join(JOIN_TOKEN);
            return AdminClient::with_token_file(url, self.token_file.as_deref().unwrap_or(&own));
        }

        let remote = location.connect()?;

        // Only root can read the token of a local cluster.
        if let ClusterLocation::Local(local) = location
            && let Ok(client) =
                AdminClient::with_token_file(remote.server(), &local.server_dir().join(JOIN_TOKEN))
        {
            return Ok(client);
        }

        Ok(AdminClient::with_kubeconfig(remote))
    }

    /// The tokens with which hosts join.
    pub(super) fn tokens(&self) -> Result<TokenAdmin, Failure> {
        let remote = self.location()?.connect()?;
        let client = controller_runtime::Client::new(remote.client(COMMAND));

        let with_files = self
            .server_dir()
            .and_then(|dir| TokenAdmin::at(client.clone(), &dir.join("server")));

        match with_files {
            Err(lack) if !self.is_on_server()? => Ok(TokenAdmin::through(client, remote, lack)),
            with_files => with_files,
        }
    }

    /// The data directory of a server on this machine, for a command that needs its files.
    pub(super) fn server_dir(&self) -> Result<PathBuf, Failure> {
        match self.location()? {
            ClusterLocation::Host { data_dir, .. } => Ok(data_dir.clone()),
            ClusterLocation::Local(local)
            | ClusterLocation::Kubeconfig {
                local: Some(local), ..
            } => Ok(local.server_dir()),
            ClusterLocation::Kubeconfig { client, .. } => Err(needs_files(client)),
        }
    }

    /// The data directory in which a command creates a first server. No cluster is guessed for it.
    pub(super) fn new_server_dir(&self) -> Result<PathBuf, Failure> {
        if !self.names_other_cluster() {
            return self.own_data_dir();
        }

        match self.local()? {
            Some(local) => Ok(local.first_dir()),
            None => self.server_dir(),
        }
    }

    /// The data directories of the server, node or witness on this host, or of the hosts of a local cluster with their names.
    /// `None` for another cluster.
    pub(super) fn host_dirs(&self) -> Result<Option<Vec<(String, PathBuf)>>, Failure> {
        if !self.names_other_cluster() {
            let data_dir = self.own_data_dir()?;

            if has_role(&data_dir, "agent") || has_role(&data_dir, "witness") || self.is_on_server()? {
                return Ok(Some(vec![(String::new(), data_dir)]));
            }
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
        Ok(self.location()?.local())
    }

    /// Whether the command acts with the files in the data directory on this host.
    pub(super) fn is_on_server(&self) -> Result<bool, Failure> {
        Ok(matches!(self.location()?, ClusterLocation::Host { .. }))
    }

    /// Why the service on this host waits for its data directory, if the command is for its cluster.
    pub(super) fn missing_disk(&self) -> Option<Failure> {
        if self.names_other_cluster() || self.server.is_some() {
            return None;
        }

        let settings = own_url::settings().unwrap_or_default();
        let role = ServiceRole::installed().unwrap_or_default();

        let kubeconfig = match settings.node.get("kubeconfig") {
            Some(setting) if role == ServiceRole::Server => setting.values.first().map(Path::new),
            _ => None,
        };

        DataDisk::new(&self.own_data_dir().ok()?, role, kubeconfig)
            .check()
            .err()
    }

    /// The flags with which a further command for operators finds the same cluster, each after a space.
    pub(super) fn flags(&self) -> CommandLine {
        let of_cluster = words([("name", self.local_name.clone()), ("server", self.server.clone())]);

        let of_host = if self.names_other_cluster() {
            CommandLine::default()
        } else {
            words([
                ("data-dir", self.data_dir.as_deref().map(path_word)),
                ("token-file", self.token_file.as_deref().map(path_word)),
            ])
        };

        command_line!("{}{}{}", self.api.flags(), of_cluster, of_host)
    }

    /// The same for kubectl and the commands that only know kubeconfigs.
    pub(super) fn kubectl_flags(&self) -> CommandLine {
        match self.location() {
            Ok(ClusterLocation::Local(local)) => {
                words([("kubeconfig", Some(path_word(&local.kubeconfig())))])
            }
            _ => self.api.flags(),
        }
    }

    fn location(&self) -> Result<&ClusterLocation, Failure> {
        if let Some(location) = self.location.get() {
            return Ok(location);
        }

        let location = self.find()?;
        Ok(self.location.get_or_init(|| Box::new(location)))
    }

    fn find(&self) -> Result<ClusterLocation, Failure> {
        if let Some(name) = &self.local_name {
            return ExistingCluster::named(name).map(ClusterLocation::Local);
        }

        let server = self.server.as_deref().map(url_of).transpose()?;

        if self.api.is_given() {
            return self.api.find(server.as_deref())?.ok_or_else(no_kubeconfig);
        }

        let data_dir = self.own_data_dir()?;

        if self.data_dir.is_none() && self.token_file.is_none() {
            if has_role(&data_dir, "server") {
                self.need_one_cluster(&data_dir)?;
            } else if let Some(location) = self.api.find(server.as_deref())? {
                return Ok(location);
            }
        }

        // With --data-dir, the command works also if the configuration cannot be read.
        let url =
            server.unwrap_or_else(|| own_url::find(&data_dir, &own_url::settings().unwrap_or_default()));
        Ok(ClusterLocation::Host { url, data_dir })
    }

    /// Whether a flag selects a kubeconfig or a local cluster. The files on this host are then not read.
    fn names_other_cluster(&self) -> bool {
        self.local_name.is_some() || self.api.is_given()
    }

    fn own_data_dir(&self) -> Result<PathBuf, Failure> {
        match own_url::data_dir(self.data_dir.as_deref()) {
            // A user who may not read the configuration may not read the data either, but may have a token or a kubeconfig.
            Err(_) if self.token_file.is_some() || is_configuration_private() => Ok(own_url::DATA_DIR.into()),
            found => found,
        }
    }

    /// Refuses to guess between the server on this host and another cluster that kubectl and `undelete` would use, so that a
    /// rehearsal on a copy does not hit the original. A command that only reads minds the kubeconfig only if KUBECONFIG names it.
    fn need_one_cluster(&self, data_dir: &Path) -> Result<(), Failure> {
        let is_chosen = std::env::var_os("KUBECONFIG").is_some_and(|files| !files.is_empty());

        if self.server.is_some() || (self.only_reads && !is_chosen) {
            return Ok(());
        }

        let Some((context, other)) = current_authority(&self.api.files()?) else {
            return Ok(());
        };

        let Ok(own) = read_key(&data_dir.join("server"), "pki/ca.crt") else {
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
                    command_line!("--data-dir {}", data_dir)
                )),
        )
    }
}

impl ClusterLocation {
    /// The client of the administrator, or of the user of the kubeconfig.
    fn connect(&self) -> Result<KubeconfigClient, Failure> {
        if let Some(local) = self.local() {
            local.need_running()?;
        }

        match self {
            Self::Host { url, data_dir } => administrator(url, data_dir),
            Self::Local(local) => {
                KubeconfigClient::read(&[local.kubeconfig()], KubeconfigOverrides::default())
            }
            Self::Kubeconfig { client, .. } => Ok(KubeconfigClient::clone(client)),
        }
    }

    fn local(&self) -> Option<&ExistingCluster> {
        match self {
            Self::Host { .. } => None,
            Self::Local(local) => Some(local),
            Self::Kubeconfig { local, .. } => local.as_ref(),
        }
    }
}

/// Without the credentials.
impl std::fmt::Debug for ClusterLocation {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Self::Host { url, .. } => url,
            Self::Local(local) => local.name(),
            Self::Kubeconfig { client, .. } => client.server(),
        })
    }
}

/// The flags that have a value, for the shell, each after a space.
pub(super) fn words<const N: usize>(flags: [(&str, Option<String>); N]) -> CommandLine {
    let mut all = CommandLine::default();

    for (flag, value) in flags {
        if let Some(value) = value {
            all = command_line!("{} --{} {}", all, flag, value);
        }
    }

    all
}

pub(super) fn path_word(path: &Path) -> String {
    path.display().to_string()
}

/// Checks the value of `--server`, and adds the usual port.
fn url_of(server: &str) -> Result<String, Failure> {
    Ok(format!("https://{}", server_of(server)?))
}

/// Whether this user can read the data of a server, an agent or a witness in a data directory.
fn has_role(data_dir: &Path, role: &str) -> bool {
    std::fs::read_dir(data_dir.join(role)).is_ok()
}

fn is_configuration_private() -> bool {
    let opened = std::fs::File::open("/etc/kontiki/config.yaml");
    opened.is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
}

fn no_kubeconfig() -> Failure {
    Failure::new(FailureCode::Usage, "cannot use the kubeconfig")
        .why(format!(
            "KUBECONFIG is not set, and neither ~/.kube/config nor {INSTALLED} can be read"
        ))
        .fix("name one with --kubeconfig FILE, or run the command with sudo on a server")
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
