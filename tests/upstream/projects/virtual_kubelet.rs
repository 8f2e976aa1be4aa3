//! Virtual Kubelet with its mock provider registers a node, reports the pods of a Deployment as running, and ends them.

use anyhow::{Result, ensure};

use super::stage::OperatorCluster;

const NAME: &str = "virtual-kubelet";

const DEPLOYMENT: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  replicas: 3
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec:
      tolerations: [{key: virtual-kubelet.io/provider, operator: Exists}]
      containers: [{name: shop, image: shop}]
";

pub(crate) fn runs_pods(stage: &mut OperatorCluster) -> Result<()> {
    stage.install(NAME)?;
    let settings = stage.folder.path().join("provider.json");

    std::fs::write(
        &settings,
        r#"{"virtual": {"cpu": "2", "memory": "4Gi", "pods": "10"}}"#,
    )?;

    let flags = [
        "--nodename=virtual",
        "--provider=mock",
        &format!("--provider-config={}", settings.display()),
    ];

    let mut openssl = std::process::Command::new("openssl");

    openssl.args([
        "req",
        "-x509",
        "-newkey",
        "rsa:2048",
        "-nodes",
        "-subj",
        "/CN=virtual",
    ]);

    openssl
        .args(["-keyout", "KEY", "-out", "CERT"])
        .current_dir(stage.folder.path());

    ensure!(
        openssl.output()?.status.success(),
        "openssl cannot create a certificate"
    );

    let environment = ["CERT", "KEY"].map(|part| {
        (
            format!("APISERVER_{part}_LOCATION"),
            stage.folder.path().join(part).display().to_string(),
        )
    });

    stage.run_as(("default", NAME), NAME, &flags.map(str::to_owned), &environment)?;
    stage.eventually(|stage| stage.wait(&["--for=condition=Ready", "node/virtual"]))?;

    stage.apply(DEPLOYMENT)?;
    stage.wait(&["--for=jsonpath={.status.availableReplicas}=3", "deployment/shop"])?;
    stage.kubectl(&["scale", "deployment/shop", "--replicas=1"])?;

    stage.eventually(|stage| {
        let nodes = stage.kubectl(&["get", "pods", "-o", "jsonpath={..nodeName}"])?;
        ensure!(nodes == "virtual", "the nodes of the pods: {nodes}");
        Ok(())
    })
}
