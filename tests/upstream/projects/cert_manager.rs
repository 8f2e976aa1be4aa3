//! cert-manager, installed by helm, issues a certificate from a self-signed issuer. Its webhook refuses an invalid one.

use anyhow::{Result, ensure};
use base64::Engine as _;

use super::stage::OperatorCluster;

const NAMESPACE: &str = "cert-manager";

const ISSUER: &str = "
apiVersion: cert-manager.io/v1
kind: Issuer
metadata: {name: own, namespace: default}
spec: {selfSigned: {}}
";

const CERTIFICATE: &str = "
apiVersion: cert-manager.io/v1
kind: Certificate
metadata: {name: shop, namespace: default}
spec:
  secretName: shop-tls
  duration: 24h
  dnsNames: [shop.example.org]
  issuerRef: {name: own}
";

pub(crate) fn issues_a_certificate(stage: &mut OperatorCluster) -> Result<()> {
    let chart = stage.projects.join("charts/cert-manager").display().to_string();
    let values = "crds.enabled=true,startupapicheck.enabled=false";

    stage.helm(&[
        "install",
        NAMESPACE,
        &chart,
        "-n",
        NAMESPACE,
        "--create-namespace",
        "--set",
        values,
    ])?;

    stage.lead_to_process(NAMESPACE, "cert-manager-webhook")?;

    // Pods have networks of their own; these processes share one.
    let metrics = |port: u16| format!("--metrics-listen-address=127.0.0.1:{port}");

    stage.operate(
        NAMESPACE,
        "cert-manager-webhook",
        &["--secure-port=443", &metrics(9001)],
    )?;

    stage.operate(NAMESPACE, "cert-manager-cainjector", &[&metrics(9002)])?;
    stage.operate(NAMESPACE, "cert-manager", &[&metrics(9003)])?;

    // The webhook answers when it has its certificate, and the API server trusts it when cainjector has written the
    // authority into its configuration.
    stage.eventually(|stage| stage.apply(ISSUER))?;
    let refused = stage.apply(&CERTIFICATE.replace("24h", "1m"));

    let words = refused
        .expect_err("a duration of one minute is refused")
        .to_string();

    let expected =
        "admission webhook \"webhook.cert-manager.io\" denied the request: spec.duration: Invalid value";

    ensure!(words.contains(expected), "the answer of the webhook: {words}");

    stage.apply(CERTIFICATE)?;
    stage.wait(&["--for=condition=Ready", "certificate/shop"])?;
    let secret = stage.get(&["secret", "shop-tls"])?;

    ensure!(
        secret["type"] == "kubernetes.io/tls",
        "the type of the Secret: {}",
        secret["type"]
    );

    let pem = base64::engine::general_purpose::STANDARD
        .decode(secret["data"]["tls.crt"].as_str().unwrap_or_default())?;

    let file = stage.folder.path().join("shop.crt");
    std::fs::write(&file, pem)?;

    let shown = std::process::Command::new("openssl")
        .args(["x509", "-noout", "-checkhost", "shop.example.org", "-in"])
        .arg(&file)
        .output()?;

    let shown = String::from_utf8_lossy(&shown.stdout).into_owned();

    ensure!(
        shown.contains("does match certificate"),
        "the certificate: {shown}"
    );

    let columns = stage.kubectl(&["get", "certificates"])?;

    ensure!(
        columns.contains("shop   True    shop-tls"),
        "the columns of the definition: {columns}"
    );

    Ok(())
}
