//! Three members of the store beside three of etcd: writes per second, the CPU time of all members per write, and
//! the time that 99 of 100 writes stay below.
//!
//! Each member is a process with its own directory. It syncs its log and reaches the others over TLS on loopback. The clients
//! are tasks in the process of the leader, so neither side pays for a client protocol. Each replaces its own value.
//!
//! A member has the arguments `DIRECTORY OWN_ADDRESS ADDRESS…` and prints `ready`. To each line `CLIENTS MILLISECONDS BYTES`
//! it answers with the number of writes and the 99th percentile of their times in µs, which are 0 on a follower.
//! `etcd-member` is the program of `benches/peers/etcd`.

#![expect(clippy::print_stdout, reason = "the report is the output of this program")]

mod member;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use allocator as _;
use anyhow::{Context as _, Result, ensure};

/// Size of a stored ConfigMap with 1 KiB of data.
const VALUE_BYTES: usize = 1500;
/// Both sides grow in memory during the first seconds. The period is long enough for a snapshot with many clients.
const WARM_UP: Duration = Duration::from_secs(2);
const PERIOD: Duration = Duration::from_secs(6);
/// The sides take turns, and the round with the median throughput counts.
const ROUNDS: usize = 3;
/// Set for this program as a member of the store, to `on` or `off`.
const HISTORY: &str = "MEMBER_HISTORY";

fn main() -> Result<()> {
    if let Ok(history) = std::env::var(HISTORY) {
        return member::run(&std::env::args().skip(1).collect::<Vec<_>>(), history == "on");
    }

    let own = std::env::current_exe()?;
    let etcd = Path::new("etcd-member");

    let sides = [
        ("etcd", etcd, ""),
        ("kontiki", &own, "on"),
        ("kontiki, no history", &own, "off"),
    ];

    println!(
        "{:>7}  {:<20} {:>9} {:>7} {:>13} {:>7} {:>7}",
        "clients", "store", "writes/s", "× etcd", "CPU µs/write", "× etcd", "p99 ms"
    );

    for clients in [1, 256] {
        let mut results = sides.map(|_| Vec::new());

        for _ in 0..ROUNDS {
            for ((_, program, history), results) in sides.iter().zip(&mut results) {
                results.push(BenchCluster::start(program, history)?.measure(clients)?);
            }
        }

        let medians = results.map(|mut rounds| {
            rounds.sort_by(|one, other| one.rate.total_cmp(&other.rate));
            rounds[ROUNDS / 2]
        });

        for ((name, ..), WriteCost { rate, cpu_us, p99_ms }) in sides.iter().zip(medians) {
            let faster = rate / medians[0].rate;
            let dearer = cpu_us / medians[0].cpu_us;
            println!(
                "{clients:>7}  {name:<20} {rate:>9.0} {faster:>7.2} {cpu_us:>13.1} {dearer:>7.2} {p99_ms:>7.2}"
            );
        }
    }

    Ok(())
}

#[derive(Clone, Copy)]
struct WriteCost {
    /// Writes per second.
    rate: f64,
    cpu_us: f64,
    p99_ms: f64,
}

struct BenchCluster {
    members: Vec<(Child, BufReader<ChildStdout>)>,
    folder: tempfile::TempDir,
}

impl BenchCluster {
    fn start(program: &Path, history: &str) -> Result<Self> {
        // The directory for temporary files may be in memory, where a sync costs nothing.
        let mut cluster = Self {
            members: Vec::new(),
            folder: tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?,
        };

        member::write_certificate(cluster.folder.path())?;
        let ports = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
        let addresses = ports.map(|port| port.local_addr().expect("a bound socket").to_string());

        for (index, address) in addresses.iter().enumerate() {
            let mut command = Command::new(program);

            command
                .arg(cluster.folder.path().join(index.to_string()))
                .arg(address)
                .args(&addresses);

            let child = command
                .env(HISTORY, history)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn();

            let mut child = child.with_context(|| {
                format!("cannot start {}; use ./x bench store_vs_etcd", program.display())
            })?;

            let output = BufReader::new(child.stdout.take().expect("a piped output"));
            cluster.members.push((child, output));
        }

        ensure!(
            cluster.answers()? == ["ready"; 3],
            "a member of {} has not started",
            program.display()
        );

        Ok(cluster)
    }

    fn answers(&mut self) -> Result<Vec<String>> {
        self.members
            .iter_mut()
            .map(|(_, output)| Ok(output.lines().next().context("a member has ended")??))
            .collect()
    }

    fn measure(mut self, clients: usize) -> Result<WriteCost> {
        self.write(clients, WARM_UP)?;
        let began = Instant::now();
        let before = self.cpu_seconds()?;
        let (count, p99_us) = self.write(clients, PERIOD)?;

        Ok(WriteCost {
            rate: count / began.elapsed().as_secs_f64(),
            cpu_us: (self.cpu_seconds()? - before) * 1e6 / count,
            p99_ms: p99_us / 1e3,
        })
    }

    /// Returns the leader's answer.
    fn write(&mut self, clients: usize, period: Duration) -> Result<(f64, f64)> {
        for (child, _) in &mut self.members {
            let input = child.stdin.as_mut().expect("a piped input");
            writeln!(input, "{clients} {} {VALUE_BYTES}", period.as_millis())?;
        }

        let answers = self.answers()?;
        let of_leader = answers.iter().find(|answer| *answer != "0 0");
        let (count, p99_us) = of_leader
            .and_then(|answer| answer.split_once(' '))
            .context("no member has written")?;
        Ok((count.parse()?, p99_us.parse()?))
    }

    /// User and system time of all members. The kernel reports them in hundredths of a second.
    fn cpu_seconds(&self) -> Result<f64> {
        let mut ticks = 0.0;

        for (child, _) in &self.members {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", child.id()))?;

            for field in stat
                .rsplit(')')
                .next()
                .unwrap_or_default()
                .split_whitespace()
                .skip(11)
                .take(2)
            {
                ticks += field.parse::<f64>()?;
            }
        }

        Ok(ticks / 100.0)
    }
}

impl Drop for BenchCluster {
    fn drop(&mut self) {
        for (child, _) in &mut self.members {
            // It may have ended already.
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}
