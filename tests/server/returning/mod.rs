//! The rules for objects that come back, each with restore, undelete and revert. `run` in this folder has the histories.

mod interrupted;

use anyhow::Result;

fn play(histories: &str) -> Result<()> {
    tests::python::run("tests/server/returning/run", &[histories])
}

#[test]
fn a_custom_object_comes_back_in_a_version_that_is_stored_now() -> Result<()> {
    play("versions")
}

#[test]
fn finished_work_is_not_repeated_without_a_warning() -> Result<()> {
    play("runs")
}

#[test]
fn a_revoked_token_stays_revoked() -> Result<()> {
    play("tokens")
}

#[test]
fn the_events_of_an_outage_stay() -> Result<()> {
    play("events")
}

#[test]
fn a_broken_workload_runs_again_or_the_report_names_the_next_step() -> Result<()> {
    play("workloads")
}

#[test]
fn what_the_present_objects_do_to_a_returning_one_is_announced() -> Result<()> {
    play("leftovers")
}
