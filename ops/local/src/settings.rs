//! What a local cluster was created with. The values are kept in `settings.json` in the cluster's directory, so that a
//! stopped cluster starts with them. The host's process reads them from there.

use std::fmt;
use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

use clap::{Args, ValueEnum};
use command::failure::{Failure, FailureCode, FailureContext};
use kontiki_cluster::config::cluster::{ClusterSettings, SERVICES};
use kontiki_cluster::config::features::OptionalComponent;
use netproxy::ProxyMode;
use netproxy::model::IpFamily;
use serde::{Deserialize, Serialize};

use crate::layout::ClusterLayout;
use crate::published::PublishedPort;

/// The port of the API server on 127.0.0.1 if none is given.
const API_PORT: u16 = 6443;
/// The settings contain no secret, so only the umask restricts their file.
const FILE_MODE: u32 = 0o666;

/// The remembered values. A missing field has its default, so that files of older versions remain valid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalSettings {
    /// The requested port of the API server on 127.0.0.1. If it is in use, the next free port is selected.
    pub api_port: u16,
    /// The port that was selected at the last start. The next start tries it first, so that copies of the kubeconfig
    /// remain valid.
    pub selected_port: Option<u16>,
    /// The Services that are published on 127.0.0.1.
    pub ports: Vec<PublishedPort>,
    /// How Services are implemented.
    #[serde(with = "text")]
    pub proxy_mode: ProxyMode,
    /// Whether the hosts have no way out to registries and the internet.
    pub offline: bool,
    /// Directories and files of the machine that the hosts share.
    pub mounts: Vec<HostMount>,
    /// The address families of nodes, pods and Services.
    pub ip_family: ClusterIpFamily,
    /// The built-in parts that are switched off.
    pub disable: Vec<OptionalComponent>,
    /// What connects the pods.
    pub cni: LocalCni,
    /// The ranges and the domain of the original, if the cluster was created as a copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy: Option<ClusterSettings>,
    /// Whether the pods of a copy can connect to addresses outside it.
    pub allow_egress: bool,
}

/// The pod network of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
#[expect(
    missing_docs,
    reason = "clap would add the comments of the values to the help"
)]
pub enum LocalCni {
    Builtin,
    None,
}

/// The address families of a cluster, with the names that kind has for them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
#[expect(
    missing_docs,
    reason = "clap would add the comments of the values to the help"
)]
pub enum ClusterIpFamily {
    Ipv4,
    Ipv6,
    Dual,
}

impl ClusterIpFamily {
    /// The primary family is the first.
    pub fn families(self) -> &'static [IpFamily] {
        match self {
            Self::Ipv4 => &[IpFamily::V4],
            Self::Ipv6 => &[IpFamily::V6],
            Self::Dual => &[IpFamily::V4, IpFamily::V6],
        }
    }
}

/// A path of the machine that appears in the hosts: `SOURCE:TARGET`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct HostMount {
    /// The path on the machine.
    pub source: PathBuf,
    /// The path inside each host.
    pub target: PathBuf,
}

/// Flags that set the values. A value that is not given remains as it is.
#[derive(Debug, Default, Args)]
pub(crate) struct SettingsFlags {
    /// Publish a Service on 127.0.0.1, for example 8080:web. May be given more than once.
    #[arg(
        short = 'p',
        long = "port",
        value_name = "HOST_PORT:[NAMESPACE/]SERVICE[:PORT]"
    )]
    ports: Vec<PublishedPort>,
    /// Port of the API server on 127.0.0.1 (6443); if it is in use, the next free port is selected.
    #[arg(long)]
    api_port: Option<u16>,
    /// How Services are implemented: ipvs, nftables, or auto for IPVS if the kernel supports it.
    #[arg(long, value_name = "MODE")]
    proxy_mode: Option<ProxyMode>,
    /// Block the access of the hosts to image registries and the internet.
    #[arg(long, env = "KONTIKI_OFFLINE", value_name = "BOOL", num_args = 0..=1, require_equals = true,
        default_missing_value = "true", value_parser = switch)]
    offline: Option<bool>,
    /// Let the pods of a copy connect to addresses outside it. They have the passwords of the original.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true",
        value_parser = switch)]
    allow_egress: Option<bool>,
    /// Share a file or directory of this machine with the hosts: SOURCE:TARGET. May be given more than once.
    #[arg(long = "mount", value_name = "SOURCE:TARGET")]
    mounts: Vec<HostMount>,
    /// Address families of nodes, pods and Services in a new cluster; ipv4 if not given.
    #[arg(long, env = "KONTIKI_IP_FAMILY", value_enum, value_name = "FAMILY")]
    ip_family: Option<ClusterIpFamily>,
    /// What connects the pods of a new cluster: builtin, or none for a CNI plugin that is installed afterwards.
    #[arg(long, env = "KONTIKI_LOCAL_CNI", value_enum, value_name = "NETWORK")]
    cni: Option<LocalCni>,
    /// Switch off a built-in part. Without a value, all parts run again.
    #[arg(long, value_enum, value_delimiter = ',', num_args = 0..=1, value_name = "PART")]
    disable: Option<Vec<OptionalComponent>>,
}

