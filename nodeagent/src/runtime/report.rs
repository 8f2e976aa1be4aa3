//! Reads a runtime's configuration from the details of its status, and finds the problems in it.
//!
//! CRI does not define these details. What a runtime does not say is unknown, and never a problem.

use std::fmt;
use std::path::Path;

use api_objects::tree::{list_at, str_at, strings_at};
use json_tree::Value;
use proto::cri::StatusResponse;

use super::cri::CriClient;
use super::{ContainerRuntime as _, RuntimeError, crio};

/// The CNI plugins that the built-in network of pods needs.
pub const PLUGINS: [&str; 4] = ["bridge", "host-local", "loopback", "portmap"];

/// Where Kontiki's packages, Debian, the plugins' own archives and RHEL install them.
pub const PLUGIN_DIRS: [&str; 4] = [
    "/opt/kontiki/cni",
    "/usr/lib/cni",
    "/opt/cni/bin",
    "/usr/libexec/cni",
];

/// Where networks and service meshes install their plugins.
pub const SHARED_PLUGIN_DIR: &str = "/opt/cni/bin";
/// Where an installed node writes its CNI configuration.
pub const NETWORKS_DIR: &str = "/etc/cni/net.d";

/// The socket of the containerd that an installation starts.
pub const OWN_SOCKET: &str = "/run/kontiki-containerd/containerd.sock";

/// The handler that this containerd always has.
pub const DEFAULT_HANDLER: &str = "runc";
/// The label of the nodes on which drop-ins add handlers.
pub const DROP_INS_LABEL: &str = "kontiki.local/runtime-drop-ins";
/// What precedes the name of a handler in its label.
pub const HANDLER_LABEL_PREFIX: &str = "runtime.kontiki.local/";

/// The handlers besides runc that get a RuntimeClass of their name, with their programs.
pub const HANDLERS: [(&str, &str); 3] = [
    ("crun", "crun"),
    ("nvidia", "nvidia-container-runtime"),
    ("nvidia-cdi", "nvidia-container-runtime.cdi"),
];

/// The label of the nodes whose runtime has a handler.
pub fn handler_label(handler: &str) -> String {
    format!("{HANDLER_LABEL_PREFIX}{handler}")
}

/// Whether a RuntimeClass can name this handler, which takes a DNS label.
pub fn is_handler_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=63).contains(&name.len()) && name.bytes().all(is_allowed) && name.trim_matches('-') == name
}

/// The configuration of a runtime.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RuntimeReport {
    /// The folders in which it looks for CNI plugins.
    pub plugin_dirs: Vec<String>,
    /// The folder from which it reads the CNI configuration.
    networks_dir: Option<String>,
    has_internal_loopback: bool,
    /// Its settings have other names than those of containerd.
    is_cri_o: bool,
    /// Whether a plugin of its networks gets the bandwidth of pods.
    pub(crate) limits_bandwidth: Option<bool>,
    /// Whether its networks are known to have only the plugins of the built-in one.
    pub(crate) has_standard_network: bool,
    /// Whether it leaves OOM scores that root may not set.
    pub restricts_oom_score: Option<bool>,
    /// The names of its handlers.
    pub handlers: Option<Vec<String>>,
}

/// The reason why a runtime cannot run pods.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeProblem {
    /// What is wrong.
    pub what: String,
    /// What the user can do.
    pub fix: String,
}

/// Returns the name with the version of the runtime at a socket, and its configuration.
///
/// # Errors
/// The runtime does not answer over CRI.
pub async fn ask(socket: &Path) -> Result<(String, RuntimeReport), RuntimeError> {
    let runtime = CriClient::new(&socket.to_string_lossy());
    let version = runtime.version().await?;

    let name = format!(
        "{} {}",
        version.runtime_name,
        version.runtime_version.trim_start_matches('v')
    );

    Ok((name, RuntimeReport::of(&runtime.status().await?)))
}

