//! Reads the flags of k3s in each form that k3s accepts: from config.yaml with its directory config.yaml.d, from a command
//! line, and from the environment. Each flag gets one name and one spelling of its value.
//!
//! Upstream: `github.com/k3s-io/k3s/pkg/configfilearg`, `github.com/k3s-io/k3s/pkg/cli/cmds`,
//! `github.com/k3s-io/k3s/pkg/nodeconfig`, `github.com/k3s-io/k3s/pkg/util`.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use access::text_file;
use command::failure::{Failure, FailureCode};
use json_tree::Value;

use super::{rows, texts};

const ALIASES: [(&str, &str); 8] = [
    ("c", "config"),
    ("d", "data-dir"),
    ("i", "node-ip"),
    ("kube-cloud-controller-arg", "kube-cloud-controller-manager-arg"),
    ("kube-controller-arg", "kube-controller-manager-arg"),
    ("o", "write-kubeconfig"),
    ("s", "server"),
    ("t", "token"),
];

/// The flags whose values add up. Of any other flag, the last value counts.
const REPEATABLE: &str = "airgap-extra-registry api-audiences authorization-mode cluster-cidr cluster-dns controllers disable \
    disable-admission-plugins enable-admission-plugins etcd-servers-overrides feature-gates node-external-ip node-ip node-label \
    node-labels node-taint nodeport-addresses register-with-taints requestheader-allowed-names service-account-issuer \
    service-account-key-file service-cidr tls-san";

/// The booleans besides those that the table has as `KEY=true`.
const BOOLEANS: &str = "allow-privileged anonymous-auth audit-webhook-batch-throttle-enable audit-webhook-truncate-enabled \
    disable-force-detach-on-timeout enable-bootstrap-token-auth enable-servicelb masquerade-all \
    seccomp-default service-account-extend-token-expiration";

/// The variables that k3s reads and that have the name of their flag, and those that have another name.
const VARIABLES: &str = "agent-token agent-token-file apiserver-bind-address apiserver-port cluster-init cluster-reset \
    cluster-secret data-dir datastore-cafile datastore-certfile datastore-endpoint datastore-keyfile debug kine-tls \
    lb-server-port node-name resolv-conf selinux supervisor-port system-default-registry token token-file vpn-auth vpn-auth-file";

const RENAMED_VARIABLES: [(&str, &str); 5] = [
    ("config-file", "config"),
    ("kubeconfig-group", "write-kubeconfig-group"),
    ("kubeconfig-mode", "write-kubeconfig-mode"),
    ("kubeconfig-output", "write-kubeconfig"),
    ("url", "server"),
];

/// Stands for the issuer that k3s derives from its domain, which a later flag may set. No argument contains this character.
const OWN_ISSUER: &str = "\0";

/// The flags of one host. One that k3s passes to a component has a key such as `kubelet-arg:max-pods`.
#[derive(Clone, Debug, Default)]
pub struct K3sOptions {
    values: BTreeMap<String, Vec<String>>,
    /// The keys of a file whose values are neither texts nor lists of texts.
    pub(super) shapeless: Vec<String>,
}

impl K3sOptions {
    /// Reads a file together with the files in the directory `FILE.d`. One of the two may be missing.
    ///
    /// # Errors
    /// A file cannot be read or is invalid.
    pub fn read(file: &Path) -> Result<Self, Failure> {
        let refused = |path: &Path, why: String| {
            Failure::new(FailureCode::Usage, "cannot read the configuration of k3s")
                .why(format!("{}: {why}", path.display()))
                .fix("name its config.yaml; reading it may need sudo")
        };

        let folder = file.with_added_extension("d");
        let mut paths = additions(&folder).map_err(|error| refused(&folder, error.to_string()))?;

        if paths.is_empty() || file.try_exists().unwrap_or(true) {
            paths.insert(0, file.to_owned());
        }

        let mut all = Vec::new();

        for path in &paths {
            let text = text_file::read_to_string(path).map_err(|error| refused(path, error.to_string()))?;
            let of_file = mappings(&text).map_err(|error| refused(path, error.to_string()))?;
            all.extend(of_file);
        }

        Ok(Self::of_mappings(&all))
    }

    /// Merges the contents of files. A later key replaces an earlier one, unless it ends with `+`.
    pub(super) fn of_mappings(mappings: &[Value]) -> Self {
        let mut merged = BTreeMap::<&str, Vec<String>>::new();
        let mut options = Self::default();

        for (key, value) in mappings.iter().filter_map(Value::as_object).flatten() {
            let values = if value.is_null() {
                Some(Vec::new())
            } else {
                texts(value)
            };

            match (values, key.strip_suffix('+')) {
                (None, _) => options.shapeless.push(key.clone()),
                (Some(values), Some(key)) => merged.entry(key).or_default().extend(values),
                (Some(values), None) => drop(merged.insert(key, values)),
            }
        }

        for (key, values) in merged {
            values.iter().for_each(|value| options.push(key, value.trim()));
        }

        options
    }

    /// Reads the annotations `node-args` and `node-env` of a node. The first has the keys of the files and then the command
    /// line, and k3s has split each word `--NAME=VALUE` in it.
    pub fn of_node(words: &[String], variables: &BTreeMap<String, String>) -> Self {
        let is_flag = |word: &str| {
            word.starts_with('-') && word.trim_start_matches('-').starts_with(char::is_alphabetic)
        };

        let command = words.iter().position(|word| word == "server" || word == "agent");
        let words = words.iter().enumerate().filter(|(at, _)| Some(*at) != command);
        let mut words = words.map(|(_, word)| word.as_str()).peekable();
        let mut options = Self::default();

        while let Some(word) = words.next() {
            if !is_flag(word) {
                continue;
            }

            let key = word.trim_start_matches('-');

            if let Some((key, value)) = key.split_once('=') {
                options.push(key, value);
            } else if key.ends_with("-arg") {
                let argument = words.next().unwrap_or_default();

                let value =
                    words.next_if(|next| is_flag(argument) && !argument.contains('=') && !is_flag(next));

                options.push(
                    key,
                    &value.map_or(argument.to_owned(), |value| format!("{argument}={value}")),
                );
            } else {
                options.push(key, words.next_if(|next| !is_flag(next)).unwrap_or("true"));
            }
        }

        for (variable, value) in variables {
            let key = flag_of_variable(variable);

            if !options.values.contains_key(&key) {
                options.push(&key, value);
            }
        }

        options
    }

