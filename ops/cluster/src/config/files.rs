//! Settings of `kontiki server` and `kontiki agent` from configuration files and from the environment.
//!
//! Each key is the name of a flag, and its value becomes an argument of the command line, so that a setting is checked in
//! one place only. Flags precede the environment, the environment precedes the files, and later files precede earlier
//! ones.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use access::text_file;
use clap::builder::ValueParser;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use command::failure::{Failure, FailureCode, FailureContext, with_causes};
use json_tree::Value;

use super::cluster::ClusterFlags;
use super::k3s::{self, texts};

/// The directory of the files that are read without `--config`: config.yaml, then config.d/*.yaml in alphabetical order.
const DIR: &str = "/etc/kontiki";
const MAIN_FILE: &str = "config.yaml";
const DROP_INS: &str = "config.d";
/// The key below which the settings of the cluster are.
const CLUSTER: &str = "cluster";
const CLUSTER_KEYS: &str = "cluster-cidr service-cidr cluster-dns cluster-domain pod-encryption";
/// Flags that are not settings.
const NO_SETTINGS: [&str; 5] = ["config", "help", "version", "quiet", "verbose"];

/// A setting and the place where it was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Setting {
    /// One value, or several for a flag that can be repeated.
    pub values: Vec<String>,
    /// A file or an environment variable.
    pub origin: String,
}

/// The settings of a server or of a worker node by the name of their flag.
#[derive(Debug, Default)]
pub struct HostSettings {
    /// The settings of this host.
    pub node: BTreeMap<String, Setting>,
    /// The `cluster` blocks of the files.
    pub cluster: ClusterFlags,
    /// The wrong keys that are not in `node`, each with its file. They are reported together with those.
    pub wrong: Vec<(String, String)>,
    /// The keys whose values are not texts, each with its file. Their flags decide whether that is wrong.
    pub(crate) non_texts: Vec<(String, String, NonText)>,
}

/// A value of a file that is neither a text nor a list of texts.
#[derive(Clone, Copy, Debug)]
pub(crate) enum NonText {
    /// Nothing follows the key, for example because all entries of a list are commented out.
    Empty,
    /// `true` or `false`, or one of YAML's other words for them, such as `no`.
    Boolean,
    /// It has keys of its own.
    Nested,
}

impl NonText {
    /// Why the flag cannot have this value.
    fn objection(self, argument: &Arg) -> Option<&'static str> {
        let is_list = matches!(argument.get_action(), ArgAction::Append);
        let is_text = argument.get_value_parser().type_id() == ValueParser::string().type_id();

        match self {
            Self::Empty if !is_list => Some("has no value; give it one, or remove the line"),
            Self::Boolean if is_text => {
                Some("has a word that means true or false in YAML; write it in quotes")
            }
            Self::Nested => Some("must be a text, a number, true, false or a list of these"),
            Self::Empty | Self::Boolean => None,
        }
    }
}

impl HostSettings {
    /// Reads the given file, or those in /etc/kontiki.
    ///
    /// # Errors
    /// A file cannot be read or is invalid, or the given one does not exist.
    pub fn read(given: Option<&Path>) -> Result<Self, Failure> {
        let mut settings = Self::default();

        match given {
            Some(path) => settings.add_file(path)?,
            None => {
                for path in present(Path::new(DIR)).step(&format!("cannot read {DIR}"))? {
                    settings.add_file(&path)?;
                }
            }
        }

        Ok(settings)
    }

    /// The settings of `command` from the configuration files and from the environment of this process.
    ///
    /// # Errors
    /// A file cannot be read or is invalid.
    pub fn of_command(command: &Command, file: Option<&Path>) -> Result<Self, Failure> {
        let mut settings = Self::read(file)?;
        settings.add_environment(command, |name| std::env::var(name).ok());
        Ok(settings)
    }

