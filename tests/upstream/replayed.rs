//! Comparisons with what upstream has once answered, which need none of its programs. Each runs a program in Python.

use anyhow::Result;
use tests::python;

#[test]
fn answers_are_those_of_upstream() -> Result<()> {
    python::run("tests/upstream/recorded/run", &[])
}

#[test]
fn controllers_settle_in_the_states_of_upstream() -> Result<()> {
    python::run("tests/upstream/settle/run", &["--quick"])
}

#[test]
fn random_scenarios_that_once_differed_have_the_results_of_upstream() -> Result<()> {
    python::run("tests/upstream/random/run", &[])
}

#[test]
fn the_generator_of_the_tables_passes_its_tests() -> Result<()> {
    python::unit_tests("proto/k8s/generate")
}