    /// Adds a flag of k3s. The value of a key such as `kubelet-arg` is `NAME=VALUE`.
    pub fn push(&mut self, key: &str, value: &str) {
        let key = ALIASES
            .iter()
            .find(|(alias, _)| *alias == key)
            .map_or(key, |(_, name)| *name);

        if value.is_empty() {
            return;
        }

        if !key.ends_with("-arg") || !rows().any(|row| row.key.strip_suffix(":*") == Some(key)) {
            return self
                .values
                .entry(key.to_owned())
                .or_default()
                .push(spelled(key, value));
        }

        let argument = value.trim_start_matches('-');
        let (written, value) = argument.split_once('=').unwrap_or((argument, "true"));

        // With + or - after its name, the value goes after or before the one that k3s gives the component.
        let name = written.trim_end_matches(['+', '-']).replace('_', "-");
        let values = self.values.entry(format!("{key}:{name}")).or_default();

        if values.is_empty() && written.ends_with(['+', '-']) {
            match name.as_str() {
                "service-account-issuer" => values.push(OWN_ISSUER.to_owned()),
                "api-audiences" => values.push(format!("{OWN_ISSUER},k3s")),
                _ => {}
            }
        }

        values.insert(
            if written.ends_with('-') { 0 } else { values.len() },
            spelled(&name, value),
        );
    }

    /// The keys in alphabetical order.
    pub fn keys(&self) -> impl Iterator<Item = &str> {
        self.values.keys().map(String::as_str)
    }

    /// The value that is in effect. Those of a repeatable flag are joined with commas.
    pub fn value(&self, key: &str) -> Option<String> {
        let values = self.values.get(key)?;
        let name = key.rsplit(':').next()?;

        let value = if has_word(REPEATABLE, name) {
            values.join(",")
        } else {
            values.last()?.clone()
        };

        let domain = self.values.get("cluster-domain").and_then(|values| values.last());
        let domain = domain.map_or("cluster.local", String::as_str);
        Some(value.replace(OWN_ISSUER, &format!("https://kubernetes.default.svc.{domain}")))
    }
}

/// The files that k3s reads from a directory: also hidden ones, and with an ending in any case.
fn additions(folder: &Path) -> io::Result<Vec<PathBuf>> {
    match text_file::in_folder(folder, text_file::YAML) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        paths => paths,
    }
}

/// The reason why a file is not a configuration of k3s.
#[derive(Debug, thiserror::Error)]
enum DocumentError {
    /// The message of the YAML parser.
    #[error("{0}")]
    Syntax(String),
    #[error("it does not contain keys with values")]
    NotMapping,
}

/// The first document of a file, with one mapping for each key, because k3s accepts a key more than once and follows their
/// order. A document that cannot be divided so, such as one with anchors, is one mapping.
fn mappings(text: &str) -> Result<Vec<Value>, DocumentError> {
    let mut parts = Vec::<String>::new();

    for line in text.lines() {
        match parts.last_mut() {
            Some(_) if line.starts_with("---") => break,
            _ if line.starts_with(|first: char| first.is_alphabetic() || first == '"' || first == '\'') => {
                parts.push(format!("{line}\n"));
            }
            Some(part) => part.extend([line, "\n"]),
            None if line.trim().is_empty() || line.trim() == "---" || line.trim().starts_with('#') => {}
            None => parts.push(format!("{line}\n")),
        }
    }

    match parts.iter().map(|part| mapping(part)).collect() {
        Ok(divided) => Ok(divided),
        Err(_) => Ok(vec![mapping(text)?]),
    }
}

fn mapping(text: &str) -> Result<Value, DocumentError> {
    let documents = apiserver::documents(text).map_err(DocumentError::Syntax)?;

    match documents.into_iter().next().unwrap_or_default() {
        keys @ (Value::Object(_) | Value::Null) => Ok(keys),
        _ => Err(DocumentError::NotMapping),
    }
}

/// The flag that a variable such as `K3S_NODE_NAME` stands for. An unknown variable keeps its name.
fn flag_of_variable(variable: &str) -> String {
    let name = variable
        .split_once('_')
        .map_or("", |(_, name)| name)
        .to_lowercase()
        .replace('_', "-");

    match RENAMED_VARIABLES.iter().find(|(known, _)| *known == name) {
        Some((_, flag)) => (*flag).to_owned(),
        None if has_word(VARIABLES, &name) => name,
        None => variable.to_owned(),
    }
}

/// Go has six spellings of each boolean.
fn spelled(name: &str, value: &str) -> String {
    let is_boolean =
        || has_word(BOOLEANS, name) || rows().any(|row| row.key.strip_suffix("=true") == Some(name));

    match value {
        "1" | "t" | "T" | "TRUE" | "True" if is_boolean() => "true",
        "0" | "f" | "F" | "FALSE" | "False" if is_boolean() => "false",
        _ => value,
    }
    .to_owned()
}

fn has_word(words: &str, wanted: &str) -> bool {
    words.split_whitespace().any(|word| word == wanted)
}