impl Default for LocalSettings {
    fn default() -> Self {
        Self {
            api_port: API_PORT,
            selected_port: None,
            ports: Vec::new(),
            proxy_mode: ProxyMode::Auto,
            offline: false,
            mounts: Vec::new(),
            ip_family: ClusterIpFamily::Ipv4,
            disable: Vec::new(),
            cni: LocalCni::Builtin,
            copy: None,
            allow_egress: false,
        }
    }
}

impl LocalSettings {
    /// Reads the settings of a cluster. Without a file they are the defaults.
    ///
    /// # Errors
    /// The file cannot be read or is invalid.
    pub fn read(cluster: &ClusterLayout) -> Result<Self, Failure> {
        let file = file(cluster);

        match std::fs::read(&file) {
            Ok(text) => serde_json::from_slice(&text).map_err(|error| {
                Failure::new(
                    FailureCode::Usage,
                    format!("cannot read the settings in {}", file.display()),
                )
                .why(error)
                .fix("correct the file, or delete it to use the defaults")
            }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error).step(&format!("cannot read {}", file.display())),
        }
    }

    /// Writes the settings of a cluster.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, cluster: &ClusterLayout) -> Result<(), Failure> {
        let file = file(cluster);
        let text = serde_json::to_string_pretty(self).expect("settings are valid JSON");

        durable::write(&file, FILE_MODE, text + "\n").step(&format!("cannot write {}", file.display()))
    }

    /// These settings, changed to the values that were given.
    pub(crate) fn with(mut self, given: &SettingsFlags) -> Self {
        self.publish(&given.ports);

        for mount in &given.mounts {
            match self.mounts.iter_mut().find(|known| known.target == mount.target) {
                Some(known) => known.clone_from(mount),
                None => self.mounts.push(mount.clone()),
            }
        }

        if let Some(port) = given.api_port.filter(|port| self.selected_port != Some(*port)) {
            if port != self.api_port {
                self.selected_port = None;
            }

            self.api_port = port;
        }

        self.proxy_mode = given.proxy_mode.unwrap_or(self.proxy_mode);
        self.ip_family = given.ip_family.unwrap_or(self.ip_family);
        self.cni = given.cni.unwrap_or(self.cni);
        self.disable = given.disable.clone().unwrap_or(self.disable);
        self.offline = given.offline.unwrap_or(self.offline);
        self.allow_egress = given.allow_egress.unwrap_or(self.allow_egress);
        self
    }

    /// The range of the Services in an address family.
    pub(crate) fn services(&self, family: IpFamily) -> String {
        let own = self
            .copy
            .iter()
            .flat_map(|copy| copy.service_cidr.all())
            .find(|range| range.family() == family);

        own.map_or_else(
            || SERVICES[usize::from(family == IpFamily::V6)].to_owned(),
            |range| range.to_string(),
        )
    }

    /// Adds published ports. A known port leads to its new Service.
    pub fn publish(&mut self, ports: &[PublishedPort]) {
        for port in ports {
            match self.ports.iter_mut().find(|known| known.port == port.port) {
                Some(known) => known.clone_from(port),
                None => self.ports.push(port.clone()),
            }
        }
    }

    /// The flags that change these settings to `wanted`, without those that a running cluster can apply.
    pub(crate) fn fixed_changes(&self, wanted: &Self) -> Vec<String> {
        let mut changes = Vec::new();

        if self.api_port != wanted.api_port {
            changes.push(format!("--api-port {}", wanted.api_port));
        }

        if self.proxy_mode != wanted.proxy_mode {
            changes.push(format!("--proxy-mode {}", wanted.proxy_mode));
        }

        if self.offline != wanted.offline {
            changes.push(format!("--offline={}", wanted.offline));
        }

        if self.allow_egress != wanted.allow_egress {
            changes.push(format!("--allow-egress={}", wanted.allow_egress));
        }

        if self.disable != wanted.disable {
            let names: Vec<String> = wanted
                .disable
                .iter()
                .filter_map(|part| Some(part.to_possible_value()?.get_name().to_owned()))
                .collect();

            changes.push(format!("--disable {}", names.join(",")));
        }

        let mounts = wanted.mounts.iter().filter(|mount| !self.mounts.contains(mount));
        changes.extend(mounts.map(|mount| format!("--mount {mount}")));
        changes
    }
}

fn file(cluster: &ClusterLayout) -> PathBuf {
    cluster.dir().join("settings.json")
}