    /// Adds the settings of a file. They replace those of earlier files.
    ///
    /// # Errors
    /// The file cannot be read or is invalid.
    pub fn add_file(&mut self, path: &Path) -> Result<(), Failure> {
        let refused = |why: String| {
            Failure::new(FailureCode::Usage, format!("cannot use {}", path.display()))
                .why(why)
                .fix("each key is a flag of `kontiki server` without --, for example port: 6443")
        };

        let tree = apiserver::read_flags(path).map_err(|error| {
            Failure::new(FailureCode::Usage, "cannot read the configuration file").why(with_causes(&error))
        })?;

        let keys = match tree {
            Value::Object(keys) => keys,
            Value::Null => return Ok(()),
            _ => return Err(refused("it does not contain keys with values".to_owned())),
        };

        let origin = path.display().to_string();

        for (key, mut value) in keys {
            if key == CLUSTER && value.is_null() {
                continue;
            }

            if key == CLUSTER {
                let unknown = values::keys::unknown(&value, CLUSTER_KEYS, CLUSTER);

                self.wrong
                    .extend(unknown.into_iter().map(|why| (origin.clone(), why)));

                if let Some(keys) = value.as_object_mut() {
                    keys.retain(|key, _| CLUSTER_KEYS.split(' ').any(|known| known == key));
                }

                let wanted: ClusterFlags =
                    json_tree::from_value(value).map_err(|error| refused(format!("{CLUSTER}: {error}")))?;

                self.cluster = wanted.over(std::mem::take(&mut self.cluster));
                continue;
            }

            // Commands that read this key alone must not use the default directory instead.
            if key == "data-dir" && !value.is_string() {
                return Err(refused(format!("{key} must be a text")));
            }

            self.add_value(key, &value, &origin);
        }

        Ok(())
    }

    fn add_value(&mut self, key: String, value: &Value, origin: &str) {
        let origin = origin.to_owned();

        if value.is_null() {
            self.non_texts.push((origin, key, NonText::Empty));
            return;
        }

        let Some(values) = texts(value) else {
            self.non_texts.push((origin, key, NonText::Nested));
            return;
        };

        if matches!(value, Value::Bool(_)) && !k3s::has_foreign_value(&key, &values) {
            self.non_texts
                .push((origin.clone(), key.clone(), NonText::Boolean));
        }

        self.node.insert(key, Setting { values, origin });
    }

    /// Adds the settings from variables such as `KONTIKI_DATA_DIR`. Those of flags that may be given more than once are
    /// separated by commas.
    pub fn add_environment(&mut self, server: &Command, variable: impl Fn(&str) -> Option<String>) {
        for argument in server.get_arguments().filter(|argument| is_setting(argument)) {
            let Some(long) = argument.get_long() else { continue };
            let name = format!("KONTIKI_{}", long.replace('-', "_").to_uppercase());

            // clap reads the variables that the flag itself names.
            if argument.get_env().is_some() {
                continue;
            }

            // In pods beside a Service named kontiki, Kubernetes sets KONTIKI_PORT=tcp://….
            let is_setting = |value: &String| !value.is_empty() && !value.starts_with("tcp://");

            if let Some(value) = variable(&name).filter(is_setting) {
                let values = match argument.get_action() {
                    ArgAction::Append => value.split(',').map(|value| value.trim().to_owned()).collect(),
                    _ => vec![value],
                };

                self.node
                    .insert(long.to_owned(), Setting { values, origin: name });
            }
        }
    }

