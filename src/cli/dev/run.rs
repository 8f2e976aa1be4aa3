//! `kontiki dev run`: a command with a cluster of its own.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use ::access::text_file;
use clap::Args;
use command::failure::{Failure, FailureCode, FailureContext};
use command::process::run as run_server;
use http::Request;
use json_tree::Value;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

use super::{DevArgs, NODES, TemporaryFolder, assets, node_count};
use crate::compose::{DevOptions, ServerHandle};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
/// How long the definitions may take until their resources are served.
const ESTABLISHED_MAX: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(5);

/// Flags of `kontiki dev run`.
#[derive(Debug, Args)]
pub(super) struct DevRunArgs {
    /// Directory or file with CustomResourceDefinitions that exist before the command starts; can be repeated.
    #[arg(long, value_name = "DIR")]
    crds: Vec<PathBuf>,
    /// Number of simulated nodes, up to 5000, also for the clusters that the command starts with envtest.
    #[arg(long, value_name = "N", value_parser = node_count)]
    nodes: Option<u32>,
    /// The command. It gets the variables KUBECONFIG and KUBEBUILDER_ASSETS.
    #[arg(last = true, required = true, value_name = "CMD")]
    command: Vec<OsString>,
}

impl DevRunArgs {
    /// Runs the command. This process then ends with its exit code.
    pub(super) fn run(self) -> Result<(), Failure> {
        let began = Instant::now();
        let assets = assets::folder()?;
        let definitions = self.definitions()?;
        let folder = TemporaryFolder::new()?;
        let kubeconfig = folder.0.join("kubeconfig");
        let mut config = DevArgs::config(([127, 0, 0, 1], 0).into(), &kubeconfig)?;
        config.extras.dev = Some(DevOptions { nodes: self.nodes });

        let status = run_server(async {
            let server = ServerHandle::start(config).await?;
            define(&server.admin(), &definitions).await?;
            let ms = began.elapsed().as_millis();
            let count = definitions.len();
            tracing::info!("ready in {ms} ms, {count} CustomResourceDefinitions established");
            let mut command = Command::new(&self.command[0]);

            command
                .args(&self.command[1..])
                .env("KUBECONFIG", &kubeconfig)
                .env("KUBEBUILDER_ASSETS", assets);

            command.envs(self.nodes.map(|count| (NODES, count.to_string())));
            server.until(ended(command, &self.command[0])).await
        })?;

        drop(folder);

        match status.code() {
            Some(0) => Ok(()),
            Some(code) => std::process::exit(code),
            None => Err(Failure::new(FailureCode::Other, "the command was killed").why(status)),
        }
    }

    /// The definitions in all files.
    fn definitions(&self) -> Result<Vec<String>, Failure> {
        let mut found = Vec::new();

        for path in &self.crds {
            let mut files = vec![path.clone()];

            if path.is_dir() {
                files = text_file::in_folder(path, text_file::YAML_OR_JSON)
                    .step(&format!("cannot read {}", path.display()))?;
            }

            for file in files {
                let text =
                    text_file::read_to_string(&file).step(&format!("cannot read {}", file.display()))?;
                found.extend(definitions_in(&text));
            }
        }

        if found.is_empty() && !self.crds.is_empty() {
            return Err(
                Failure::new(FailureCode::Usage, "found no CustomResourceDefinition")
                    .why("--crds names no YAML or JSON file with one"),
            );
        }

        Ok(found)
    }
}

/// The documents of a file that are CustomResourceDefinitions.
fn definitions_in(text: &str) -> Vec<String> {
    let mut documents = vec![String::new()];

    for line in text.lines() {
        if line == "---" || line.starts_with("--- ") {
            documents.push(String::new());
        } else if let Some(document) = documents.last_mut() {
            document.push_str(line);
            document.push('\n');
        }
    }

    let is_definition = |document: &String| {
        let names_kind = |line: &str| line.trim().trim_start_matches('"').starts_with("kind");
        let mut lines = document.lines().filter(|line| names_kind(line));
        lines.any(|line| line.contains("CustomResourceDefinition"))
    };

    documents.retain(is_definition);
    documents
}

/// Creates the definitions, and waits until their resources are served.
async fn define(client: &kube::Client, definitions: &[String]) -> Result<(), Failure> {
    let mut names = Vec::new();

    for definition in definitions {
        let request = Request::post(DEFINITIONS).header("content-type", "application/yaml");

        let request = request
            .body(definition.clone().into_bytes())
            .expect("a constant path and header");

        let created: Value = client
            .request(request)
            .await
            .step("cannot create a CustomResourceDefinition of --crds")?;

        names.push(
            created["metadata"]["name"]
                .as_str()
                .unwrap_or_default()
                .to_owned(),
        );
    }

    for name in names {
        let established = async {
            loop {
                let request = Request::get(format!("{DEFINITIONS}/{name}")).body(Vec::new());
                let request = request.expect("names of objects are valid in paths");
                let definition: Value = client.request(request).await.step("cannot read a definition")?;
                let conditions = definition["status"]["conditions"].as_array();

                let is_established =
                    |condition: &Value| condition["type"] == "Established" && condition["status"] == "True";

                if conditions.is_some_and(|conditions| conditions.iter().any(is_established)) {
                    return Ok::<_, Failure>(());
                }

                tokio::time::sleep(LOOK).await;
            }
        };

        tokio::time::timeout(ESTABLISHED_MAX, established)
            .await
            .map_err(|_| {
                Failure::new(
                    FailureCode::TimedOut,
                    format!("the resource of {name} is not served"),
                )
                .why("another definition may have the same names")
            })??;
    }

    Ok(())
}

/// Waits for the end of the command. A terminal sends Ctrl-C to the command, too, which decides when it ends.
async fn ended(mut command: Command, name: &OsString) -> Result<ExitStatus, Failure> {
    let mut terminate = signal(SignalKind::terminate()).step("cannot wait for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).step("cannot wait for SIGINT")?;
    let mut child = command.spawn().step(&format!("cannot run {}", name.display()))?;

    loop {
        tokio::select! {
            status = child.wait() => return status.step("cannot wait for the command"),
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {
                let pid = child.id().and_then(|pid| i32::try_from(pid).ok());

                if let Some(pid) = pid {
                    // If it has just ended, there is nothing to do.
                    let _ = kill(Pid::from_raw(pid), Signal::SIGTERM);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_definitions_are_taken_from_a_file() {
        let text = "---\napiVersion: v1\nkind: ConfigMap\n---\napiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\nspec: {}\n";
        let expect = "apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\nspec: {}\n";
        assert_eq!(definitions_in(text), [expect]);
        let json = "{\"apiVersion\": \"apiextensions.k8s.io/v1\",\n \"kind\": \"CustomResourceDefinition\"}";
        assert_eq!(definitions_in(json).len(), 1);
        assert!(definitions_in("resources:\n- bases/a.yaml\n").is_empty());
    }
}
