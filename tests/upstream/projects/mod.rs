//! Published operators run unmodified as processes against `kontiki dev`, and the published manifests and charts of other
//! projects are accepted.
//!
//! The variable `PROJECTS` names a folder that is prepared outside the repository. Without it, and without root, the tests
//! are skipped with a message. It contains:
//!
//! | Path | Content |
//! |---|---|
//! | bin | the programs of the operators, named like their Deployments |
//! | charts | a folder for each chart that helm installs |
//! | suites | kubebuilder projects with their compiled suites: `go test -c -o suite.test` in the folder of a package |
//! | envtest | controller-runtime and cluster-api, with the compiled suites of their packages that use envtest |
//! | kubernetes | a writable source tree of Kubernetes, with kubectl and kubectl-convert in _output/bin |
//! | manifests | a file for each project: published, or printed by `helm template` or `kubectl kustomize` |
//!
//! `PROJECT=argo-cd` applies the manifests of one project. With `UPSTREAM`, the stored objects are compared with upstream's.

mod accepted;
mod cert_manager;
mod flux;
mod kubelet;
mod kueue;
mod kyverno;
mod metrics_server;
mod outside;
mod prometheus_operator;
mod same;
mod stage;
mod suites;
mod virtual_kubelet;

use anyhow::Result;

use self::stage::OperatorCluster;

/// Runs a test, if the machine and the folder of `PROJECTS` can.
fn with_stage(test: impl FnOnce(&mut OperatorCluster) -> Result<()>) -> Result<()> {
    match OperatorCluster::start()? {
        Some(mut stage) => test(&mut stage).map_err(|error| stage.explained(error)),
        None => Ok(()),
    }
}

#[test]
fn cert_manager_issues_a_certificate() -> Result<()> {
    with_stage(cert_manager::issues_a_certificate)
}

#[test]
fn prometheus_operator_creates_a_stateful_set() -> Result<()> {
    with_stage(prometheus_operator::creates_a_stateful_set)
}

#[test]
fn metrics_server_answers_through_aggregation() -> Result<()> {
    with_stage(metrics_server::answers)
}

#[test]
fn manifests_are_accepted() -> Result<()> {
    with_stage(accepted::manifests)
}

#[test]
fn manifests_have_the_same_results_as_upstream() -> Result<()> {
    let (Some(projects), Some(binaries)) = (stage::projects(), tests::upstream::folder()) else {
        skipped::report!("the comparison with upstream needs PROJECTS and UPSTREAM");
        return Ok(());
    };

    with_stage(|stage| same::results(stage, &projects.join("manifests"), &binaries))
}

#[test]
fn virtual_kubelet_is_a_node_that_runs_pods() -> Result<()> {
    with_stage(virtual_kubelet::runs_pods)
}

#[test]
fn kueue_admits_jobs_within_a_quota() -> Result<()> {
    with_stage(kueue::admits_jobs)
}

#[test]
fn flux_applies_repairs_and_prunes_a_repository() -> Result<()> {
    with_stage(flux::follows_a_repository)
}

#[test]
fn kyverno_refuses_and_changes_objects() -> Result<()> {
    with_stage(kyverno::enforces_policies)
}

#[test]
fn charts_are_installed() -> Result<()> {
    with_stage(accepted::charts)
}

#[test]
fn suites_of_kubebuilder_projects_pass() -> Result<()> {
    match stage::projects() {
        Some(projects) => suites::pass(&projects.join("suites")),
        None => Ok(()),
    }
}

#[test]
fn envtest_suites_of_other_projects_pass() -> Result<()> {
    stage::alone().map_or(Ok(()), |(projects, _alone)| {
        outside::envtest(&projects.join("envtest"))
    })
}

#[test]
fn the_kubectl_suite_of_upstream_passes() -> Result<()> {
    stage::alone().map_or(Ok(()), |(projects, _alone)| {
        outside::kubectl(&projects.join("kubernetes"))
    })
}
