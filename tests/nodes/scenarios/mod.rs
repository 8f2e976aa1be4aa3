//! Storage, devices, evictions, scheduling, the network and operations on local clusters. Each test is a shell script in this folder with the commands
//! of a user; `prelude.sh` describes what it can call.

mod addons;
mod troubles;

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use tests::cluster::{cache, kontiki, kubectl};
use tests::local::LocalCluster;

/// Number of the last lines of a script's output that its failure repeats.
const LINES_OF_FAILURE: usize = 30;

/// Plays a script on a new cluster with this number of further nodes. Nothing may be left afterwards.
fn play(name: &str, agents: u8) -> Result<()> {
    play_in("ipv4", name, (1, agents))
}

/// Whether the folder of published projects is given. Otherwise the test is reported as skipped.
fn has_projects() -> bool {
    let is_set = std::env::var_os("PROJECTS").is_some();

    if !is_set {
        skipped::report!("PROJECTS is not set");
    }

    is_set
}

fn play_projects(name: &str, agents: u8) -> Result<()> {
    if has_projects() {
        play(name, agents)
    } else {
        Ok(())
    }
}

fn play_in(family: &str, name: &str, hosts: (u8, u8)) -> Result<()> {
    play_with(name, hosts, std::env::var("PATH")?, ("KONTIKI_IP_FAMILY", family))
}

/// On two hosts without the built-in network of pods.
fn play_without_network(name: &str) -> Result<()> {
    play_with(
        name,
        (1, 1),
        std::env::var("PATH")?,
        ("KONTIKI_LOCAL_CNI", "none"),
    )
}

