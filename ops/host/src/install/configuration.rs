//! The configuration file that `kontiki install` makes from the flags it was given.
//!
//! The file gets only the flags that the user has typed, and no defaults or values from the environment. Paths become
//! absolute, because the service does not run in the working directory of the command.

use std::ffi::OsStr;
use std::path::PathBuf;

use access::text_file;
use clap::builder::ValueParser;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use command::failure::{Failure, FailureCode, FailureContext, with_causes};
use json_tree::Value;
use kontiki_cluster::config::files::{is_of_cluster, is_setting};
use values::command_line;

use crate::files::TOKEN;
use crate::role::ServiceRole;

/// The settings of a new installation.
#[derive(Debug, Default)]
pub struct InstallSettings {
    /// The role whose flags the settings are.
    pub role: ServiceRole,
    /// Keys with their values, in the order of their names.
    pub node: Vec<(String, Value)>,
    /// Keys of the block `cluster`.
    pub cluster: Vec<(String, Value)>,
    /// The join token. It is in a file of its own, which only root can read.
    pub token: Option<String>,
}

impl InstallSettings {
    /// Takes the flags that `given` contains. `command` is the part of the command line that describes them.
    ///
    /// # Errors
    /// A file cannot be named in the configuration, or the token cannot be read.
    pub fn of_flags(role: ServiceRole, command: &Command, given: &ArgMatches) -> Result<Self, Failure> {
        let mut configuration = Self {
            role,
            token: token(given)?,
            ..Self::default()
        };

        for argument in command.get_arguments() {
            let Some(name) = argument.get_long() else { continue };
            let is_given = given.value_source(argument.get_id().as_str()) == Some(ValueSource::CommandLine);

            if !is_given || matches!(name, "token" | "token-file") {
                continue;
            }

            if name == "config" {
                let command = command_line!("kontiki install {}", role.to_string());
                return Err(
                    Failure::new(FailureCode::Usage, "--config cannot be installed").fix(format!(
                        "copy the file to /etc/kontiki/config.yaml, and run `{command}`"
                    )),
                );
            }

            let setting = (name.to_owned(), value(argument, given)?);

            if is_of_cluster(argument) {
                configuration.cluster.push(setting);
            } else if is_setting(argument) {
                configuration.node.push(setting);
            }
        }

        if configuration.token.is_some() {
            configuration.node.push(("token-file".to_owned(), TOKEN.into()));
        }

        configuration.node.sort_by(|one, other| one.0.cmp(&other.0));
        Ok(configuration)
    }

    /// Whether no flag was given.
    pub fn is_empty(&self) -> bool {
        self.node.is_empty() && self.cluster.is_empty()
    }

    /// The value of a setting of the node.
    pub fn value(&self, name: &str) -> Option<String> {
        let (_, value) = self.node.iter().find(|(known, _)| known == name)?;
        Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
    }

    /// The file in YAML. Values in JSON are valid in YAML.
    pub fn yaml(&self) -> String {
        let mut text = format!(
            "# Flags of `kontiki {}`, without --. `kontiki config show` lists all settings.\n",
            self.role
        );

        self.node
            .iter()
            .for_each(|(name, value)| text.push_str(&format!("{name}: {value}\n")));

        if !self.cluster.is_empty() {
            text.push_str("cluster:\n");

            self.cluster
                .iter()
                .for_each(|(name, value)| text.push_str(&format!("  {name}: {value}\n")));
        }

        text
    }
}

fn token(given: &ArgMatches) -> Result<Option<String>, Failure> {
    if let Some(token) = given.get_one::<String>("token") {
        return Ok(Some(token.clone()));
    }

    let Some(path) = given.get_one::<PathBuf>("token_file") else {
        return Ok(None);
    };

    let text = if path.as_os_str() == "-" {
        let mut bytes = Vec::new();
        std::io::Read::read_to_end(&mut std::io::stdin(), &mut bytes).step("cannot read the join token")?;
        text_file::decode(&bytes).step("cannot read the join token from standard input")?
    } else {
        text_file::read(path)
            .map_err(|error| with_causes(&error))
            .step("cannot read the join token")?
    };

    Ok(Some(text.trim().to_owned()))
}

fn value(argument: &Arg, given: &ArgMatches) -> Result<Value, Failure> {
    if matches!(argument.get_action(), ArgAction::SetTrue) {
        return Ok(Value::Bool(true));
    }

    let is_truth = argument.get_value_parser().type_id() == ValueParser::bool().type_id();

    if is_truth && let Some(truth) = given.get_one::<bool>(argument.get_id().as_str()) {
        return Ok(Value::Bool(*truth));
    }

    let is_path = argument.get_value_parser().type_id() == ValueParser::path_buf().type_id();
    let raw = given.get_raw(argument.get_id().as_str()).into_iter().flatten();

    let mut values = raw
        .map(|raw| if is_path { absolute(raw) } else { text(raw) })
        .collect::<Result<Vec<_>, _>>()?;

    Ok(match values.len() {
        1 if !matches!(argument.get_action(), ArgAction::Append) => values.remove(0),
        _ => Value::Array(values),
    })
}

/// A path that does not depend on the directory in which the command was typed.
fn absolute(raw: &OsStr) -> Result<Value, Failure> {
    text(
        std::path::absolute(raw)
            .step("cannot read the working directory")?
            .as_os_str(),
    )
}

fn text(raw: &OsStr) -> Result<Value, Failure> {
    let text = raw.to_str().ok_or_else(|| {
        Failure::new(
            FailureCode::Usage,
            format!("cannot write {} to a configuration file", raw.display()),
        )
        .why("it is not valid UTF-8")
    })?;

    // A number stays one, so that the file looks as if a person had written it.
    Ok(match text.parse::<u32>() {
        Ok(number) if number.to_string() == text => number.into(),
        _ => text.into(),
    })
}
