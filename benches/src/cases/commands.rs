//! Measures commands on a server with 100 and with 1,000 of each: namespaces with objects, users, and failed pods in one namespace.
//!
//! A result is the CPU time of the command and of the server together.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use http::Method;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike as _;
use serde_json::{Value, json};
use tests::meter::CpuMeter;

use super::ServerUnderTest;
use super::writes::JSON;
use crate::client::{EncodedRequest, LoadConnection, LoadTarget};
use crate::objects::{self, collection};
use crate::process::KontikiProcess;
use crate::table::ResultTable;
use crate::{BenchArgs, kubeconfig};

pub(super) const CASE: &str = "command";
const SIZES: [usize; 2] = [100, 1000];
const CONFIG_MAPS_IN_A_NAMESPACE: usize = 20;
const NODE_TOKEN: &str = "token-of-the-node";
const LOG_BYTES: usize = 4000;

/// The name of each row, and its arguments. They run in the folder of the server.
const COMMANDS: [(&str, &str); 9] = [
    ("status", "status"),
    ("status_small", "status -n team-1"),
    ("status_failing", "status -n default"),
    ("kept_log", "history pod/failed-1"),
    ("user_create", "kubeconfig create late --role view -n default"),
    ("user_list", "kubeconfig list"),
    ("user_revoke", "kubeconfig revoke user-1"),
    ("backup", "backup create FOLDER/backups"),
    ("backup_verify", "backup verify FOLDER/backups --data-dir data"),
];

pub(super) async fn run(options: &BenchArgs, table: &mut ResultTable) -> Result<()> {
    let program = std::path::absolute(&options.kontiki)?;
    let tokens = tempfile::NamedTempFile::new()?;
    std::fs::write(&tokens, format!("{NODE_TOKEN},system:node:one,,system:nodes\n"))?;

    for size in SIZES {
        let server =
            KontikiProcess::server(&program, &["--token-auth-file", &tokens.path().to_string_lossy()])?;
        let kubeconfig = server.kubeconfig.clone();
        let subject = ServerUnderTest::of(server, options)?;
        let size = subject.scaled(size);
        fill(&subject, &kubeconfig, size).await?;

        for user in 0..size {
            execute(
                &program,
                &kubeconfig,
                &format!("kubeconfig create user-{user} --role view -n team-{user}"),
            )?;
        }

        for (name, arguments) in COMMANDS {
            subject.settle().await?;
            let meter = CpuMeter::start(&subject.pids)?;
            let of_command = execute(&program, &kubeconfig, arguments)?;
            let reading = meter.read()?;

            table.value(
                &format!("{CASE}_{name}_{size}"),
                reading.cpu_ms + of_command.as_secs_f64() * 1e3,
                "ms",
            );
            table.note(&format!(
                "{:.0} ms of that in the server; it took {:.0?}",
                reading.cpu_ms, reading.wall
            ));
        }
    }

    Ok(())
}

async fn fill(subject: &ServerUnderTest, kubeconfig: &Path, size: usize) -> Result<()> {
    let mut admin = subject.target.connect().await?;
    let node = LoadTarget::anonymous(kubeconfig::read(kubeconfig)?)?.with_token(NODE_TOKEN)?;
    let mut node = node.connect().await?;
    super::account(&mut admin, "default").await?;
    post(&mut node, "/api/v1/nodes", &json!({"metadata": {"name": "one"}})).await?;

    for number in 0..size {
        let team = format!("team-{number}");
        post(
            &mut admin,
            "/api/v1/namespaces",
            &json!({"metadata": {"name": team}}),
        )
        .await?;

        for index in 0..CONFIG_MAPS_IN_A_NAMESPACE {
            let body = objects::config_map(&format!("cm-{index}"), number);
            admin
                .send(&EncodedRequest::with_body(
                    Method::POST,
                    collection(&team, "configmaps"),
                    JSON,
                    body,
                ))
                .await?;
        }

        fail_pod(&mut admin, &mut node, &format!("failed-{number}")).await?;
    }

    Ok(())
}

/// Creates a pod, and reports its failure and the end of its log as its node would.
async fn fail_pod(admin: &mut LoadConnection, node: &mut LoadConnection, name: &str) -> Result<()> {
    let pods = collection("default", "pods");
    let spec = json!({"nodeName": "one", "restartPolicy": "Never", "containers": [{"name": "main", "image": "job:1"}]});
    let mut pod = post(admin, &pods, &json!({"metadata": {"name": name}, "spec": spec})).await?;

    let now = jiff::Timestamp::now();
    let ended = json!({"terminated": {"exitCode": 1, "reason": "Error", "finishedAt": now}});
    pod["status"] = json!({"phase": "Failed", "containerStatuses": [{"name": "main", "containerID": name, "state": ended}]});
    let path = format!("{pods}/{name}/status");
    node.send(&EncodedRequest::with_body(
        Method::PUT,
        path,
        JSON,
        pod.to_string(),
    ))
    .await?;

    let log = json!({
        "container": "main", "id": name, "exitCode": 1, "reason": "Error", "finishedAt": now, "isDeleting": false,
        "text": objects::varied_text(LOG_BYTES),
    });

    let report =
        json!({"namespace": "default", "pod": name, "uid": pod["metadata"]["uid"], "content": {"log": log}});
    post(node, "/kontiki/v1/evidence", &report).await.map(drop)
}

async fn post(connection: &mut LoadConnection, path: &str, body: &Value) -> Result<Value> {
    let call = EncodedRequest::with_body(Method::POST, path, JSON, body.to_string());
    let (status, answer) = connection.fetch(&call).await?;
    ensure!(status < 300, "{path}: {}", String::from_utf8_lossy(&answer));
    Ok(serde_json::from_slice(&answer)?)
}

/// Runs a command, and returns its CPU time.
fn execute(program: &Path, kubeconfig: &Path, arguments: &str) -> Result<Duration> {
    /// The exit code of `status` for a cluster with a fault.
    const DEGRADED: i32 = 3;
    let folder = kubeconfig.parent().context("the folder of the server")?;
    let before = cpu_of_children()?;

    let output = Command::new(program)
        .args(
            arguments
                .split(' ')
                .map(|word| word.replace("FOLDER", &folder.to_string_lossy())),
        )
        .env("KUBECONFIG", kubeconfig)
        .current_dir(folder)
        .output()?;

    ensure!(
        matches!(output.status.code(), Some(0 | DEGRADED)),
        "{arguments}: {}",
        String::from_utf8_lossy(&output.stderr)
    );

    Ok(cpu_of_children()? - before)
}

fn cpu_of_children() -> Result<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    Ok(Duration::from_micros(
        (usage.user_time() + usage.system_time())
            .num_microseconds()
            .try_into()?,
    ))
}
