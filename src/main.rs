//! Entry point of the `kontiki` binary: parses the command line, runs the command and turns its result into an exit code.
//!
//! `cli` defines the commands, and `config` reads their settings. `compose` starts the components of a server or a worker node,
//! and `local` runs whole clusters on one machine. The other modules implement the commands for operators, such as `install`,
//! `check`, `backup` and `keys`. Every command reports an error as a `failure::Failure`.

mod backup;
mod certificates;
mod check;
mod cli;
mod compose;
mod config;
mod connectivity;
mod containerd;
mod etcd;
mod export;
mod failure;
mod import;
mod install;
mod keys;
mod kubeconfig;
mod local;
mod machine;
mod private_file;
mod progress;
mod status;
mod terminal;
mod upgrade;

use std::io::Write;
use std::process::ExitCode;

use failure::Failure;

#[global_allocator]
static ALLOCATOR: allocator::Mimalloc = allocator::Mimalloc;

fn main() -> ExitCode {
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