/// The reason why a text is not a [`HostMount`].
#[derive(Debug, thiserror::Error)]
pub enum HostMountError {
    /// The text has no colon.
    #[error("expected SOURCE:TARGET, for example /srv/data:/data")]
    NoTarget,
    /// The source is empty, or the target is relative, is `/`, or contains `..`.
    #[error("expected SOURCE:TARGET, for example /srv/data:/data; TARGET is an absolute path")]
    InvalidPath,
    /// The source is relative, and the working directory is unknown.
    #[error(transparent)]
    ResolveSource(std::io::Error),
}

impl FromStr for HostMount {
    type Err = HostMountError;

    fn from_str(given: &str) -> Result<Self, HostMountError> {
        let (source, target) = given.rsplit_once(':').ok_or(HostMountError::NoTarget)?;
        let target = Path::new(target);
        let plain = target.is_absolute() && !target.components().any(|part| part == Component::ParentDir);

        if source.is_empty() || !plain || target == Path::new("/") {
            return Err(HostMountError::InvalidPath);
        }

        let source = std::path::absolute(source).map_err(HostMountError::ResolveSource)?;

        Ok(Self {
            source,
            target: target.to_owned(),
        })
    }
}

impl fmt::Display for HostMount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.source.display(), self.target.display())
    }
}

impl From<HostMount> for String {
    fn from(mount: HostMount) -> Self {
        mount.to_string()
    }
}

impl TryFrom<String> for HostMount {
    type Error = HostMountError;

    fn try_from(text: String) -> Result<Self, HostMountError> {
        text.parse()
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected true or false")]
struct NotBoolean;

/// The value of a switch on the command line or in a variable. An empty variable counts as not switched on.
fn switch(text: &str) -> Result<bool, NotBoolean> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "1" | "yes" | "on" => Ok(true),
        "false" | "0" | "no" | "off" | "" => Ok(false),
        _ => Err(NotBoolean),
    }
}

/// A value that is stored as its text on the command line.
mod text {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub fn serialize<T: Display, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(value)
    }

    pub fn deserialize<'de, T, D>(from: D) -> Result<T, D::Error>
    where
        T: FromStr<Err: Display>,
        D: Deserializer<'de>,
    {
        String::deserialize(from)?.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        given: SettingsFlags,
    }

    fn given(line: &str) -> SettingsFlags {
        Line::try_parse_from(std::iter::once("create").chain(line.split_whitespace()))
            .unwrap_or_else(|error| panic!("{line}: {error}"))
            .given
    }

    #[test]
    fn a_cluster_remembers_what_it_was_created_with() {
        let folder = std::env::temp_dir().join(format!("kontiki-settings-{}", std::process::id()));
        let cluster = ClusterLayout::new(&folder, "demo");
        std::fs::create_dir_all(cluster.dir()).expect("a temporary directory");

        assert_eq!(
            LocalSettings::read(&cluster).expect("no file"),
            LocalSettings::default()
        );

        let line = "--api-port 7000 -p 8080:web --offline --mount /srv:/data --proxy-mode nftables";
        let first = LocalSettings::default().with(&given(line));
        first.write(&cluster).expect("a writable directory");
        let read = LocalSettings::read(&cluster).expect("a valid file");
        assert_eq!(read, first);

        assert_eq!(
            read.clone().with(&given("")),
            first,
            "nothing given changes nothing"
        );

        let second = read.with(&given("-p 8080:shop/front -p 9090:api --offline=false"));
        assert_eq!(second.api_port, 7000);
        assert!(!second.offline);
        let ports: Vec<String> = second.ports.iter().map(ToString::to_string).collect();
        assert_eq!(ports, ["8080:shop/front", "9090:default/api"]);
        assert_eq!(first.fixed_changes(&second), ["--offline=false"]);
        std::fs::remove_dir_all(folder).expect("the directory of this test");
    }

    #[test]
    fn the_selected_port_is_kept_until_another_one_is_requested() {
        let running = LocalSettings {
            selected_port: Some(6444),
            ..LocalSettings::default()
        };

        for same in ["", "--api-port 6443", "--api-port 6444"] {
            assert_eq!(running.clone().with(&given(same)), running, "{same}");
        }

        let other = running.clone().with(&given("--api-port 7000"));
        assert_eq!((other.api_port, other.selected_port), (7000, None));
        assert_eq!(running.fixed_changes(&other), ["--api-port 7000"]);
    }

    #[test]
    fn a_mount_has_an_absolute_target() {
        let mount: HostMount = "/srv/a:/data".parse().expect("a valid mount");

        assert_eq!(
            mount,
            HostMount {
                source: "/srv/a".into(),
                target: "/data".into()
            }
        );

        for wrong in [
            "",
            "/srv",
            "/srv:",
            ":/data",
            "/srv:data",
            "/srv:/",
            "/srv:/a/../b",
            "/srv:/data:ro",
        ] {
            assert!(wrong.parse::<HostMount>().is_err(), "{wrong}");
        }
    }
}
