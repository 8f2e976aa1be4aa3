//! A cluster for published operators: `kontiki dev` in a network of its own, so that each webhook can listen on port 443.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Error, Result, bail, ensure};
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;
use tests::cluster::{DevServer, cache, kontiki};
use tests::hosts::Hosts;
use tests::process::Process;
use tests::wait::Wait;

const WAIT: Wait = Wait::seconds(180);

/// Starts a program as in a pod: the files of its service account are in the usual folder.
const IN_POD: &str = r#"
mount -t tmpfs tmpfs /var/run && mkdir -p /var/run/secrets/kubernetes.io &&
cp -r "$0" /var/run/secrets/kubernetes.io/serviceaccount && exec "$@""#;

/// A running cluster and the operators in it.
pub(crate) struct OperatorCluster {
    /// The names and the processes of the running programs.
    operators: Vec<(String, Process)>,
    dev: DevServer,
    hosts: Hosts,
    pub(crate) folder: tempfile::TempDir,
    /// The folder that `PROJECTS` names.
    pub(crate) projects: PathBuf,
    /// The operators of one test need the CPUs of the machine.
    _alone: MutexGuard<'static, ()>,
}

impl OperatorCluster {
    /// Starts the cluster, unless the test must be skipped.
    pub(crate) fn start() -> Result<Option<Self>> {
        let Some((projects, alone)) = alone() else {
            return Ok(None);
        };

        let folder = tempfile::tempdir()?;
        let hosts = Hosts::make(1)?;
        let command = hosts.command(0, &kontiki()?);
        let kubeconfig = folder.path().join("kubeconfig").display().to_string();
        let log = std::fs::File::create(folder.path().join("kontiki.log"))?;
        let dev = DevServer::of(command, &["--kubeconfig", &kubeconfig], Stdio::from(log))?;

        Ok(Some(Self {
            operators: Vec::new(),
            dev,
            hosts,
            folder,
            projects,
            _alone: alone,
        }))
    }

    /// Adds the ends of all logs to an error.
    pub(crate) fn explained(&self, error: Error) -> Error {
        let logs = self
            .operators
            .iter()
            .map(|(name, process)| (name.as_str(), process.log()));

        let own = std::fs::read_to_string(self.folder.path().join("kontiki.log")).unwrap_or_default();

        let ends = logs.chain([("kontiki", own)]).map(|(name, text)| {
            let lines: Vec<&str> = text.lines().collect();

            format!(
                "--- {name}\n{}",
                lines[lines.len().saturating_sub(25)..].join("\n")
            )
        });

        let ends: Vec<String> = ends.collect();
        error.context(ends.join("\n"))
    }

    /// A command in the network of the cluster.
    pub(crate) fn command(&self, program: &Path) -> Command {
        let mut command = self.hosts.command(0, program);

        command
            .env("KUBECONFIG", &self.dev.kubeconfig)
            .env("HOME", self.folder.path());

        command
    }

    /// Moves this thread, and the processes that it starts, into the network of the cluster, which has no way out.
    pub(crate) fn enter(&self) -> Result<()> {
        Ok(nix::sched::setns(
            std::fs::File::open(self.hosts.entrance(0))?,
            nix::sched::CloneFlags::CLONE_NEWNET,
        )?)
    }

