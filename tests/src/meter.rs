//! Reads the CPU time and the memory of processes from the kernel.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use nix::time::{clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;

/// Measures the CPU time of processes, and the elapsed time, since its start.
pub struct CpuMeter<'a> {
    pids: &'a [u32],
    cpu: Duration,
    began: Instant,
}

/// The result of a measurement.
#[derive(Debug, Clone, Copy)]
pub struct MeterReading {
    /// User and system time of all processes.
    pub cpu_ms: f64,
    /// Elapsed time.
    pub wall: Duration,
}

impl<'a> CpuMeter<'a> {
    pub fn start(pids: &'a [u32]) -> anyhow::Result<Self> {
        Ok(Self {
            pids,
            cpu: cpu(pids)?,
            began: Instant::now(),
        })
    }

    /// Returns what was used since the start.
    pub fn read(&self) -> anyhow::Result<MeterReading> {
        let wall = self.began.elapsed();
        let spent = cpu(self.pids)?.saturating_sub(self.cpu);

        Ok(MeterReading {
            cpu_ms: spent.as_secs_f64() * 1e3,
            wall,
        })
    }
}

/// The CPU time of all threads of the processes, including ended threads. The clock of a process counts nanoseconds;
/// one tick in /proc would be as long as a hundred requests.
fn cpu(pids: &[u32]) -> anyhow::Result<Duration> {
    let one = |pid: &u32| -> anyhow::Result<Duration> {
        let clock = clock_getcpuclockid(Pid::from_raw(i32::try_from(*pid)?));

        let time = clock
            .and_then(clock_gettime)
            .with_context(|| format!("process {pid} does not exist"))?;

        Ok(time.into())
    };

    pids.iter().map(one).sum()
}

/// The time for which all cores of the machine have worked since its start.
pub fn machine_cpu() -> anyhow::Result<Duration> {
    let text = std::fs::read_to_string("/proc/stat")?;

    let ticks: Vec<u64> = text
        .split_whitespace()
        .skip(1)
        .map_while(|word| word.parse().ok())
        .collect();

    let [
        user,
        nice,
        system,
        _idle,
        _waiting,
        interrupts,
        soft_interrupts,
        ..,
    ] = ticks[..]
    else {
        anyhow::bail!("/proc/stat has too few columns");
    };

    // The kernel reports a hundred ticks a second.
    Ok(Duration::from_millis(
        (user + nice + system + interrupts + soft_interrupts) * 10,
    ))
}

/// The bytes of the page cache that a process has changed so far, as iotop reports them.
pub fn written_bytes(pid: u32) -> anyhow::Result<u64> {
    let counters = read(pid, "io")?;

    let line = counters
        .lines()
        .find_map(|line| line.strip_prefix("write_bytes:"))
        .context("no write_bytes")?;

    Ok(line.trim().parse()?)
}

/// Resident memory of all processes in MB (10^6 bytes, as in upstream's figures).
pub fn rss_mb(pids: &[u32]) -> anyhow::Result<f64> {
    status_mb(pids, "VmRSS:")
}

/// The part of [`rss_mb`] that is mapped from files, mostly the program. The kernel can drop it; the rest is allocated.
pub fn mapped_mb(pids: &[u32]) -> anyhow::Result<f64> {
    status_mb(pids, "RssFile:")
}

fn status_mb(pids: &[u32], field: &'static str) -> anyhow::Result<f64> {
    let mut kibibytes = 0;

    for pid in pids {
        let status = read(*pid, "status")?;

        let line = status
            .lines()
            .find_map(|line| line.strip_prefix(field))
            .context(field)?;

        kibibytes += line
            .trim()
            .trim_end_matches(" kB")
            .trim()
            .parse::<u32>()
            .context(field)?;
    }

    Ok(f64::from(kibibytes) * 1024.0 / 1e6)
}

fn read(pid: u32, file: &str) -> anyhow::Result<String> {
    std::fs::read_to_string(format!("/proc/{pid}/{file}"))
        .with_context(|| format!("process {pid} does not exist"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_cpu_time() {
        let pids = [std::process::id()];
        let meter = CpuMeter::start(&pids).expect("this process");
        let mut digits = 0_u64;

        // Until the clock has advanced, which takes an unknown time.
        while meter.read().expect("this process").cpu_ms <= 0.0 {
            digits = std::hint::black_box(digits + 1);
        }

        assert!(CpuMeter::start(&[u32::MAX]).is_err(), "no such process");
    }
}
