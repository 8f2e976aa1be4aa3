//! Random histories, of which parts are restored, undeleted and reverted. `run` in this folder generates and judges them.

use anyhow::Result;

/// Plays the seeds in `KONTIKI_SEEDS`, or a few.
#[test]
fn what_comes_back_is_what_the_report_says() -> Result<()> {
    tests::python::run("tests/server/histories/run", &[])
}
