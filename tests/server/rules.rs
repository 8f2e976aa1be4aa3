//! Servers compare the rules in their flags and files, and say if a file would keep them from starting again.

use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::Value;
use tests::cluster::kontiki;
use tests::hosts::Hosts;
use tests::server::ServerProcess;
use tests::wait::Wait;

/// What `kontiki status` finds, each as its name and its text.
fn findings(server: &ServerProcess) -> Result<String> {
    let mut command = server.command(&kontiki()?);
    command.args(["status", "-o", "json", "--server", &server.url(), "--data-dir"]);
    let status: Value = serde_json::from_slice(&command.arg(&server.data).output()?.stdout)?;
    let all = status["findings"].as_array().into_iter().flatten();

    Ok(all
        .map(|one| format!("{} {}\n", one["name"], one["what"]))
        .collect())
}

fn reports(server: &ServerProcess, text: &str) -> Result<String> {
    let mut found = String::new();

    Wait::MINUTE.every_ms(2000).block_until(text, || {
        found = findings(server)?;
        ensure!(found.contains(text), "{found}");
        Ok(true)
    })?;

    Ok(found)
}

#[test]
fn servers_report_other_rules_and_files_with_which_they_would_not_start() -> Result<()> {
    if let Some(reason) = Hosts::unfit() {
        skipped::report!("{reason}");
        return Ok(());
    }

    let hosts = Hosts::make(2)?;
    let folder = tempfile::tempdir()?;
    let write = |name: &str, content: &str| std::fs::write(folder.path().join(name), content);
    let mut first = ServerProcess::on(&hosts, 0, folder.path(), "first");
    let mut second = ServerProcess::on(&hosts, 1, folder.path(), "second");

    let member = |server: &ServerProcess, flags: &str| -> Result<Command> {
        let mut command = server.member(&kontiki()?, None);
        command.args(flags.split(' '));
        Ok(command)
    };

    write("first.csv", "secret,ann,1\n")?;
    write("first.yaml", "token-auth-file: first.csv\n")?;
    first.serve(member(&first, "--config first.yaml")?)?;
    write("token", &first.with_data("token create --role server")?)?;
    let join = format!("--join {} --token-file token", first.url());

    second.spawn(member(&second, &join)?)?;
    ensure!(second.process()?.exited()?.code() == Some(7), "{}", second.log());
    ensure!(second.log().contains("in --token-auth-file"), "{}", second.log());

    // The refusal has not cost the only use of the token.
    write("second.csv", "secret,ann,1\n")?;
    let join = format!("{join} --token-auth-file second.csv");
    second.serve(member(&second, &join)?)?;
    ensure!(!findings(&first)?.contains("ServerRulesDiffer"));

    // A member starts with other rules.
    write("first.yaml", "token-auth-file: first.csv\nno-iu: true\n")?;
    write("second.csv", "other,ann,1\n")?;
    second.kill();
    second.serve(member(&second, &join)?)?;
    std::fs::remove_file(folder.path().join("token"))?;
    ensure!(reports(&first, "ServerRulesDiffer")?.contains("in --token-auth-file"));

    let found = reports(&first, "would not start again: cannot read the join token")?;
    ensure!(
        found.contains("there is no setting no-iu") && !found.contains("HostChanged"),
        "{found}"
    );
    Ok(())
}
