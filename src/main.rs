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

#[global_allocator]
static ALLOCATOR: allocator::Mimalloc = allocator::Mimalloc;

fn main() -> ExitCode {
    // A worker limits its own memory and threads, so nothing else may have started.
    if std::env::args_os()
        .nth(1)
        .is_some_and(|word| word == volume_data::worker::COMMAND)
    {
        return volume_data::worker::main();
    }

    // The programs of envtest are links to this one.
    if let Some(ended) = cli::test_program() {
        return ended.map_or_else(|failure| self::ended(&failure, false), |()| ExitCode::SUCCESS);
    }

    let cli = match cli::Cli::read() {
        Ok(cli) => cli,
        Err(failure) => return ended(&failure, false),
    };

    let json = cli.logs_json();

    match cli.run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => ended(&failure, json),
    }
}

fn ended(failure: &Failure, json: bool) -> ExitCode {
    let text = if json { failure.json() } else { failure.to_string() };

    // If stderr is closed, the exit code still reports the failure.
    let _ = writeln!(std::io::stderr(), "{text}");
    ExitCode::from(failure.code())
}
