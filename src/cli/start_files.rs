//! The files that `kontiki server` and `kontiki agent` read only at their start, so that a later change can be reported, and
//! checked.

use std::collections::BTreeMap;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};

use clap::{ArgMatches, Args, Command, FromArgMatches};
use command::failure::Failure;
use json_tree::Value;
use kontiki_cluster::config::files::{self, HostSettings};
use kontiki_cluster::host_watch::{StartInputs, StartTrial};

use super::images::REGISTRIES;

/// The ids of the flags that name such files.
const FLAGS: [&str; 13] = [
    "admission_control_config_file",
    "audit_policy_file",
    "audit_webhook_config_file",
    "authentication_config",
    "authentication_token_webhook_config_file",
    "authorization_config",
    "image_credential_provider_config",
    "kubelet_config",
    "private_registry",
    "requestheader_client_ca_file",
    "scheduler_config",
    "token_auth_file",
    "ui_oidc_client_secret_file",
];

/// The keys with which these files name further ones, such as the kubeconfig of a webhook and its certificates.
const REFERENCES: [&str; 8] = [
    "path",
    "kubeConfigFile",
    "certificate-authority",
    "client-certificate",
    "client-key",
    "caFile",
    "certFile",
    "keyFile",
];

/// The keys that name what is followed while the process runs. A change needs no restart, but may prevent one.
const FOLLOWED: [&str; 3] = ["resolvConf", "staticManifestsDir", "tokenFile"];

/// An AdmissionConfiguration names the file of a plugin, that names a kubeconfig, and that names certificates.
const REFERENCE_DEPTH_MAX: usize = 3;
/// Settings that users remove after the join.
const JOIN_SETTINGS: [&str; 3] = ["join", "token", "token-file"];

/// Reads the configuration and the files that it names, as the next start would.
pub(super) type FileCheck = fn() -> Result<(), Failure>;

/// The paths in the flags of a command. It adds no flag, and has to be the first field of the command, because the other fields
/// take their values away. Some of them keep only the content of their file.
#[derive(Debug)]
pub(super) struct StartFiles {
    config: Option<PathBuf>,
    named: Vec<PathBuf>,
    token: Option<PathBuf>,
}

impl StartFiles {
    /// Notes the present content of the files and of the configuration.
    pub(super) fn inputs(&self, check: FileCheck) -> StartInputs {
        let mut inputs = StartInputs::default();
        let config = self.config.clone();

        let name = match &config {
            Some(file) => file.display().to_string(),
            None => "the configuration in /etc/kontiki".to_owned(),
        };

        inputs.value(&name, move || settings(config.as_deref()));

        for file in &self.named {
            for path in with_references(file, &REFERENCES, REFERENCE_DEPTH_MAX) {
                inputs.file(path);
            }
        }

        if !self.named.iter().chain(&self.config).any(|path| is_pipe(path)) {
            inputs.trial = Some(StartTrial::new(self.all(), check));
        }

        inputs
    }

    /// The files and folders that can keep the process from starting.
    fn all(&self) -> Vec<PathBuf> {
        let keys = [REFERENCES.as_slice(), &FOLLOWED].concat();

        let mut paths = match &self.config {
            Some(file) => vec![file.clone()],
            None => files::default_paths().into(),
        };

        paths.extend(self.token.clone());

        for file in &self.named {
            paths.extend(with_references(file, &keys, REFERENCE_DEPTH_MAX));
        }

        paths
    }
}

/// The content of a pipe belongs to its first reader.
pub(super) fn is_pipe(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.file_type().is_fifo())
}

impl FromArgMatches for StartFiles {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        // An agent lacks the flags of a server.
        let path = |id: &str| matches.try_get_raw(id).ok()??.next().map(PathBuf::from);
        let mut named: Vec<PathBuf> = FLAGS.into_iter().filter_map(path).collect();

        if path("private_registry").is_none() {
            named.push(REGISTRIES.into());
        }

        Ok(Self {
            config: path("config"),
            named,
            token: path("token_file"),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for StartFiles {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

/// The values of the settings, so that comments and the division into files do not count. `None` if a file is invalid.
fn settings(config: Option<&Path>) -> Option<BTreeMap<String, Vec<String>>> {
    let settings = HostSettings::read(config).ok()?;

    let mut values: BTreeMap<_, _> = settings
        .node
        .into_iter()
        .map(|(key, setting)| (key, setting.values))
        .collect();

    values.retain(|key, _| !JOIN_SETTINGS.contains(&key.as_str()));
    values.insert("cluster".to_owned(), vec![format!("{:?}", settings.cluster)]);
    Some(values)
}

/// A file, and the existing files and folders that it names with `keys`.
fn with_references(file: &Path, keys: &[&str], depth: usize) -> Vec<PathBuf> {
    let mut files = vec![file.to_owned()];

    // The content of a pipe belongs to the flag.
    if depth == 0 || !file.is_file() {
        return files;
    }

    let tree = apiserver::read_yaml(file).unwrap_or_default();

    for (key, reference) in references(&tree, keys) {
        let path = file.parent().unwrap_or(file).join(reference);

        // A `path` may also be that of a URL, such as `/`.
        if path.is_file() || (path.is_dir() && FOLLOWED.contains(&key) && !reference.is_empty()) {
            files.extend(with_references(&path, keys, depth - 1));
        }
    }

    files
}

/// The values of `keys` at any depth, each with its key.
fn references<'a>(tree: &'a Value, keys: &[&'a str]) -> Vec<(&'a str, &'a str)> {
    let below = |value| references(value, keys);

    match tree {
        Value::Array(items) => items.iter().flat_map(below).collect(),
        Value::Object(fields) => {
            let own = keys.iter().filter_map(|key| Some((*key, tree[*key].as_str()?)));
            own.chain(fields.values().flat_map(below)).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn each_flag_for_a_file_is_watched_or_known_to_need_no_watch() {
        let root = Cli::command();
        let server = root.find_subcommand("server").unwrap();
        let ids = server.get_arguments().map(|flag| flag.get_id().as_str());

        let mut of_files: Vec<&str> = ids
            .filter(|id| id.ends_with("_file") || id.ends_with("_config") || id.ends_with("_registry"))
            .filter(|id| *id != "token_file")
            .collect();

        of_files.sort_unstable();
        assert_eq!(of_files, FLAGS);
    }

    #[test]
    fn the_certificates_of_a_webhook_are_found_through_its_kubeconfig() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);

        let files = [
            (
                "authorization.yaml",
                "authorizers: [{webhook: {connectionInfo: {kubeConfigFile: hook}}}, {path: /healthz}]",
            ),
            ("hook", "users: [{user: {client-certificate: hook.crt}}]"),
            ("hook.crt", "-----BEGIN CERTIFICATE-----"),
        ];

        for (name, content) in files {
            std::fs::write(path(name), content).unwrap();
        }

        assert_eq!(
            with_references(&path("authorization.yaml"), &REFERENCES, REFERENCE_DEPTH_MAX),
            files.map(|(name, _)| path(name))
        );
    }

    #[test]
    fn comments_and_the_token_are_no_change() {
        let file = tempfile::NamedTempFile::new().unwrap();

        let read = |content: &str| {
            std::fs::write(&file, content).unwrap();
            settings(Some(file.path()))
        };

        let first = read("max-pods: 50\ntoken: secret\n");
        assert_eq!(read("# Small.\nmax-pods: 50\n"), first);
        assert_ne!(read("max-pods: 60\n"), first);
        assert_ne!(read("max-pods: [\n"), first);
    }
}