    /// Runs kubectl. An error contains its output.
    pub(crate) fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        self.client("kubectl-1.36", arguments)
    }

    /// Runs helm. An error contains its output.
    pub(crate) fn helm(&self, arguments: &[&str]) -> Result<String> {
        self.client("helm-4", arguments)
    }

    fn client(&self, name: &str, arguments: &[&str]) -> Result<String> {
        let output = self
            .command(&cache()?.join("clients").join(name))
            .args(arguments)
            .output()?;

        if !output.status.success() {
            bail!(
                "{name} {}: {}",
                arguments.join(" "),
                String::from_utf8_lossy(&output.stderr).trim()
            );
        }

        Ok(String::from_utf8(output.stdout)?)
    }

    /// Reads objects as JSON.
    pub(crate) fn get(&self, arguments: &[&str]) -> Result<Value> {
        let text = self.kubectl(&[&["get", "-o", "json"], arguments].concat())?;
        Ok(serde_json::from_str(&text)?)
    }

    /// Applies a manifest.
    pub(crate) fn apply(&self, manifest: &str) -> Result<String> {
        let file = self.folder.path().join("manifest.yaml");
        std::fs::write(&file, manifest)?;
        self.kubectl(&["apply", "-f", &file.display().to_string()])
    }

    /// Applies the manifests of a project.
    pub(crate) fn install(&self, project: &str) -> Result<String> {
        let file = self.manifest(project).display().to_string();
        self.kubectl(&["apply", "--server-side", "--force-conflicts", "-f", &file])
    }

    /// The file with the manifests of a project.
    pub(crate) fn manifest(&self, project: &str) -> PathBuf {
        self.projects.join("manifests").join(format!("{project}.yaml"))
    }

    /// Waits until kubectl reports what `arguments` describe, for example `--for=condition=Ready pod/a`.
    pub(crate) fn wait(&self, arguments: &[&str]) -> Result<String> {
        let timeout = format!("--timeout={}s", WAIT.limit.as_secs());
        self.kubectl(&[&["wait", &timeout], arguments].concat())
    }

    /// Repeats a step until it succeeds. The last error is that of the step.
    pub(crate) fn eventually<T>(&self, step: impl Fn(&Self) -> Result<T>) -> Result<T> {
        let mut result = None;

        WAIT.block_until("the step succeeds", || {
            result = Some(step(self)?);
            Ok(true)
        })?;

        result.context("waited for above")
    }

    /// Lets a Service lead to the processes of this machine.
    pub(crate) fn lead_to_process(&self, namespace: &str, service: &str) -> Result<()> {
        let patch = r#"{"spec": {"type": "ExternalName", "externalName": "localhost"}}"#;

        self.kubectl(&[
            "patch",
            "service",
            service,
            "-n",
            namespace,
            "--type=merge",
            "-p",
            patch,
        ])?;

        Ok(())
    }

    /// Starts the program of a Deployment with its arguments, its environment and its service account, as its pod would
    /// run it. Further arguments replace those of the Deployment.
    pub(crate) fn operate(&mut self, namespace: &str, name: &str, more: &[&str]) -> Result<()> {
        let deployment = self.get(&["-n", namespace, "deployment", name])?;
        let pod = &deployment["spec"]["template"]["spec"];
        let container = &pod["containers"][0];
        let environment = environment(namespace, name, container);

        let list = container["args"]
            .as_array()
            .map(Vec::as_slice)
            .unwrap_or_default();

        let arguments = list.iter().filter_map(Value::as_str).map(|argument| {
            let expand =
                |text: String, (name, value): &(String, String)| text.replace(&format!("$({name})"), value);

            environment.iter().fold(argument.to_owned(), expand)
        });

        let arguments: Vec<String> = arguments.chain(more.iter().map(ToString::to_string)).collect();
        let account = pod["serviceAccountName"].as_str().unwrap_or("default");
        self.run_as((namespace, account), name, &arguments, &environment)
    }

    /// Starts a program of the folder `bin` with a service account, as in a pod.
    pub(crate) fn run_as(
        &mut self,
        (namespace, account): (&str, &str),
        name: &str,
        arguments: &[String],
        environment: &[(String, String)],
    ) -> Result<()> {
        let program = self.projects.join("bin").join(name);

        ensure!(
            program.exists(),
            "{} does not exist: build the operator there",
            program.display()
        );

        let account = self.account(namespace, account)?;
        let server = self.kubectl(&["config", "view", "-o", "jsonpath={.clusters[0].cluster.server}"])?;
        let (_, port) = server.rsplit_once(':').context("a port")?;
        let mut command = self.command(Path::new("unshare"));

        command
            .args(["--mount", "sh", "-c", IN_POD])
            .arg(account)
            .arg(program)
            .args(arguments)
            .env_remove("KUBECONFIG")
            .env("KUBERNETES_SERVICE_HOST", "127.0.0.1")
            .env("KUBERNETES_SERVICE_PORT", port)
            .envs(environment.iter().cloned());

        self.spawn(name, command)
    }

    /// Starts a program that runs until the test ends.
    pub(crate) fn spawn(&mut self, name: &str, mut command: Command) -> Result<()> {
        let log = self.folder.path().join(format!("{name}.log"));

        self.operators
            .push((name.to_owned(), Process::spawn(&mut command, &log)?));

        Ok(())
    }

    /// A folder with the files that the pods of a service account find.
    fn account(&self, namespace: &str, account: &str) -> Result<PathBuf> {
        let folder = self.folder.path().join(format!("account-{namespace}-{account}"));
        std::fs::create_dir_all(&folder)?;
        let authority = ["-n", namespace, "configmap", "kube-root-ca.crt"];
        let authority = self.eventually(|stage| stage.get(&authority))?;
        let token = self.kubectl(&["create", "token", account, "-n", namespace])?;

        std::fs::write(
            folder.join("ca.crt"),
            authority["data"]["ca.crt"].as_str().context("a certificate")?,
        )?;

        std::fs::write(folder.join("token"), token.trim())?;
        std::fs::write(folder.join("namespace"), namespace)?;
        Ok(folder)
    }
}

/// The folder of published projects and the right to use the machine alone, unless the test must be skipped.
pub(crate) fn alone() -> Option<(PathBuf, MutexGuard<'static, ()>)> {
    static ALONE: Mutex<()> = Mutex::new(());
    let projects = projects()?;

    if let Some(why) = Hosts::unfit() {
        skipped::report!("published operators, because {why}");
        return None;
    }

    Some((projects, ALONE.lock()))
}

/// The folder of published projects, or a message that they are skipped.
pub(crate) fn projects() -> Option<PathBuf> {
    let folder = std::env::var_os("PROJECTS").map(PathBuf::from);

    if folder.is_none() {
        skipped::report!("published projects, because PROJECTS is not set");
    }

    folder
}

/// The variables of a container: values, and the namespace and the name of the pod.
fn environment(namespace: &str, name: &str, container: &Value) -> Vec<(String, String)> {
    let list = container["env"].as_array().map(Vec::as_slice).unwrap_or_default();

    let each = list.iter().filter_map(|variable| {
        let value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
            Some("metadata.namespace") => namespace,
            Some("metadata.name") => name,
            _ => variable["value"].as_str()?,
        };

        Some((variable["name"].as_str()?.to_owned(), value.to_owned()))
    });

    each.collect()
}
