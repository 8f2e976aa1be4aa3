//! `kontiki config`: the settings of the server on this host.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;

use clap::{Arg, Args, Command, FromArgMatches as _, Subcommand};
use command::failure::{Failure, FailureCode, FailureContext};
use command::output::answer;
use kontiki_cluster::config::cluster::{ClusterFlags, ClusterSettings, RequestedSettings};
use kontiki_cluster::config::files::{HostSettings, is_setting};
use kontiki_cluster::config::k3s::{self, K3sOptions};
use kontiki_host::role::ServiceRole;
use serde::Serialize;

use super::member::OutputFormat;

const DEFAULT: &str = "default";

#[derive(Debug, Subcommand)]
pub(super) enum ConfigVerb {
    /// Show the settings that `kontiki server` has without flags, from the configuration files and the environment. On a host
    /// with `kontiki install agent`, show those of `kontiki agent`.
    Show(ConfigShowArgs),
    /// Show the settings that change while the cluster runs.
    Get(super::settings::ConfigGetArgs),
    /// Change such settings on all servers.
    Set(super::settings::ConfigSetArgs),
    /// Reset such settings to their defaults.
    Unset(super::settings::ConfigUnsetArgs),
    /// Print a configuration file of k3s with the keys of Kontiki. Comments name each key that is not carried over.
    Translate {
        /// The file of k3s. Those in the directory FILE.d are read too.
        #[arg(env = "K3S_CONFIG_FILE", default_value = "/etc/rancher/k3s/config.yaml")]
        file: PathBuf,
    },
}

#[derive(Debug, Args)]
pub(super) struct ConfigShowArgs {
    /// Show these settings only.
    settings: Vec<String>,
    /// Also show where each value comes from.
    #[arg(long)]
    origin: bool,
    /// Configuration file to read instead of those in /etc/kontiki.
    #[arg(long, env = "KONTIKI_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

/// A setting, as this command prints it.
#[derive(Serialize)]
struct SettingLine {
    name: String,
    value: String,
    origin: String,
}

impl ConfigVerb {
    pub(super) fn run(self, root: &Command) -> Result<(), Failure> {
        match self {
            Self::Show(show) => show.run(root),
            Self::Get(get) => get.run(&[]),
            Self::Set(set) => set.run(),
            Self::Unset(unset) => unset.run(),
            Self::Translate { file } => {
                answer(k3s::translate(&K3sOptions::read(&file)?).to_string().trim_end())
            }
        }
    }
}

impl ConfigShowArgs {
    fn run(&self, root: &Command) -> Result<(), Failure> {
        let role = ServiceRole::installed().unwrap_or_default().to_string();
        let command = root.find_subcommand(&role).expect("the command exists");
        let settings = HostSettings::of_command(command, self.config.as_deref())?;
        let words = [OsString::from("kontiki"), role.clone().into()];
        let arguments = words.into_iter().chain(settings.arguments(root, command, None)?);

        let matches = root
            .clone()
            .try_get_matches_from(arguments)
            .step("cannot use the settings")?;

        // Only a server has flags for the settings of the cluster.
        let flags = matches
            .subcommand_matches("server")
            .map(ClusterFlags::from_arg_matches);

        let flags = flags
            .transpose()
            .step("cannot use the settings")?
            .unwrap_or_default();

        let mut lines = node_lines(command, &settings);

        if command.get_name() != "witness" {
            lines.extend(cluster_lines(
                &lines,
                &role,
                &RequestedSettings {
                    flags,
                    file: settings.cluster,
                },
            )?);
        }

        if let Some(unknown) = self
            .settings
            .iter()
            .find(|name| lines.iter().all(|line| line.name != **name))
        {
            return Err(
                Failure::new(FailureCode::NotFound, format!("there is no setting {unknown}"))
                    .fix("list them with: kontiki config show"),
            );
        }

        lines.retain(|line| self.settings.is_empty() || self.settings.contains(&line.name));

        if self.output.is_json() {
            return answer(&serde_json::to_string_pretty(&lines).step("cannot encode the settings")?);
        }

        let width = |text: fn(&SettingLine) -> &str| {
            lines
                .iter()
                .map(|line| text(line).len())
                .max()
                .unwrap_or_default()
        };

        let names = width(|line| &line.name);
        let values = width(|line| &line.value);

        let rows = lines.iter().map(|line| match self.origin {
            true => format!("{:names$}  {:values$}  {}", line.name, line.value, line.origin),
            false => format!("{:names$}  {}", line.name, line.value),
        });

        answer(
            &rows
                .map(|row| row.trim_end().to_owned())
                .collect::<Vec<_>>()
                .join("\n"),
        )
    }
}

fn node_lines(command: &Command, settings: &HostSettings) -> Vec<SettingLine> {
    let shown = command
        .get_arguments()
        .filter(|argument| is_setting(argument) && !argument.is_hide_set());

    let line = |argument: &Arg| {
        let name = argument.get_long()?.to_owned();

        let (value, origin) = match settings.node.get(&name) {
            // A token is a secret.
            Some(setting) if name == "token" => ("(hidden)".to_owned(), setting.origin.clone()),
            Some(setting) => (setting.values.join(","), setting.origin.clone()),
            None => {
                let values = argument
                    .get_default_values()
                    .iter()
                    .map(|value| value.to_string_lossy());

                (values.collect::<Vec<_>>().join(","), DEFAULT.to_owned())
            }
        };

        Some(SettingLine { name, value, origin })
    };

    let mut lines: Vec<SettingLine> = shown.filter_map(line).collect();
    lines.sort_by(|one, other| one.name.cmp(&other.name));
    lines
}

/// The settings of the cluster: those that it has, or before the first start those that it will get.
fn cluster_lines(
    node: &[SettingLine],
    role: &str,
    wishes: &RequestedSettings,
) -> Result<Vec<SettingLine>, Failure> {
    let data = node
        .iter()
        .find(|line| line.name == "data-dir")
        .map(|line| PathBuf::from(OsStr::new(&line.value)));

    let present = ClusterSettings::read(&data.unwrap_or_default().join(role))?;

    let origin = if present.is_some() {
        "cluster"
    } else {
        "takes effect at the first start"
    };

    let cluster = match present {
        Some(cluster) => cluster,
        None => ClusterSettings::new(wishes)?,
    };

    let line = |(name, value): (&str, String)| SettingLine {
        name: name.to_owned(),
        value,
        origin: origin.to_owned(),
    };

    Ok(cluster.named().into_iter().map(line).collect())
}