    /// The arguments for all settings that the command line does not contain. `root` is the whole command line, and
    /// `server` the part of `kontiki server` or `kontiki agent`.
    ///
    /// # Errors
    /// A key is unknown, or its value is invalid.
    pub fn arguments(
        &self,
        root: &Command,
        server: &Command,
        given: Option<&ArgMatches>,
    ) -> Result<Vec<OsString>, Failure> {
        self.check_keys(server)?;
        let mut arguments = Vec::new();

        for (name, setting) in &self.node {
            let argument = known(server, name).expect("checked above");
            let own = setting.arguments(name, argument)?;

            let probe = [OsString::from("kontiki"), server.get_name().into()]
                .into_iter()
                .chain(own.iter().cloned());

            if let Err(error) = root.clone().try_get_matches_from(probe) {
                let text = error.to_string();

                let first = text
                    .lines()
                    .next()
                    .unwrap_or_default()
                    .trim_start_matches("error: ");

                return Err(Failure::new(
                    FailureCode::Usage,
                    format!("cannot use {name} from {}", setting.origin),
                )
                .why(first));
            }

            let is_given = |argument: &Arg| {
                let source = given.and_then(|given| given.value_source(argument.get_id().as_str()));
                matches!(source, Some(ValueSource::CommandLine | ValueSource::EnvVariable))
            };

            let excludes = |one: &Arg, other: &Arg| {
                server
                    .get_arg_conflicts_with(one)
                    .iter()
                    .any(|known| known.get_id() == other.get_id())
            };

            let is_replaced = server.get_arguments().any(|other| {
                is_given(other)
                    && (other.get_id() == argument.get_id()
                        || excludes(other, argument)
                        || excludes(argument, other))
            });

            if !is_replaced {
                arguments.extend(own);
            }
        }

        Ok(arguments)
    }

    /// Fails with all wrong keys of all files.
    fn check_keys(&self, server: &Command) -> Result<(), Failure> {
        let mut wrong = self.wrong.clone();
        let mut is_of_k3s = false;

        for (name, Setting { values, origin }) in &self.node {
            let unknown = known(server, name).err().map(|error| error.to_string());
            let is_foreign = unknown.is_some() || k3s::has_foreign_value(name, values);
            let instead = is_foreign.then(|| k3s::equivalent(name, values)).flatten();
            is_of_k3s |= instead.is_some();

            let why = instead
                .map(|instead| format!("{name} is written for k3s ({instead})"))
                .or(unknown);

            wrong.extend(why.map(|why| (origin.clone(), why)));
        }

        // Both programs have these keys, but cannot share their values.
        for name in ["data-dir", "token", "token-file"]
            .into_iter()
            .filter(|_| is_of_k3s)
        {
            let Some(Setting { values, origin }) = self.node.get(name) else {
                continue;
            };

            let instead = k3s::equivalent(name, values).unwrap_or_default();
            wrong.push((origin.clone(), format!("{name} may be that of k3s ({instead})")));
        }

        for (origin, key, value) in &self.non_texts {
            let why = match known(server, key) {
                Ok(argument) => value.objection(argument).map(|why| format!("{key} {why}")),
                Err(_) if self.node.contains_key(key) => None,
                Err(error) => Some(error.to_string()),
            };

            wrong.extend(why.map(|why| (origin.clone(), why)));
        }

        wrong.sort();
        let mut files: Vec<&str> = wrong.iter().map(|(origin, _)| origin.as_str()).collect();
        files.dedup();

        if files.is_empty() {
            return Ok(());
        }

        let reason = |(origin, why): &(String, String)| {
            if files.len() > 1 {
                format!("{origin}: {why}")
            } else {
                why.clone()
            }
        };

        let fix = match is_of_k3s {
            true => "`kontiki config translate FILE` prints the whole file for Kontiki".to_owned(),
            false => format!(
                "see the flags of `kontiki {} --help`, without --",
                server.get_name()
            ),
        };

        Err(
            Failure::new(FailureCode::Usage, format!("cannot use {}", files.join(", ")))
                .why(wrong.iter().map(reason).collect::<Vec<_>>().join("; "))
                .fix(fix),
        )
    }
}

