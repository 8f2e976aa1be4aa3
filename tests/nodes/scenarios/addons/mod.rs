//! The add-ons of docs/operate/add-ons.md run in pods. Only `./x test add-ons` runs these tests, one at a time. The header of each
//! script says what it needs in the folder `PROJECTS`; the first three also run without it.

use anyhow::Result;

use super::{has_projects, play_in};

fn play(name: &str, hosts: (u8, u8)) -> Result<()> {
    play_in("ipv4", &format!("addons/{name}"), hosts)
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
    if has_projects() {
        play("cloudnative-pg", (3, 0))
    } else {
        Ok(())
    }
}

#[test]
fn velero_restores_a_namespace_with_its_files_into_another_cluster() -> Result<()> {
    if has_projects() {
        play("velero", (1, 1))
    } else {
        Ok(())
    }
}
