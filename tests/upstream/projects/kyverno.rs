//! Kyverno's admission controller registers its webhooks, and enforces policies of both of its languages.

use anyhow::{Result, ensure};

use super::stage::OperatorCluster;

const NAMESPACE: &str = "kyverno";

const POLICIES: &str = "
apiVersion: kyverno.io/v1
kind: ClusterPolicy
metadata: {name: pods}
spec:
  rules:
    - name: version
      match: {any: [{resources: {kinds: [Pod]}}]}
      validate: {failureAction: Enforce, message: name a version, pattern: {spec: {containers: [{image: '!*:latest'}]}}}
    - name: team
      match: {any: [{resources: {kinds: [Pod]}}]}
      context: [{name: team, apiCall: {urlPath: '/api/v1/namespaces/{{request.namespace}}', jmesPath: metadata.labels.team}}]
      mutate: {patchStrategicMerge: {metadata: {labels: {team: '{{team}}'}}}}
---
apiVersion: policies.kyverno.io/v1
kind: ValidatingPolicy
metadata: {name: services}
spec:
  validationActions: [Deny]
  matchConstraints: {resourceRules: [{apiGroups: [''], apiVersions: [v1], resources: [services], operations: [CREATE]}]}
  validations: [{expression: object.spec.type != 'NodePort', message: use an Ingress}]
";

pub(crate) fn enforces_policies(stage: &mut OperatorCluster) -> Result<()> {
    stage.kubectl(&["create", "namespace", NAMESPACE])?;
    stage.kubectl(&["label", "namespace", "default", "team=shop"])?;
    stage.install("kyverno")?;
    stage.lead_to_process(NAMESPACE, "kyverno-svc")?;

    stage.operate(
        NAMESPACE,
        "kyverno-admission-controller",
        &["--webhookServerPort=443"],
    )?;

    let kubectl = |words: &str| stage.kubectl(&words.split(' ').collect::<Vec<_>>());

    let refuses = |words: &str, cause: &str| {
        stage.eventually(|_| {
            let answer =
                kubectl(&format!("{words} --dry-run=server")).unwrap_or_else(|error| error.to_string());

            ensure!(
                answer.contains("denied the request") && answer.contains(cause),
                "{answer}"
            );

            Ok(())
        })
    };

    stage.eventually(|_| {
        kubectl("get validatingwebhookconfiguration kyverno-policy-validating-webhook-cfg")
    })?;

    stage.eventually(|stage| stage.apply(POLICIES))?;
    stage.wait(&["--for=condition=Ready", "clusterpolicy/pods"])?;

    refuses("run web --image web:latest", "name a version")?;

    // Kyverno derives the rules for workloads from those for pods.
    refuses("create deployment web --image web:latest", "autogen-version")?;
    refuses("create service nodeport web --tcp 80", "use an Ingress")?;
    kubectl("create service clusterip web --tcp 80")?;

    stage.eventually(|_| {
        let team = kubectl("run web --image web:1 --dry-run=server -o jsonpath={.metadata.labels.team}")?;
        ensure!(team == "shop", "the label of the pod is {team:?}");
        Ok(())
    })?;

    kubectl("create deployment web --image web:1")?;
    stage.eventually(|_| kubectl("get pods -l team=shop -o jsonpath={.items[0].metadata.name}"))?;

    kubectl("delete clusterpolicy pods")?;

    stage
        .eventually(|_| kubectl("run other --image web:latest"))
        .map(drop)
}