impl Setting {
    fn arguments(&self, name: &str, argument: &Arg) -> Result<Vec<OsString>, Failure> {
        if matches!(argument.get_action(), ArgAction::SetTrue) {
            return match self.values.as_slice() {
                [value] if value == "true" => Ok(vec![format!("--{name}").into()]),
                [value] if value == "false" => Ok(Vec::new()),
                _ => Err(Failure::new(
                    FailureCode::Usage,
                    format!("cannot use {name} from {}", self.origin),
                )
                .why("it must be true or false")),
            };
        }

        Ok(self
            .values
            .iter()
            .map(|value| format!("--{name}={value}").into())
            .collect())
    }
}

/// Whether a flag is a setting that files and the environment may contain.
pub fn is_setting(argument: &Arg) -> bool {
    !NO_SETTINGS.contains(&argument.get_id().as_str()) && !is_of_cluster(argument)
}

/// Whether a flag belongs to the cluster and not to the node.
pub fn is_of_cluster(argument: &Arg) -> bool {
    matches!(
        argument.get_id().as_str(),
        "cluster_cidr" | "service_cidr" | "cluster_dns" | "cluster_domain" | "pod_encryption"
    )
}

/// The reason why a key of a configuration file stands for no flag.
#[derive(Debug, thiserror::Error)]
enum KeyError {
    #[error("{name} is a setting of the whole cluster, write it below the key {CLUSTER}")]
    OfCluster { name: String },
    #[error("there is no setting {name} (nearest: {nearest})")]
    Unknown { name: String, nearest: String },
}

/// The flag for a key.
fn known<'a>(server: &'a Command, name: &str) -> Result<&'a Arg, KeyError> {
    match server
        .get_arguments()
        .find(|argument| argument.get_long() == Some(name))
    {
        Some(argument) if is_setting(argument) => Ok(argument),
        Some(argument) if is_of_cluster(argument) => Err(KeyError::OfCluster {
            name: name.to_owned(),
        }),
        _ => {
            let shown = server
                .get_arguments()
                .filter(|flag| !flag.is_hide_set() && (is_setting(flag) || is_of_cluster(flag)));

            let nearest = values::keys::nearest(name, shown.filter_map(Arg::get_long).chain([CLUSTER]));

            Err(KeyError::Unknown {
                name: name.to_owned(),
                nearest: nearest.unwrap_or_default().to_owned(),
            })
        }
    }
}

/// The file and the folder that are read without `--config`.
pub fn default_paths() -> [PathBuf; 2] {
    [MAIN_FILE, DROP_INS].map(|name| Path::new(DIR).join(name))
}

/// The configuration files in a directory, in the order in which they are read.
fn present(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let main = dir.join(MAIN_FILE);

    let mut files = match text_file::in_folder(&dir.join(DROP_INS), text_file::YAML) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        files => files?,
    };

    files.retain(|path| !text_file::is_hidden(path));

    if main.try_exists()? {
        files.insert(0, main);
    }

    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tempfile() -> PathBuf {
        let thread = format!("{:?}", std::thread::current().id());
        let number: String = thread.chars().filter(char::is_ascii_digit).collect();
        let dir = std::env::temp_dir().join(format!("kontiki-files-{}-{number}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a temporary folder");
        dir
    }

    #[test]
    fn copies_of_editors_are_not_read() {
        let dir = tempfile();
        std::fs::create_dir_all(dir.join("config.d")).expect("our own folder");

        for name in [
            "config.yaml",
            "config.d/20.YAML",
            "config.d/10.yml",
            "config.d/.10.yaml",
            "config.d/10.yaml~",
        ] {
            std::fs::write(dir.join(name), "").expect("our own folder");
        }

        let found = present(&dir).expect("a readable folder");

        let names: Vec<_> = found
            .iter()
            .filter_map(|path| path.strip_prefix(&dir).ok()?.to_str())
            .collect();

        assert_eq!(names, ["config.yaml", "config.d/10.yml", "config.d/20.YAML"]);
        std::fs::remove_dir_all(&dir).expect("our own folder");
    }
}
