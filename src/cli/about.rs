//! `kontiki version` and `kontiki completion`: facts about this program.

use clap::{Args, Command};
use command::failure::{Failure, FailureContext};
use command::output::answer;
use kontiki_cluster::skew::VERSION;

use super::member::OutputFormat;

#[derive(Debug, Args)]
pub(super) struct VersionArgs {
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

impl VersionArgs {
    pub(super) fn run(&self) -> Result<(), Failure> {
        let own = env!("CARGO_PKG_VERSION");
        let kubernetes = VERSION.split('+').next().unwrap_or(VERSION);

        if self.output.is_json() {
            let versions = json_tree::json!({ "kontiki": own, "kubernetes": kubernetes });
            return answer(&serde_json::to_string_pretty(&versions).step("cannot encode the versions")?);
        }

        answer(&format!("kontiki {own}\nKubernetes {kubernetes}"))
    }
}

#[derive(Debug, Args)]
pub(super) struct CompletionArgs {
    /// The shell to print a completion script for.
    #[arg(value_enum)]
    shell: clap_complete::Shell,
}

impl CompletionArgs {
    pub(super) fn run(&self, mut root: Command) -> Result<(), Failure> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut root, "kontiki", &mut script);
        answer(String::from_utf8_lossy(&script).trim_end())
    }
}
