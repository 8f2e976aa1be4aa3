//! Kueue suspends Jobs with its webhook, and admits one after the other within the quota of their queue.

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;

use super::stage::OperatorCluster;

const NAMESPACE: &str = "kueue-system";

const QUEUES: &str = "
apiVersion: kueue.x-k8s.io/v1beta2
kind: ResourceFlavor
metadata: {name: plain}
---
apiVersion: kueue.x-k8s.io/v1beta2
kind: ClusterQueue
metadata: {name: all}
spec:
  namespaceSelector: {}
  resourceGroups: [{coveredResources: [cpu], flavors: [{name: plain, resources: [{name: cpu, nominalQuota: 1}]}]}]
---
apiVersion: kueue.x-k8s.io/v1beta2
kind: LocalQueue
metadata: {name: team, namespace: default}
spec: {clusterQueue: all}
";

const JOB: &str = "
apiVersion: batch/v1
kind: Job
metadata: {name: NAME, labels: {kueue.x-k8s.io/queue-name: team}}
spec:
  template:
    spec: {restartPolicy: Never, containers: [{name: work, image: work, resources: {requests: {cpu: 1}}}]}
";

pub(crate) fn admits_jobs(stage: &mut OperatorCluster) -> Result<()> {
    start(stage)?;
    stage.eventually(|stage| stage.apply(QUEUES))?;
    stage.wait(&["--for=condition=Active", "localqueue/team"])?;

    let has_pods_of = |stage: &OperatorCluster, job: &str| {
        let jobs = stage.kubectl(&["get", "pods", "-o", "jsonpath={..labels.job-name}"])?;
        ensure!(jobs == job, "there are pods of these Jobs: {jobs}");
        Ok(())
    };

    stage.apply(&JOB.replace("NAME", "first"))?;
    stage.eventually(|stage| has_pods_of(stage, "first"))?;
    stage.apply(&JOB.replace("NAME", "second"))?;
    stage.wait(&["--for=jsonpath={.status.pendingWorkloads}=1", "clusterqueue/all"])?;

    ensure!(
        stage.get(&["job", "second"])?["spec"]["suspend"] == true,
        "the second Job exceeds the quota"
    );

    stage.kubectl(&["delete", "job", "first"])?;
    stage.eventually(|stage| has_pods_of(stage, "second"))
}

/// Kueue writes its certificate into a Secret, and waits until it finds it in the volume of this Secret.
fn start(stage: &mut OperatorCluster) -> Result<()> {
    stage.install("kueue")?;
    stage.lead_to_process(NAMESPACE, "kueue-webhook-service")?;
    let volume = stage.folder.path().join("serving");
    let file = stage.folder.path().join("kueue.json");
    std::fs::create_dir(&volume)?;

    let settings = serde_json::json!({
        "apiVersion": "config.kueue.x-k8s.io/v1beta2", "kind": "Configuration",
        "webhook": {"port": 443, "certDir": volume}, "integrations": {"frameworks": ["batch/job"]},
        // This server writes to a fixed path outside the folder of the test.
        "featureGates": {"VisibilityOnDemand": false},
    });

    std::fs::write(&file, settings.to_string())?;

    stage.operate(
        NAMESPACE,
        "kueue-controller-manager",
        &[&format!("--config={}", file.display())],
    )?;

    stage.eventually(|stage| {
        let secret = stage.get(&["-n", NAMESPACE, "secret", "kueue-webhook-server-cert"])?;

        for name in ["tls.key", "tls.crt"] {
            let encoded = secret["data"][name].as_str().context("the Secret is empty")?;

            std::fs::write(
                volume.join(name),
                base64::engine::general_purpose::STANDARD.decode(encoded)?,
            )?;
        }

        Ok(())
    })
}
