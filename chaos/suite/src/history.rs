//! The history of a run: every operation with its interval and outcome, what observers saw, and the faults.

use std::sync::{Arc, Mutex, MutexGuard};

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// Microseconds since the beginning of the run. No two readings are equal.
pub type RunMicros = u64;
/// A resourceVersion.
pub type Revision = u64;
pub const SECOND: RunMicros = 1_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryOutcome {
    Ok,
    /// It certainly had no effect.
    Failed,
    /// It may take effect at any time after its beginning, or never.
    Unknown,
}

/// How the installation of a fault ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum InjectionOutcome {
    Installed,
    /// The cluster has nothing that the fault could affect.
    Skipped,
    /// The cluster did not confirm a command of the fault.
    Indeterminate,
}

/// A step of a transaction over lists.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListOperation {
    Read { list: u64, values: Vec<u64> },
    Append { list: u64, value: u64 },
}

/// An event of a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordedWatchEvent {
    Change { revision: Revision, value: u64 },
    Bookmark(Revision),
}

/// Consecutive records in a file: the writer, and the numbers of the first and the last one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordRange(pub u64, pub u64, pub u64);

/// The log and the head of the first volume, and those of the second. A writer puts each record into them in this order. It
/// appends to a log, and overwrites a head. A line that is no record counts as one of writer 0.
pub type VolumeContents = [Vec<RecordRange>; 4];

/// A command of `kontiki` for volumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeSubcommand {
    /// A backup, with a unique number.
    Backup(u64),
    Move,
    /// The volumes are taken back to the backup with this number.
    Restore(u64),
    /// The volumes of a lost node are started elsewhere from their backups.
    Recover,
}

/// How an administrator asks a server for the status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StatusInterface {
    /// `kontiki status` with the files of a server.
    Command,
    /// The endpoint that the web page and a command with a kubeconfig read.
    Page,
}

/// What identifies a finding of the status. The subject is empty if the finding is about the whole cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindingKey {
    pub name: String,
    pub subject: String,
}

/// What the status of one server has to name while a fault lasts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectedCause {
    pub server: usize,
    pub any_of: Vec<FindingKey>,
}

/// What follows from a fault for the status.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectedDiagnosis {
    pub causes: Vec<ExpectedCause>,
    /// The findings that would attribute the fault to a host that does not have it.
    pub wrong: Vec<FindingKey>,
}

/// How a client of the workload `clients` reaches its application.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ClientRoute {
    /// From a pod, by the name of the Service.
    Name,
    /// From a pod, by its address.
    Service,
    Ingress,
}

