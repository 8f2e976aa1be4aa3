//! Counts, rates and latencies of a history.

use std::collections::BTreeMap;

use crate::history::{
    ClientRoute, EntryOutcome, HistoryEntry, HistoryFact, InjectionOutcome, RunMicros, SECOND,
    VolumeSubcommand,
};

type Interval = (RunMicros, RunMicros);

pub struct RunStatistics<'a> {
    /// The requests during the load.
    requests: Vec<&'a HistoryEntry>,
    /// When the successful ones ended, in order.
    successes: Vec<RunMicros>,
    faults: BTreeMap<&'a str, Vec<(InjectionOutcome, Interval)>>,
    load: Interval,
}

/// The commands for volumes that began during the load: their name, how many have completed, and how many there were.
pub fn volume_operations(history: &[HistoryEntry]) -> [(&'static str, usize, usize); 4] {
    let mut counts = ["backup", "move", "restore", "recovery"].map(|name| (name, 0, 0));
    let load = load(history);

    for entry in history
        .iter()
        .filter(|entry| (load.0..load.1).contains(&entry.began))
    {
        let (_, completed, all) = &mut counts[match entry.fact {
            HistoryFact::Operated(VolumeSubcommand::Backup(_)) => 0,
            HistoryFact::Operated(VolumeSubcommand::Move) => 1,
            HistoryFact::Operated(VolumeSubcommand::Restore(_)) => 2,
            HistoryFact::Operated(VolumeSubcommand::Recover) => 3,
            _ => continue,
        }];

        *completed += usize::from(entry.is_ok());
        *all += 1;
    }

    counts
}

/// The rows about the time without writes after the loss of a server, if it was measured.
pub fn interruptions(history: &[HistoryEntry]) -> Vec<Vec<String>> {
    let all = history
        .iter()
        .filter(|entry| entry.fact == HistoryFact::Interruption);

    let mut times: Vec<RunMicros> = all.map(|entry| entry.ended - entry.began).collect();
    times.sort_unstable();

    let Some(longest) = times.last() else {
        return Vec::new();
    };

    let millis = |time: RunMicros| format!("{} ms", time / 1_000);
    let in_time = times.partition_point(|time| *time <= 3 * SECOND);

    let rows = [
        ("writes back, median", millis(times[times.len() / 2])),
        ("writes back, longest", millis(*longest)),
        ("writes back within 3 s", format!("{in_time} of {}", times.len())),
    ];

    rows.map(|(name, value)| vec![name.to_owned(), value]).into()
}

/// For each route of the workload `clients`: the number of requests, that of the failed ones, and the longest time.
pub fn clients(history: &[HistoryEntry]) -> Vec<Vec<String>> {
    let mut by_route: BTreeMap<ClientRoute, Vec<&HistoryEntry>> = BTreeMap::new();

    for entry in history {
        if let HistoryFact::Asked { route, .. } = entry.fact {
            by_route.entry(route).or_default().push(entry);
        }
    }

    let row = |(route, requests): (ClientRoute, Vec<&HistoryEntry>)| {
        let failed = requests.iter().filter(|entry| !entry.is_ok()).count();
        let slowest = requests.iter().map(|entry| entry.ended - entry.began).max();

        vec![
            format!("{route:?}"),
            requests.len().to_string(),
            failed.to_string(),
            format!("{} ms", slowest.unwrap_or_default() / 1_000),
        ]
    };

    by_route.into_iter().map(row).collect()
}

fn load(history: &[HistoryEntry]) -> Interval {
    history
        .iter()
        .find(|entry| entry.fact == HistoryFact::Load)
        .map_or((0, 0), |load| (load.began, load.ended))
}

impl<'a> RunStatistics<'a> {
    pub fn of(history: &'a [HistoryEntry]) -> Self {
        let load = load(history);

        let is_request =
            |entry: &&HistoryEntry| entry.server.is_some() && (load.0..load.1).contains(&entry.began);

        let requests: Vec<&HistoryEntry> = history.iter().filter(is_request).collect();

        let mut successes: Vec<RunMicros> = requests
            .iter()
            .filter(|entry| entry.is_ok())
            .map(|entry| entry.ended)
            .collect();

        successes.sort_unstable();
        let mut faults: BTreeMap<&str, Vec<_>> = BTreeMap::new();

        for entry in history {
            if let HistoryFact::Fault { name, effect, .. } = &entry.fact {
                faults
                    .entry(name)
                    .or_default()
                    .push((*effect, (entry.began, entry.ended)));
            }
        }

        Self {
            requests,
            successes,
            faults,
            load,
        }
    }

    /// Successful operations per second in the union of intervals.
    fn rate(&self, mut intervals: Vec<Interval>) -> f64 {
        intervals.sort_unstable();
        let before = |time| self.successes.partition_point(|ended| *ended < time);
        let mut count = 0;
        let mut time = 0;
        let mut reached = 0;

        for (from, to) in intervals {
            let from = from.max(reached);
            reached = to.max(from);
            count += before(reached) - before(from);
            time += reached - from;
        }

        count as f64 * SECOND as f64 / time.max(1) as f64
    }

    /// The rate before the first fault.
    fn calm_rate(&self) -> f64 {
        let first = self.faults.values().flatten().map(|(_, (began, _))| *began).min();
        self.rate(vec![(self.load.0, first.unwrap_or(self.load.1))])
    }

    fn share<'b>(&self, faults: impl Iterator<Item = &'b (InjectionOutcome, Interval)>) -> String {
        let intervals: Vec<Interval> = faults
            .filter(|fault| fault.0 != InjectionOutcome::Skipped)
            .map(|fault| fault.1)
            .collect();

        if intervals.is_empty() || self.calm_rate() == 0.0 {
            return "-".to_owned();
        }

        format!("{:.0} %", 100.0 * self.rate(intervals) / self.calm_rate())
    }

    pub fn operations(&self) -> Vec<Vec<String>> {
        let count = |outcome| {
            self.requests
                .iter()
                .filter(|entry| entry.outcome == outcome)
                .count()
                .to_string()
        };

        let successful = self.requests.iter().filter(|entry| entry.is_ok());
        let mut latencies: Vec<RunMicros> = successful.map(|entry| entry.ended - entry.began).collect();
        latencies.sort_unstable();
        let millis = |time: Option<RunMicros>| format!("{:.1} ms", time.unwrap_or_default() as f64 / 1e3);
        let latency = |percent| millis(latencies.get(latencies.len() * percent / 100_usize).copied());

        let rows = [
            ("ok", count(EntryOutcome::Ok)),
            ("failed, with conflicts", count(EntryOutcome::Failed)),
            ("unknown", count(EntryOutcome::Unknown)),
            ("calm rate", format!("{:.0} per s", self.calm_rate())),
            ("rate during faults", self.share(self.faults.values().flatten())),
            ("median latency", latency(50_usize)),
            ("99th percentile", latency(99)),
            (
                "longest time without success",
                millis(self.successes.windows(2).map(|pair| pair[1] - pair[0]).max()),
            ),
        ];

        rows.map(|(name, value)| vec![name.to_owned(), value]).into()
    }

    pub fn faults(&self) -> Vec<Vec<String>> {
        let rows = self.faults.iter().map(|(name, all)| {
            let count = |effect| all.iter().filter(|fault| fault.0 == effect).count().to_string();

            let counts = [
                InjectionOutcome::Installed,
                InjectionOutcome::Skipped,
                InjectionOutcome::Indeterminate,
            ]
            .map(count);

            [(*name).to_owned()]
                .into_iter()
                .chain(counts)
                .chain([self.share(all.iter())])
                .collect()
        });

        rows.collect()
    }
}