impl RuntimeReport {
    /// Reads a status with details.
    pub fn of(status: &StatusResponse) -> Self {
        let detail = |key: &str| -> Value {
            status
                .info
                .get(key)
                .and_then(|text| serde_json::from_str(text).ok())
                .unwrap_or_default()
        };

        let config = detail("config");
        let cni = detail("cniconfig");
        let is_cri_o = crio::has_written(&status.info);

        // containerd 1 lists its handlers in its configuration only.
        let handlers = match status.runtime_handlers.is_empty() {
            true => config["containerd"]["runtimes"]
                .as_object()
                .map(|all| all.keys().cloned().collect()),
            false => Some(
                status
                    .runtime_handlers
                    .iter()
                    .map(|handler| handler.name.clone())
                    .collect(),
            ),
        };

        let has_bandwidth = |network: &Value| {
            let mut plugins = list_at(&network["Config"], "Plugins").iter();
            plugins.any(|plugin| plugin["Network"]["capabilities"]["bandwidth"] == true)
        };

        let is_standard = |network: &Value| {
            let mut plugins = list_at(&network["Config"], "Plugins").iter();

            plugins.all(|plugin| {
                let kind = str_at(plugin, "Network.type");
                PLUGINS.contains(&kind) || kind == "bandwidth"
            })
        };

        RuntimeReport {
            has_standard_network: cni["Networks"]
                .as_array()
                .is_some_and(|networks| networks.iter().all(is_standard)),
            restricts_oom_score: config["restrictOOMScoreAdj"].as_bool(),
            limits_bandwidth: cni["Networks"]
                .as_array()
                .map(|networks| networks.iter().any(has_bandwidth)),
            plugin_dirs: strings_at(&cni, "PluginDirs")
                .into_iter()
                .map(str::to_owned)
                .collect(),
            networks_dir: Some(str_at(&cni, "PluginConfDir").to_owned()).filter(|dir| !dir.is_empty()),
            has_internal_loopback: is_cri_o || config["cni"]["useInternalLoopback"] == true,
            is_cri_o,
            handlers,
        }
    }

    /// Whether the runtime finds a plugin, if it says where it looks.
    pub(crate) fn finds(&self, plugin: &str) -> Option<bool> {
        let has = |folder: &String| Path::new(folder).join(plugin).exists();
        (!self.plugin_dirs.is_empty()).then(|| self.plugin_dirs.iter().any(has))
    }

    /// Whether the runtime cannot find a plugin of the built-in network. It reports NetworkReady nevertheless.
    pub fn missing_plugins(&self) -> Option<RuntimeProblem> {
        self.missing_among(|folder, plugin| Path::new(folder).join(plugin).exists())
    }

    fn missing_among(&self, has: impl Fn(&str, &str) -> bool) -> Option<RuntimeProblem> {
        let missing: Vec<&str> = PLUGINS
            .into_iter()
            .filter(|plugin| !(self.has_internal_loopback && *plugin == "loopback"))
            .filter(|plugin| !self.plugin_dirs.iter().any(|folder| has(folder, plugin)))
            .collect();

        if self.plugin_dirs.is_empty() || missing.is_empty() {
            return None;
        }

        let folders = self.plugin_dirs.join(", ");

        let other = PLUGIN_DIRS
            .into_iter()
            .find(|folder| PLUGINS.iter().all(|plugin| has(folder, plugin)));

        Some(RuntimeProblem {
            what: format!(
                "the container runtime looks for CNI plugins in {folders}, which lacks {}",
                missing.join(", ")
            ),
            fix: match other {
                Some(other) if self.is_cri_o => format!(
                    "add \"{other}\" to plugin_dirs in the section crio.network of CRI-O's configuration and restart it"
                ),
                Some(other) => format!(
                    "copy them from {other}, or set bin_dir = \"{other}\" in containerd's configuration and restart it"
                ),
                None => "install the package containernetworking-plugins (RHEL 10: kubernetes-cni), and restart kontiki".to_owned(),
            },
        })
    }

    /// Whether the runtime reads the CNI configuration from another folder than `written`.
    pub fn other_networks(&self, written: &Path) -> Option<RuntimeProblem> {
        let read = self.networks_dir.as_ref()?;
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());

        let (setting, runtime) = match self.is_cri_o {
            true => ("network_dir", "CRI-O"),
            false => ("conf_dir", "containerd"),
        };

