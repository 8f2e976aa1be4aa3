//! metrics-server answers for metrics.k8s.io through aggregation, and `kubectl top` shows what it has read from a node.

use anyhow::{Result, ensure};

use super::kubelet::{self, PORT};
use super::stage::OperatorCluster;

pub(crate) fn answers(stage: &mut OperatorCluster) -> Result<()> {
    let _kubelet = kubelet::serve(stage)?;

    stage.apply(&format!(
        "
apiVersion: v1
kind: Node
metadata: {{name: worker}}
status:
  addresses: [{{type: InternalIP, address: 127.0.0.1}}]
  allocatable: {{cpu: '2', memory: 4Gi}}
  daemonEndpoints: {{kubeletEndpoint: {{Port: {PORT}}}}}
"
    ))?;

    stage.install("metrics-server")?;
    stage.lead_to_process("kube-system", "metrics-server")?;
    let certificates = format!("--cert-dir={}", stage.folder.path().display());

    // The shortest possible interval, which must be longer than a request.
    let often = ["--metric-resolution=10s", "--kubelet-request-timeout=5s"];

    let more = [
        &often[..],
        &["--secure-port=443", "--kubelet-insecure-tls", &certificates],
    ]
    .concat();

    stage.operate("kube-system", "metrics-server", &more)?;

    stage.wait(&["--for=condition=Available", "apiservice/v1beta1.metrics.k8s.io"])?;

    stage.eventually(|stage| {
        let resources = stage.kubectl(&["api-resources", "--api-group=metrics.k8s.io", "--no-headers"])?;
        ensure!(resources.lines().count() == 2, "its resources: {resources}");
        Ok(())
    })?;

    // The use of CPU is known after two readings.
    let top = stage.eventually(|stage| stage.kubectl(&["top", "node", "worker", "--no-headers"]))?;
    let words: Vec<&str> = top.split_whitespace().collect();

    ensure!(
        words == ["worker", "500m", "25%", "1024Mi", "25%"],
        "kubectl top: {top}"
    );

    Ok(())
}
