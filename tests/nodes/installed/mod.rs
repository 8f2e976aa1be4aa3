//! Differences between an installed server and a temporary cluster: the administrator gets the permissions from a role,
//! which can be deleted, and `kube-public/cluster-info` is signed with bootstrap tokens, with which new nodes
//! authenticate. The modules play what administrators do with a server.

mod addresses;
mod late;
mod machine;
mod network;
mod proxy;

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde_json::{Value, json};
use tests::cluster::{DevServer, kubectl};
use tests::server::{LOOPBACK, ServerProcess};
use tests::wait::Wait;

const WAIT: Wait = Wait::seconds(30).strict();

struct Installed {
    server: ServerProcess,
    folder: tempfile::TempDir,
}

impl Installed {
    fn start() -> Result<Self> {
        let folder = tempfile::tempdir()?;

        let mut installed = Self {
            server: ServerProcess::new(folder.path(), "data"),
            folder,
        };

        installed.server.wait = WAIT;
        installed.run()?;
        Ok(installed)
    }

    fn run(&mut self) -> Result<()> {
        self.server.serve(self.server.with_flags(&LOOPBACK)?)
    }

    /// Runs kubectl as the administrator.
    fn admin(&self, arguments: &[&str]) -> Result<String> {
        run(&self.folder, &self.server.endpoint.kubeconfig, arguments)
    }
}

fn run(scratch: &tempfile::TempDir, kubeconfig: &Path, arguments: &[&str]) -> Result<String> {
    let program = kubectl("1.36", scratch.path())?.join("kubectl");

    let output = Command::new(program)
        .arg("--kubeconfig")
        .arg(kubeconfig)
        .args(arguments)
        .output()?;

    if !output.status.success() {
        bail!(
            "kubectl {}: {}",
            arguments.join(" "),
            String::from_utf8_lossy(&output.stderr)
        );
    }

    Ok(String::from_utf8(output.stdout)?)
}

fn who(json: &str) -> Result<Value> {
    Ok(serde_json::from_str::<Value>(json)?["status"]["userInfo"].take())
}

const WHOAMI: [&str; 4] = ["auth", "whoami", "-o", "json"];

#[test]
fn the_administrator_gets_permissions_from_a_role() -> Result<()> {
    let dev = DevServer::start(&[])?;
    let scratch = tempfile::tempdir()?;
    let privileged = who(&run(&scratch, &dev.kubeconfig, &WHOAMI)?)?;

    assert_eq!(
        privileged["groups"],
        json!(["system:masters", "system:authenticated"]),
        "the administrator of a temporary cluster"
    );

    let mut installed = Installed::start()?;
    let admin = who(&installed.admin(&WHOAMI)?)?;
    assert_eq!(admin["username"], "kubernetes-admin");

    assert_eq!(
        admin["groups"],
        json!(["kontiki:cluster-admins", "system:authenticated"])
    );

    installed.admin(&["get", "nodes,secrets", "-A"])?;

    installed.admin(&["delete", "clusterrolebinding", "kontiki:cluster-admins"])?;

    let refused = installed
        .admin(&["get", "nodes"])
        .expect_err("the binding is deleted")
        .to_string();

    assert!(
        refused.contains("(Forbidden): nodes is forbidden: User \"kubernetes-admin\""),
        "{refused}"
    );

    installed.server.stop()?;
    installed.run()?;

    installed
        .admin(&["get", "nodes"])
        .context("a restart restores the binding")
        .map(drop)
}

#[test]
fn a_bootstrap_token_authenticates_a_new_node() -> Result<()> {
    let installed = Installed::start()?;

    let token = |name: &str, more: &[&str]| {
        let mut arguments: Vec<String> = [
            "create",
            "secret",
            "generic",
            "-n",
            "kube-system",
            "--type=bootstrap.kubernetes.io/token",
        ]
        .map(str::to_owned)
        .into();

        arguments.push(format!("bootstrap-token-{name}"));
        arguments.push(format!("--from-literal=token-id={name}"));
        let fields = ["token-secret=0123456789abcdef", "usage-bootstrap-signing=true"];

        arguments.extend(
            fields
                .iter()
                .chain(more)
                .map(|field| format!("--from-literal={field}")),
        );

        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        installed.admin(&arguments)
    };

    token(
        "abcdef",
        &[
            "usage-bootstrap-authentication=true",
            "auth-extra-groups=system:bootstrappers:team",
        ],
    )?;

    let info = || -> Result<Value> {
        let text = installed.admin(&[
            "get",
            "configmap",
            "cluster-info",
            "-n",
            "kube-public",
            "-o",
            "json",
        ])?;

        Ok(serde_json::from_str::<Value>(&text)?["data"].take())
    };

    WAIT.block_until("cluster-info is signed", || {
        Ok(info()?["jws-kubeconfig-abcdef"].is_string())
    })?;

    let kubeconfig = info()?["kubeconfig"].as_str().context("a kubeconfig")?.to_owned();
    let trusted = installed.folder.path().join("trusted");

    let named = kubeconfig
        .replace("name: \"\"", "name: k")
        .replace("contexts: null", "contexts: [{name: c, context: {cluster: k}}]")
        .replace("current-context: \"\"", "current-context: c");

    std::fs::write(&trusted, named)?;
    let raw = "/api/v1/namespaces/kube-public/configmaps/cluster-info";
    let read = installed.admin(&["get", "--raw", raw, "--as", "system:anonymous"])?;

    assert!(
        read.contains("jws-kubeconfig-abcdef"),
        "anonymous users can read it: {read}"
    );

    let shown = [&WHOAMI[..], &["--token", "abcdef.0123456789abcdef"]].concat();
    let user = who(&run(&installed.folder, &trusted, &shown)?)?;
    assert_eq!(user["username"], "system:bootstrap:abcdef");

    let groups = json!([
        "system:bootstrappers",
        "system:bootstrappers:team",
        "system:authenticated"
    ]);

    assert_eq!(user["groups"], groups);

    token("fedcba", &["expiration=2020-01-01T00:00:00Z"])?;

    WAIT.block_until("the expired token is deleted", || {
        let names = installed.admin(&["get", "secrets", "-n", "kube-system", "-o", "name"])?;
        Ok(!names.contains("bootstrap-token-fedcba"))
    })?;

    installed.admin(&["delete", "secret", "bootstrap-token-abcdef", "-n", "kube-system"])?;

    WAIT.block_until("the signature of the deleted token is removed", || {
        Ok(info()?["jws-kubeconfig-abcdef"].is_null())
    })?;

    let refused = run(&installed.folder, &trusted, &shown)
        .expect_err("the token is deleted")
        .to_string();

    assert!(refused.contains("Unauthorized"), "{refused}");
    Ok(())
}
