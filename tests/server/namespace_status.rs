//! A user with the role `view` gets the status of a namespace, with an exit code that depends on that namespace alone.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use http::Method;
use serde_json::{Value, json};
use tests::api::{ApiAccess, ApiConnection};
use tests::cluster::{DevServer, kontiki};
use tests::server::succeed;
use tests::wait::Wait;

const WAIT: Wait = Wait::seconds(120).every_ms(200);
const SHOP: &str = "/api/v1/namespaces/shop";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/shop/deployments";
const INGRESSES: &str = "/apis/networking.k8s.io/v1/namespaces/shop/ingresses";

#[tokio::test]
async fn a_viewer_gets_the_status_of_one_namespace() -> Result<()> {
    let dev = DevServer::start(&[])?;
    let mut api = ApiAccess::read(&dev.kubeconfig)?.connect().await?;
    let folder = tempfile::tempdir()?;
    let jane = folder.path().join("jane");

    for namespace in ["shop", "secretive"] {
        create(
            &mut api,
            "/api/v1/namespaces",
            &json!({"metadata": {"name": namespace}}),
        )
        .await?;
    }

    succeed(
        Command::new(kontiki()?)
            .args("kubeconfig create jane --role view -n shop --file".split(' '))
            .arg(&jane)
            .arg("--kubeconfig")
            .arg(&dev.kubeconfig),
    )?;

    crash(&mut api, "/api/v1/namespaces/secretive").await?;
    expect(&jane, "-n shop", 0, "Namespace     shop: healthy")?;
    expect(&jane, "-n secretive", 8, "cannot list resource \"pods\"")?;
    expect(&dev.kubeconfig, "-n shpo", 6, "not found")?;

    // Neither has a finding yet, because of its grace period.
    let labels = json!({"app": "web"});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "web"}], "schedulingGates": [{"name": "later"}]}});
    let deployment = json!({"selector": {"matchLabels": labels}, "template": template});
    let ingress = json!({"defaultBackend": {"service": {"name": "web", "port": {"number": 80}}}});

    for (path, spec, subject) in [
        (INGRESSES, ingress, "ingress shop/web"),
        (DEPLOYMENTS, deployment, "deployment shop/web"),
    ] {
        create(
            &mut api,
            path,
            &json!({"metadata": {"name": "web"}, "spec": spec}),
        )
        .await?;
        let (code, said) = status(&jane, "-n shop")?;
        ensure!(matches!(code, 3 | 12) && said.contains(subject), "{code} {said}");
        api.send(Method::DELETE, &format!("{path}/web"), None).await?;
    }

    crash(&mut api, SHOP).await?;
    let said = expect(&jane, "", 3, "PodCrashLooping: pod shop/crashing")?;
    ensure!(!said.contains("secretive"), "{said}");
    expect(&jane, "-n shop --wait 1s", 3, "the namespace shop is degraded")?;
    recover(&mut api, &jane).await
}

/// The crashing pod works again, and the status remembers its failure.
async fn recover(api: &mut ApiConnection, jane: &Path) -> Result<()> {
    let path = format!("{SHOP}/pods/crashing/status");
    let (_, mut pod) = api.send(Method::GET, &path, None).await?;

    let container = json!({
        "name": "c", "ready": true, "restartCount": 1, "state": {"running": {}},
        "lastState": {"terminated": {"exitCode": 7}},
    });

    pod["status"]["containerStatuses"] = json!([container]);
    pod["status"]["conditions"] = json!([{"type": "Ready", "status": "True"}]);
    let (code, written) = api.send(Method::PUT, &path, Some(&pod)).await?;
    ensure!(code.is_success(), "{code} {written}");

    let line = "pods/crashing -n shop: container c failed with exit code 7, and restarted";

    WAIT.until("the status lists the failure", async || {
        let (code, said) = status(jane, "-n shop")?;
        Ok(code == 0 && said.contains(line))
    })
    .await
}

/// Gives a namespace a pod that keeps crashing.
async fn crash(api: &mut ApiConnection, namespace: &str) -> Result<()> {
    let account = format!("{namespace}/serviceaccounts/default");
    WAIT.until("the account exists", async || {
        Ok(api.send(Method::GET, &account, None).await?.0 == 200)
    })
    .await?;

    let spec = json!({"containers": [{"name": "c", "image": "web"}], "schedulerName": "none"});
    let mut pod = json!({"metadata": {"name": "crashing"}, "spec": spec});
    create(api, &format!("{namespace}/pods"), &pod).await?;

    let container = json!({"name": "c", "state": {"waiting": {"reason": "CrashLoopBackOff"}}});
    pod["status"] = json!({"phase": "Running", "containerStatuses": [container]});
    let (code, written) = api
        .send(
            Method::PUT,
            &format!("{namespace}/pods/crashing/status"),
            Some(&pod),
        )
        .await?;
    ensure!(code.is_success(), "{code} {written}");
    Ok(())
}

async fn create(api: &mut ApiConnection, path: &str, object: &Value) -> Result<()> {
    let (code, written) = api.send(Method::POST, path, Some(object)).await?;
    ensure!(code.is_success(), "{code} {written}");
    Ok(())
}

fn expect(kubeconfig: &Path, flags: &str, code: i32, part: &str) -> Result<String> {
    let (ended, said) = status(kubeconfig, flags)?;
    ensure!(
        ended == code && said.contains(part),
        "status {flags}: {ended} {said}"
    );
    Ok(said)
}

/// The exit code and the output of `kontiki status`.
fn status(kubeconfig: &Path, flags: &str) -> Result<(i32, String)> {
    let output = Command::new(kontiki()?)
        .args(["status", "--kubeconfig"])
        .arg(kubeconfig)
        .args(flags.split_whitespace())
        .output()?;

    let said = String::from_utf8([output.stdout, output.stderr].concat())?;
    Ok((output.status.code().unwrap_or(-1), said))
}
