//! prometheus-operator turns a Prometheus into a StatefulSet, follows its changes, and its objects are deleted with it.

use anyhow::{Result, ensure};

use super::stage::OperatorCluster;

const PROMETHEUS: &str = "
apiVersion: monitoring.coreos.com/v1
kind: Prometheus
metadata: {name: shop, namespace: default}
spec:
  replicas: 2
  serviceMonitorSelector: {}
  resources: {requests: {memory: 400Mi}}
";

pub(crate) fn creates_a_stateful_set(stage: &mut OperatorCluster) -> Result<()> {
    stage.install("prometheus-operator")?;
    stage.operate("default", "prometheus-operator", &[])?;
    stage.eventually(|stage| stage.apply(PROMETHEUS))?;
    stage.wait(&["--for=create", "statefulset/prometheus-shop"])?;
    let set = stage.get(&["statefulset", "prometheus-shop"])?;

    ensure!(
        set["spec"]["replicas"] == 2,
        "replicas: {}",
        set["spec"]["replicas"]
    );

    let owner = &set["metadata"]["ownerReferences"][0];

    ensure!(
        owner["kind"] == "Prometheus" && owner["name"] == "shop",
        "the owner: {owner}"
    );

    stage.wait(&["--for=condition=Reconciled", "prometheus/shop"])?;

    // The scale subresource of the definition is the number of shards. Each has a StatefulSet.
    stage.kubectl(&["scale", "prometheus/shop", "--replicas=2"])?;
    stage.wait(&["--for=create", "statefulset/prometheus-shop-shard-1"])?;

    stage.kubectl(&["delete", "prometheus", "shop"])?;

    stage.wait(&[
        "--for=delete",
        "statefulset/prometheus-shop",
        "statefulset/prometheus-shop-shard-1",
    ])?;

    Ok(())
}
