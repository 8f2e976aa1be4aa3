//! The program `chaos`. It exits with 1 if a promise is broken, and with 2 if it could not test.

use std::process::ExitCode;
use std::time::Instant;

// A run makes many small allocations, most of which are freed soon.
use allocator as _;
use chaos::bugs::StoreBug;
use chaos::sim::{self, SeedArgs, SimRun};
use chaos::tally::SimTally;
use chaos::trace;
use clap::{Parser, Subcommand};

/// Number of events that are printed for a failed run.
const TAIL: usize = 60;

/// Runs Kontiki with faults and checks its guarantees.
#[derive(Debug, Parser)]
#[command(name = "chaos")]
struct Arguments {
    #[command(subcommand)]
    verb: ChaosCommand,
}

#[derive(Debug, Subcommand)]
enum ChaosCommand {
    /// Runs the store with injected faults in virtual time, once for each seed.
    Sim {
        #[command(flatten)]
        seeds: SeedArgs,
        /// Add a deliberate bug, to see a check fail.
        #[arg(long, value_enum)]
        bug: Option<StoreBug>,
    },
    #[command(flatten)]
    Cluster(chaos::commands::SuiteCommand),
}

fn main() -> ExitCode {
    match Arguments::parse().verb {
        ChaosCommand::Sim { seeds, bug } => simulate(seeds, bug),
        ChaosCommand::Cluster(command) => match command.run() {
            Ok(holds) => ExitCode::from(u8::from(!holds)),
            Err(error) => {
                eprintln!("error: {error:#}");
                ExitCode::from(2)
            }
        },
    }
}

#[expect(clippy::print_stdout, reason = "the report is the output of this program")]
fn simulate(SeedArgs { seeds, trace, jobs }: SeedArgs, bug: Option<StoreBug>) -> ExitCode {
    let began = Instant::now();
    let mut passed = 0_u64;
    let mut failed = 0_u64;
    let mut tally = SimTally::default();

    sim::run_all(seeds, bug, jobs, |run| {
        tally.merge(&run.tally);

        if run.passed() {
            passed += 1;
        } else {
            failed += 1;
        }

        print!("{}", report(&run, trace));
    });

    print!("{tally}");
    let minutes = began.elapsed().as_secs_f64() / 60.0;
    println!("{:.0} seeds a minute", (passed + failed) as f64 / minutes);
    println!("{passed} passed, {failed} failed");

    if failed == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// The report of a run. It is empty if the run passed and its trace was not requested.
fn report(run: &SimRun, trace: bool) -> String {
    let shown = match (trace, run.passed()) {
        (true, _) => &run.trace[..],
        (false, true) => &[],
        (false, false) => &run.trace[run.trace.len().saturating_sub(TAIL)..],
    };

    let mut text = trace::render(shown);

    if !run.passed() {
        let seed = run.seed;
        text += &format!("seed {seed} failed; again with: chaos sim --seeds {seed}..{seed} --trace\n");

        run.violations
            .iter()
            .for_each(|violation| text += &format!("  {violation}\n"));
    }

    text
}