        (real(Path::new(read)) != real(written)).then(|| RuntimeProblem {
            what: format!("the container runtime reads its CNI configuration from {read}"),
            fix: format!(
                "set {setting} = \"{}\" in {runtime}'s configuration and restart it",
                written.display()
            ),
        })
    }
}

impl RuntimeError {
    /// Whether a program listens on the socket, but does not serve CRI.
    pub fn lacks_cri(&self) -> bool {
        self.code == tonic::Code::Unimplemented
    }
}

impl RuntimeProblem {
    /// Explains the error of a program that listens on the socket but does not serve CRI.
    pub fn of_error(error: &RuntimeError) -> Option<Self> {
        error.lacks_cri().then(|| RuntimeProblem {
            what: "the container runtime does not serve CRI v1: its plugin cri is disabled, as in Docker's configuration, \
                   or it is older than containerd 1.6"
                .to_owned(),
            fix: "remove \"cri\" from disabled_plugins in /etc/containerd/config.toml and restart containerd, or let \
                  `kontiki install` start a separate containerd: --runtime-endpoint /run/kontiki-containerd/containerd.sock"
                .to_owned(),
        })
    }
}

impl fmt::Display for RuntimeProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.what, self.fix)
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    fn report(config: &Value, cni: &Value) -> RuntimeReport {
        let info = [
            ("config".to_owned(), config.to_string()),
            ("cniconfig".to_owned(), cni.to_string()),
        ];

        RuntimeReport::of(&StatusResponse {
            info: info.into(),
            ..StatusResponse::default()
        })
    }

    #[test]
    fn plugins_count_only_in_the_folders_of_the_runtime() {
        let problem = |config: Value, folders: Value| {
            let has = |folder: &str, plugin: &str| {
                folder == "/usr/lib/cni" || (folder == "/few" && plugin != "loopback")
            };

            report(&config, &json!({"PluginDirs": folders}))
                .missing_among(has)
                .map(|problem| problem.to_string())
        };

        let text = problem(json!({}), json!(["/opt/cni/bin"])).expect("a problem");

        assert!(
            text.contains("in /opt/cni/bin, which lacks bridge, host-local, loopback, portmap;"),
            "{text}"
        );

        assert!(text.contains("bin_dir = \"/usr/lib/cni\""), "{text}");
        assert_eq!(problem(json!({}), json!(["/opt/cni/bin", "/usr/lib/cni"])), None);
        assert!(problem(json!({}), json!(["/few"])).is_some_and(|text| text.contains("lacks loopback;")));

        assert_eq!(
            problem(json!({"cni": {"useInternalLoopback": true}}), json!(["/few"])),
            None
        );
    }

    #[test]
    fn the_advice_for_cri_o_names_its_settings() {
        let cri_o = report(
            &json!({"crio": {}}),
            &json!({"PluginDirs": ["/opt/cni/bin/"], "PluginConfDir": "/other"}),
        );

        let plugins = cri_o
            .missing_among(|folder, _| folder == "/usr/lib/cni")
            .expect("a problem");

        assert!(plugins.what.ends_with("lacks bridge, host-local, portmap"));
        assert!(plugins.fix.starts_with("add \"/usr/lib/cni\" to plugin_dirs"));

        let networks = cri_o.other_networks(Path::new("/no/net.d")).expect("a problem");
        assert!(
            networks
                .fix
                .starts_with("set network_dir = \"/no/net.d\" in CRI-O")
        );
    }

    #[test]
    fn what_a_runtime_does_not_say_is_no_problem() {
        let silent = RuntimeReport::of(&StatusResponse::default());
        let ours = Path::new("/no/net.d");

        assert_eq!(
            (
                silent.missing_plugins(),
                silent.other_networks(ours),
                silent.handlers
            ),
            (None, None, None)
        );

        let reading =
            |folder: &str| report(&json!({}), &json!({"PluginConfDir": folder})).other_networks(ours);

        assert_eq!(reading("/no/net.d/"), None);
        assert!(reading("/other").is_some_and(|problem| problem.what.ends_with("from /other")));
    }
}
