//! Entry point of the `kontiki` binary: parses the command line, runs the command and turns its result into an exit code.
//!
//! `cli` defines the commands and prints their results. `compose` starts the components of a server or a worker node. The crates
//! in `ops/` implement backups, migrations, the membership of a cluster, installations and local clusters. Every command reports
//! an error as a `command::failure::Failure`.

mod cli;
mod compose;

use std::io::Write;
use std::process::ExitCode;

use command::failure::Failure;

/// A process that logs JSON also prints its failure so, because a collector reads the same stream.
#[derive(Clone, Copy)]
enum FailureFormat {
    Text,
    Json,
}

fn main() -> ExitCode {
    allocator::use_one_heap_for_c();

    // A worker limits its own memory and threads, so nothing else may have started.
    let subcommand = std::env::args_os().nth(1);
    match subcommand.as_ref().and_then(|word| word.to_str()) {
        Some(volume_data::worker::COMMAND) => return volume_data::worker::main(),
        Some(netproxy::held_sockets::QUESTION) => return ExitCode::SUCCESS,
        _ => netproxy::held_sockets::adopt(),
    }

    // The programs of envtest are links to this one.
    if let Some(result) = cli::test_program() {
        return exit_code(result, FailureFormat::Text);
    }

    let cli = match cli::Cli::read() {
        Ok(cli) => cli,
        Err(failure) => return exit_code(Err(failure), FailureFormat::Text),
    };

    let format = if cli.logs_json() {
        FailureFormat::Json
    } else {
        FailureFormat::Text
    };

    exit_code(cli.run(), format)
}

/// Prints the failure of a command, if it has one, and returns its code.
fn exit_code(result: Result<(), Failure>, format: FailureFormat) -> ExitCode {
    let Err(failure) = result else {
        return ExitCode::SUCCESS;
    };

    let text = match format {
        FailureFormat::Text => failure.to_string(),
        FailureFormat::Json => failure.json(),
    };

    // If stderr is closed, the exit code still reports the failure.
    let _ = writeln!(std::io::stderr(), "{text}");
    ExitCode::from(failure.code())
}