/// What was done or seen. Results are valid only if the outcome is `Ok`. Written values are unique in a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryFact {
    /// A read of a register. Its first value is 0.
    Read {
        key: u64,
        value: u64,
        revision: Revision,
    },
    /// A write of a register; with `expected`, a compare-and-set.
    Write {
        key: u64,
        value: u64,
        expected: Option<Revision>,
        revision: Revision,
        is_conflict: bool,
    },
    Add(u64),
    Remove(u64),
    /// The set on one server after the faults.
    Elements(Vec<u64>),
    Transaction {
        object: u64,
        steps: Vec<ListOperation>,
    },
    /// A write of an object that is watched.
    Published {
        value: u64,
        revision: Revision,
    },
    /// One connection of a watcher.
    Watched {
        after: Revision,
        events: Vec<RecordedWatchEvent>,
    },
    /// A candidate acquires or renews the lease. It acts as the leader from the answer until the given time.
    Leads {
        candidate: u64,
        until: RunMicros,
    },
    /// The instance of the controllers that wrote their Lease.
    Controllers(String),
    /// The names of the pods of a StatefulSet whose containers run at the same time.
    Running(Vec<String>),
    /// A ReplicaSet after the faults.
    Replicas {
        wanted: u64,
        pods: u64,
    },
    Usage {
        used: u64,
        hard: u64,
    },
    /// The dependent of the owner with this number is created.
    Dependent(u64),
    /// Owners and dependents after the faults.
    Families {
        owners: Vec<u64>,
        dependents: Vec<u64>,
    },
    /// A request to a Service.
    Visit {
        attempts: u64,
    },
    /// A request of the workload `clients` on a node, counted from the first server.
    Asked {
        route: ClientRoute,
        node: usize,
    },
    /// The finalizer of an object is removed.
    Release(u64),
    /// An object that was created with a finalizer has disappeared.
    Gone(u64),
    /// A pod has appended a value to a volume, in which it had found the others.
    Appended {
        volume: u64,
        value: u64,
        found: Vec<u64>,
    },
    /// A write that the backups have to record.
    Saved(u64),
    /// These writes in a restored cluster. The entry begins when the old cluster was lost.
    Restored(Vec<u64>),
    /// A container begins to write records, at some time within the entry.
    Opened {
        writer: u64,
        node: String,
        found: VolumeContents,
    },
    /// A writer acknowledges its records up to this number, at some time within the entry.
    Synced {
        writer: u64,
        number: u64,
    },
    /// An operation whose command has failed may continue until the next `Settled`.
    Operated(VolumeSubcommand),
    /// No volume is locked, and no move, restore or recovery is unfinished.
    Settled,
    /// What new claims hold after a backup was restored into them.
    Inspected {
        backup: u64,
        found: VolumeContents,
    },
    /// The status of a server. `text` has the messages of the findings, or the reason why there is no status.
    Reported {
        interface: StatusInterface,
        health: String,
        findings: Vec<FindingKey>,
        text: String,
    },
    /// A fault from the end of its installation until its repair begins, in a run that judges the status.
    Held(ExpectedDiagnosis),
    /// A request to the application of the workload `outages`.
    Served,
    /// The text of a notification.
    Notified(String),
    /// A fault until its repair begins, in a run that judges the notifications. Each of the findings names it.
    Lasted(Vec<FindingKey>),
    /// A request that only drives a story.
    Request(String),
    /// A workload ends after the faults. `Failed` if it did not in time.
    Finished(String),
    /// From the loss of a server until the other one acknowledges a write. `Failed` if it does not.
    Interruption,
    /// A fault from its installation until it is healed.
    Fault {
        name: String,
        detail: String,
        effect: InjectionOutcome,
    },
    /// The time in which the clients work.
    Load,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryEntry {
    pub began: RunMicros,
    pub ended: RunMicros,
    /// The server to which a request was sent. Observations and faults have none.
    pub server: Option<usize>,
    pub outcome: EntryOutcome,
    pub fact: HistoryFact,
}

impl HistoryEntry {
    pub fn is_ok(&self) -> bool {
        self.outcome == EntryOutcome::Ok
    }
}

/// Collects the entries in the order in which they end. Clones share them.
#[derive(Debug, Clone)]
pub struct HistoryRecorder {
    began: Instant,
    state: Arc<Mutex<(RunMicros, Vec<HistoryEntry>)>>,
}

impl HistoryRecorder {
    pub fn begin() -> Self {
        Self {
            began: Instant::now(),
            state: Arc::default(),
        }
    }

    pub fn now(&self) -> RunMicros {
        let mut state = self.state();
        state.0 = (state.0 + 1).max(self.began.elapsed().as_micros() as RunMicros);
        state.0
    }

    pub fn record(&self, entry: HistoryEntry) {
        self.state().1.push(entry);
    }

    /// Records something that is no request and lasted until now.
    pub fn since(&self, began: RunMicros, outcome: EntryOutcome, fact: HistoryFact) {
        self.record(HistoryEntry {
            began,
            ended: self.now(),
            server: None,
            outcome,
            fact,
        });
    }

    pub fn observe(&self, fact: HistoryFact) {
        self.since(self.now(), EntryOutcome::Ok, fact);
    }

    /// The number of entries so far.
    pub fn count(&self) -> usize {
        self.state().1.len()
    }

    /// The entries after the first `known` ones.
    pub fn after(&self, known: usize) -> Vec<HistoryEntry> {
        self.state().1[known..].to_vec()
    }

    fn state(&self) -> MutexGuard<'_, (RunMicros, Vec<HistoryEntry>)> {
        self.state.lock().expect("no panic while the lock is held")
    }
}
