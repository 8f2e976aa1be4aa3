//! No credential works on any of three servers after its revocation. `run` in this folder generates and judges the steps.

use anyhow::Result;
use tests::hosts::Hosts;

/// Plays the seeds in `KONTIKI_SEEDS`, or a short one.
#[test]
fn no_credential_works_after_its_revocation() -> Result<()> {
    play(&[])
}

#[test]
fn the_judge_finds_each_planted_bug() -> Result<()> {
    play(&["--planted"])
}

fn play(flags: &[&str]) -> Result<()> {
    if let Some(reason) = Hosts::unfit() {
        skipped::report!("{reason}");
        return Ok(());
    }

    let hosts = Hosts::make(3)?;

    let described: Vec<String> = (0..3)
        .map(|host| format!("{}={}", Hosts::address(host), hosts.entrance(host).display()))
        .collect();

    let mut arguments = flags.to_vec();
    arguments.extend(described.iter().map(String::as_str));
    tests::python::run("tests/server/revocations/run", &arguments)
}
