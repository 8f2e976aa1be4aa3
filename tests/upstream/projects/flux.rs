//! Flux's source-controller and kustomize-controller apply a Git repository, undo a change, follow a commit and prune.

use std::path::Path;

use anyhow::{Result, ensure};

use super::stage::OperatorCluster;

const NAMESPACE: &str = "flux-system";
const URL: &str = "http://127.0.0.1:8000/cgi-bin/git/shop";

/// busybox serves the repository with Git's own CGI program.
const REPOSITORY: &str = r#"
git init -q -b main shop; mkdir -p www/cgi-bin data
printf '#!/bin/sh\nGIT_HTTP_EXPORT_ALL=1 GIT_PROJECT_ROOT=%s exec git http-backend\n' "$PWD" >www/cgi-bin/git
chmod +x www/cgi-bin/git"#;

const SOURCE: &str = "
apiVersion: source.toolkit.fluxcd.io/v1
kind: GitRepository
metadata: {name: shop}
spec: {interval: 2s, url: 'URL', ref: {branch: main}}
---
apiVersion: kustomize.toolkit.fluxcd.io/v1
kind: Kustomization
metadata: {name: shop}
spec: {interval: 3s, timeout: 2m, prune: true, wait: true, sourceRef: {kind: GitRepository, name: shop}}
";

const SHOP: &str = "
apiVersion: v1
kind: Namespace
metadata: {name: shop}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web, namespace: shop}
spec:
  replicas: 0
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec: {containers: [{name: web, image: 'web:1', resources: {requests: {cpu: 0.5}}}]}
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec: {type: NodePort, selector: {app: web}, ports: [{port: 80}]}
";

const SECRET: &str = "---
apiVersion: v1
kind: Secret
metadata: {name: login, namespace: shop}
stringData: {user: jane}
";

pub(crate) fn follows_a_repository(stage: &mut OperatorCluster) -> Result<()> {
    start(stage)?;
    let first = commit(stage, &[SHOP, SECRET].concat())?;
    stage.eventually(|stage| stage.apply(&SOURCE.replace("URL", URL)))?;

    let applies = |commit: &str| {
        stage.wait(&[
            &format!("--for=jsonpath={{.status.lastAppliedRevision}}=main@sha1:{commit}"),
            "kustomization/shop",
        ])
    };

    let has_image = |image: &str| {
        stage.wait(&[
            "-n",
            "shop",
            &format!("--for=jsonpath={{..image}}={image}"),
            "deployment/web",
        ])
    };

    applies(&first)?;

    ensure!(
        stage.get(&["-n", "shop", "secret", "login"])?["data"]["user"] == "amFuZQ==",
        "the Secret differs"
    );

    stage.kubectl(&["-n", "shop", "set", "image", "deployment/web", "web=other"])?;
    has_image("web:1")?;

    applies(&commit(stage, &SHOP.replace("web:1", "web:2"))?)?;
    has_image("web:2")?;
    stage.wait(&["-n", "shop", "--for=delete", "secret/login"])?;

    // Flux finds drift with dry runs. One that differs from the stored object would make it write in every round.
    let log = shell(stage, "cat kustomize-controller.log")?;

    for object in ["Service/shop/web", "Secret/shop/login", "Namespace/shop"] {
        let was = |result: &str| log.contains(&format!(r#""{object}":"{result}""#));

        ensure!(
            was("unchanged") && !was("configured"),
            "Flux sees drift in {object}"
        );
    }

    commit(stage, &SHOP.replace("replicas: 0", "replicas: -1"))?;

    stage.eventually(|stage| {
        let status = stage.get(&["kustomization", "shop"])?["status"].to_string();
        ensure!(status.contains("spec.replicas: Invalid value: -1"), "{status}");
        Ok(())
    })?;

    stage.kubectl(&["delete", "--timeout=180s", "kustomization/shop"])?;
    stage.wait(&["--for=delete", "namespace/shop"]).map(drop)
}

fn start(stage: &mut OperatorCluster) -> Result<()> {
    stage.install("flux")?;
    shell(stage, REPOSITORY)?;
    let mut server = stage.command(Path::new("busybox"));

    server
        .args(["httpd", "-f", "-p", "127.0.0.1:8000", "-h"])
        .arg(stage.folder.path().join("www"));

    stage.spawn("git", server)?;
    stage.eventually(|stage| shell(stage, &format!("git -c http.proxy= ls-remote {URL}")))?;

    // Pods have networks of their own; these processes share one. The notification-controller does not run.
    let storage = format!("--storage-path={}", stage.folder.path().join("data").display());

    stage.operate(
        NAMESPACE,
        "source-controller",
        &[&storage, "--storage-adv-addr=127.0.0.1:9090", "--events-addr="],
    )?;

    stage.operate(
        NAMESPACE,
        "kustomize-controller",
        &["--metrics-addr=:8081", "--health-addr=:9441", "--events-addr="],
    )
}

/// Returns the id of the commit.
fn commit(stage: &OperatorCluster, manifests: &str) -> Result<String> {
    std::fs::write(stage.folder.path().join("shop/all.yaml"), manifests)?;

    shell(
        stage,
        "cd shop; git add .; git -c user.name=a -c user.email=a@example.com commit -qm change; git rev-parse HEAD",
    )
}

fn shell(stage: &OperatorCluster, script: &str) -> Result<String> {
    let output = stage
        .command(Path::new("sh"))
        .args(["-ec", script])
        .current_dir(&stage.folder)
        .output()?;

    ensure!(
        output.status.success(),
        "{script}: {}",
        String::from_utf8_lossy(&output.stderr)
    );

    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}