fn play_with(
    name: &str,
    hosts: (u8, u8),
    path: String,
    (variable, value): (&'static str, &str),
) -> Result<()> {
    if let Some(reason) = LocalCluster::unfit() {
        skipped::report!("{reason}");
        return Ok(());
    }

    let here = Path::new(env!("CARGO_MANIFEST_DIR")).join("nodes/scenarios");
    let work = tempfile::tempdir()?;
    let environment = vec![(variable, value.to_owned()), ("PATH", path.clone())];

    let (purpose, functions) = match name.strip_prefix("addons/") {
        Some(purpose) => (purpose, r#". "$HERE/prelude.sh"; . "$HERE/addons/common.sh""#),
        None => (name, r#". "$HERE/prelude.sh""#),
    };

    let local = LocalCluster::create_hosts_with(purpose, hosts, environment)?;

    // A file, because processes that the script leaves behind would keep a pipe open.
    let log = tempfile::NamedTempFile::new()?;

    let status = Command::new("bash")
        .args(["-c", &format!(r#"{functions}; . "$HERE/$0.sh""#), name])
        .env(
            "PATH",
            format!("{}:{path}", kubectl("1.36", work.path())?.display()),
        )
        .envs([
            ("HERE", here),
            ("REPOSITORY", Path::new(env!("CARGO_MANIFEST_DIR")).join("..")),
            ("CACHE", cache()?),
            ("KONTIKI", kontiki()?),
            ("FOLDER", local.folder()),
            ("KUBECONFIG", local.kubeconfig.clone()),
        ])
        .current_dir(local.folder())
        .stdout(log.as_file().try_clone()?)
        .stderr(log.as_file().try_clone()?)
        .status()?;

    let said = String::from_utf8_lossy(&std::fs::read(log.path())?).into_owned();
    eprint!("{said}");

    // The script prints the state of the cluster after the step that has failed.
    let steps: Vec<_> = said
        .lines()
        .take_while(|line| !line.starts_with("== state"))
        .collect();

    let last = steps[steps.len().saturating_sub(LINES_OF_FAILURE)..].join("\n");

    ensure!(
        status.success(),
        "tests/nodes/scenarios/{name}.sh failed:\n{last}"
    );

    assert_eq!(local.delete()?, Vec::<String>::new());
    Ok(())
}

#[test]
fn volumes_have_the_paths_of_the_kubelet_and_can_be_nested_and_shared() -> Result<()> {
    play("layout", 0)
}

#[test]
fn images_are_pushed_and_shared_without_trusting_tenants_or_nodes() -> Result<()> {
    play("images", 1)
}

#[test]
fn a_volume_has_its_size_and_survives_a_full_disk() -> Result<()> {
    play("sizes", 0)
}

#[test]
fn a_deleted_volume_frees_a_full_disk() -> Result<()> {
    play("full-disk", 0)
}

#[test]
fn volumes_are_backed_up_at_one_instant() -> Result<()> {
    play("volume-backups", 1)
}

#[test]
fn volumes_are_moved_cloned_restored_and_recovered() -> Result<()> {
    play("volume-moves", 1)
}

#[test]
fn volumes_and_images_come_back_by_each_route_with_an_undo() -> Result<()> {
    play("way-back", 0)
}

#[test]
fn random_operators_get_the_data_that_a_model_expects() -> Result<()> {
    play("operators", 1)
}

#[test]
fn random_operators_get_what_the_plan_says_while_things_go_wrong() -> Result<()> {
    play("mishaps", 0)
}

#[test]
fn many_deleted_claims_cost_reads_in_proportion() -> Result<()> {
    play("deletions", 0)
}

#[test]
fn volumes_of_a_driver_are_attached_staged_published_expanded_and_released() -> Result<()> {
    play("storage", 1)
}

#[test]
fn disks_of_storage_networks_are_mounted_on_one_node_and_programs_mount_flex_volumes() -> Result<()> {
    play("disks", 1)
}

#[test]
fn pods_have_their_own_users_on_containerd_2() -> Result<()> {
    let Ok(folder) = std::env::var("CONTAINERD") else {
        skipped::report!("CONTAINERD is not set");
        return Ok(());
    };

    play_with(
        "users",
        (1, 0),
        format!("{folder}:{}", std::env::var("PATH")?),
        ("KONTIKI_IP_FAMILY", "ipv4"),
    )
}

#[test]
fn containers_get_devices_and_exclusive_cpus() -> Result<()> {
    play("devices", 0)
}

#[test]
fn pods_are_evicted_under_pressure_and_ended_before_a_shutdown() -> Result<()> {
    play("pressure", 0)
}

#[test]
fn extenders_reject_score_and_approve_evictions_and_hosts_have_their_own_processes() -> Result<()> {
    play("extender", 2)
}

#[test]
fn a_database_survives_its_pod_a_drain_and_a_crash() -> Result<()> {
    play("database", 1)
}

#[test]
fn volumes_keep_their_data_while_claims_change_and_for_a_time_after_their_deletion() -> Result<()> {
    play("volumes", 1)
}

#[test]
fn the_published_host_path_driver_serves_volumes_and_snapshots() -> Result<()> {
    play_projects("hostpath", 0)
}

#[test]
fn the_published_suites_for_gateways_and_ingresses_pass() -> Result<()> {
    play_projects("suites", 1)
}

#[test]
fn network_policies_hold_from_the_first_packet_in_a_cluster_of_ipv6() -> Result<()> {
    play_in("ipv6", "policies", (1, 1))
}

#[test]
fn network_load_balancers_get_addresses_of_both_families_that_move() -> Result<()> {
    play_in("dual", "balancers", (1, 2))
}

#[test]
fn network_plugins_with_their_own_range_get_names_and_services() -> Result<()> {
    play_without_network("foreign")
}

#[test]
fn the_published_flannel_connects_pods() -> Result<()> {
    if has_projects() {
        play_without_network("flannel")
    } else {
        Ok(())
    }
}

#[test]
fn network_a_node_behind_nat_serves_logs_exec_and_ports_through_every_server() -> Result<()> {
    play_in("ipv4", "nat", (3, 1))
}

#[test]
fn streams_deliver_their_last_byte_to_slow_readers() -> Result<()> {
    play("streams", 0)
}

#[test]
fn network_ingresses_and_gateways_route_requests() -> Result<()> {
    play("ingress", 1)
}

#[test]
fn status_names_what_is_no_longer_served_until_it_is_repaired() -> Result<()> {
    play("served", 1)
}

#[test]
fn status_names_each_bad_change_first_and_its_command_repairs_it() -> Result<()> {
    let is_full = std::env::var_os("KONTIKI_FULL").is_some_and(|value| !value.is_empty());
    play_in("ipv4", "changes", (if is_full { 3 } else { 1 }, 0))
}

/// Only `./x test diagnosis` runs it.
#[test]
fn noise_of_healthy_applications_raises_no_warning() -> Result<()> {
    play_in("ipv4", "noise", (3, 0))
}

/// Only `./x test incidents` runs it.
#[test]
fn incidents_are_sent_behind_their_cause_and_ordinary_work_is_not() -> Result<()> {
    play("incidents", 1)
}

#[test]
fn witness_keeps_the_write_of_a_lost_server_and_has_none_of_the_keys() -> Result<()> {
    play_in("ipv4", "witness", (2, 0))
}

/// Only `./x test full packets` runs it.
#[test]
fn acme_orders_each_certificate_once_and_only_for_the_holder_of_its_hosts() -> Result<()> {
    play_in("ipv4", "acme", (3, 0))
}

#[test]
fn a_namespace_that_was_deleted_under_load_is_restored_to_the_second_before() -> Result<()> {
    play("restore", 0)
}

#[test]
fn a_copy_runs_the_pods_with_their_data_beside_its_original() -> Result<()> {
    play("rehearsal", 0)
}

#[test]
fn backups_and_archives_in_an_object_store_restore_a_cluster() -> Result<()> {
    play("bucket", 0)
}

#[test]
fn keys_are_replaced_under_load_and_wrapped_by_a_provider() -> Result<()> {
    play_in("ipv4", "keys", (3, 0))
}

#[test]
fn authorities_and_the_key_for_tokens_are_replaced_while_hosts_are_away() -> Result<()> {
    play_in("ipv4", "rotation", (3, 1))
}

#[test]
fn busy_clients_do_not_notice_a_new_ca() -> Result<()> {
    play_in("ipv4", "rotation-load", (3, 1))
}

#[test]
fn the_page_the_metrics_and_the_history_show_what_happens_to_three_servers() -> Result<()> {
    play_in("ipv4", "page", (3, 0))
}
