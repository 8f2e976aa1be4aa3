//! Counts the instructions of single requests with callgrind. The load of the machine hardly changes them.
//!
//! A row includes the work that follows the response, such as the history and the controllers. What an idle server executes in
//! the same time is subtracted.

mod callgrind;
mod protobuf;
mod requests;

use std::time::Duration;

use self::callgrind::{Callgrind, InstructionCount};
use self::requests::SerialClient;
use super::ServerUnderTest;
use crate::table::ResultTable;
use crate::{BenchArgs, reference};

pub(super) const CASE: &str = "instructions";
/// Number of requests of a row.
const REQUESTS: u32 = 200;
/// A count may be so many times the recorded one.
const GROWTH_MAX: f64 = 1.05;
/// A count below this share of the recorded one is a wrong measurement, or a gain that has to be recorded.
const SHARE_MIN: f64 = 0.75;
/// Periodic work of the server can fall into a row and add a tenth. Only a row that differs in so many runs fails the check.
const RUNS_MAX: usize = 3;
/// Time for the work that follows the last response.
const AFTERMATH: Duration = Duration::from_secs(2);
/// One period of the renewal of leases.
const IDLE: Duration = Duration::from_secs(10);
/// Number of periods within which a server has to become idle.
const IDLE_PERIODS_MAX: usize = 12;

/// Measures all rows, in thousands of instructions per request.
pub(super) async fn run(options: &BenchArgs, table: &mut ResultTable) -> anyhow::Result<()> {
    if !callgrind::is_installed() {
        anyhow::ensure!(
            !options.check,
            "valgrind is missing: as root, `.ci/deps count` installs it"
        );

        table.skipped(CASE, "valgrind is missing");
        return Ok(());
    }

    let mut counts = count_rows(options).await?;

    for _ in 1..RUNS_MAX {
        if !options.check || changed(&counts).is_empty() {
            break;
        }

        let again = count_rows(options).await?;

        for ((name, _, recorded), (kept, count)) in requests::ROWS.iter().zip(counts.iter_mut().zip(again)) {
            if change(name, *kept, *recorded).is_some() {
                *kept = count;
            }
        }
    }

    for ((name, ..), count) in requests::ROWS.iter().zip(&counts) {
        table.value(&format!("{}{name}", reference::COUNT), *count, "k");
    }

    let changed = changed(&counts);

    anyhow::ensure!(
        changed.is_empty() || !options.check,
        "{}. Find the cause with --profiles and callgrind_annotate. If the change is intended, record the new count in \
         benches/src/cases/instructions/requests.rs",
        changed.join("; ")
    );

    Ok(())
}

/// Counts each row on a new server.
async fn count_rows(options: &BenchArgs) -> anyhow::Result<Vec<f64>> {
    let (mut counter, kontiki) = Callgrind::start(&options.kontiki, options.profiles.as_deref())?;
    let subject = ServerUnderTest::of(kontiki, options)?;
    subject.prepare().await?;
    let mut client = SerialClient::new(&subject.target).await?;
    counter.begin()?;
    tokio::time::sleep(AFTERMATH).await;
    let idle = count_idle(&mut counter).await?;
    let requests = if options.quick { REQUESTS / 10 } else { REQUESTS };
    let mut counts = Vec::new();

    for (name, request, _) in requests::ROWS {
        client.warm_up(request).await?;
        tokio::time::sleep(AFTERMATH / 2).await;

        let load = async {
            for number in 1..=requests {
                client.send(request, number).await?;
            }

            wait(AFTERMATH).await
        };

        let busy = counter.count(name, load).await?;
        let own = busy.instructions - idle.instructions * busy.took.div_duration_f64(idle.took);
        counts.push(own / f64::from(requests) / 1e3);
    }

    Ok(counts)
}

/// Counts the first period that is about as quiet as the one before. On a busy machine, the work of the start lasts for several.
async fn count_idle(counter: &mut Callgrind) -> anyhow::Result<InstructionCount> {
    let mut before = counter.count("idle", wait(IDLE)).await?;

    for _ in 1..IDLE_PERIODS_MAX {
        let period = counter.count("idle", wait(IDLE)).await?;

        if (0.5..2.0).contains(&(period.instructions / before.instructions)) {
            return Ok(if period.instructions < before.instructions {
                period
            } else {
                before
            });
        }

        before = period;
    }

    anyhow::bail!("the server does not become idle")
}

fn changed(counts: &[f64]) -> Vec<String> {
    let rows = requests::ROWS.iter().zip(counts);

    rows.filter_map(|((name, _, recorded), count)| change(name, *count, *recorded))
        .collect()
}

async fn wait(time: Duration) -> anyhow::Result<()> {
    tokio::time::sleep(time).await;
    Ok(())
}

/// Describes a count that is too far from the recorded one.
fn change(name: &str, counted: f64, recorded: u32) -> Option<String> {
    (!(SHARE_MIN..=GROWTH_MAX).contains(&(counted / f64::from(recorded))))
        .then(|| format!("{name} takes {counted:.0} thousand instructions instead of {recorded}"))
}

#[test]
fn a_count_may_grow_by_5_percent() {
    assert_eq!(change("read", 209.0, 200), None);

    assert_eq!(
        change("read", 211.0, 200).as_deref(),
        Some("read takes 211 thousand instructions instead of 200")
    );
}

/// Work of the start that was subtracted as idle work made every count negative, and the check passed.
#[test]
fn a_count_far_below_the_recorded_one_fails() {
    assert_eq!(change("read", 151.0, 200), None);
    assert!(change("read", 149.0, 200).is_some());
    assert!(change("read", -425.0, 200).is_some());
}
