//! The add-ons of docs/operate/add-ons.md run in pods. Only `./x test add-ons` runs these tests, one at a time. The header of each
//! script says what it needs in the folder `PROJECTS`; the first three also run without it.

use anyhow::Result;

use super::{has_projects, play_in};

fn play(name: &str, hosts: (u8, u8)) -> Result<()> {
    play_in("ipv4", &format!("addons/{name}"), hosts)
}

/// Plays a script that cannot run without the folder `PROJECTS`.
fn play_project(name: &str, hosts: (u8, u8)) -> Result<()> {
    if has_projects() { play(name, hosts) } else { Ok(()) }
}

#[test]
fn prometheus_scrapes_all_hosts_and_raises_only_true_alerts() -> Result<()> {
    play("prometheus", (3, 0))
}

#[test]
fn argo_cd_syncs_heals_prunes_and_is_quiet_after_a_restore() -> Result<()> {
    play("argo-cd", (1, 1))
}

#[test]
fn traefik_and_metallb_replace_the_built_in_proxy_and_load_balancer() -> Result<()> {
    play("traefik", (1, 1))
}

#[test]
fn cloudnative_pg_loses_no_transaction_with_a_host() -> Result<()> {
    play_project("cloudnative-pg", (3, 0))
}

#[test]
fn velero_restores_a_namespace_with_its_files_into_another_cluster() -> Result<()> {
    play_project("velero", (1, 1))
}

#[test]
fn kured_reboots_all_hosts_without_a_failed_request_or_an_alert() -> Result<()> {
    play_project("kured", (3, 1))
}

#[test]
fn helm_controller_installs_charts_from_the_folder_of_manifests() -> Result<()> {
    play_project("helm-controller", (1, 0))
}

#[test]
fn istio_encrypts_and_authorizes_requests_between_nodes() -> Result<()> {
    play_project("istio", (1, 1))
}

#[test]
fn linkerd_injects_its_proxy_and_passes_its_check() -> Result<()> {
    play_project("linkerd", (1, 1))
}

#[test]
fn knative_scales_to_zero_and_back_behind_the_gateway() -> Result<()> {
    play_project("knative", (1, 1))
}

#[test]
fn cluster_autoscaler_adds_and_removes_nodes() -> Result<()> {
    play_project("cluster-autoscaler", (1, 0))
}

#[test]
fn cloud_controller_manager_initializes_and_deletes_nodes() -> Result<()> {
    play_project("cloud-controller", (1, 1))
}

#[test]
fn webassembly_runs_by_its_runtime_class_behind_a_service() -> Result<()> {
    play_project("webassembly", (1, 1))
}

#[test]
fn gvisor_runs_by_its_runtime_class_behind_a_service() -> Result<()> {
    play_project("gvisor", (1, 1))
}

#[test]
fn telemetry_has_labelled_logs_and_the_trace_of_a_request() -> Result<()> {
    play_project("telemetry", (1, 1))
}

#[test]
fn cri_o_runs_pods_and_names_what_needs_containerd() -> Result<()> {
    play_project("cri-o", (1, 1))
}
