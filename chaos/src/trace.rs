//! The trace of a run: the calls of clients and their answers, the events of watches, and the faults.
//!
//! The checks read nothing else. The same seed always produces the same trace.

use std::fmt;
use std::sync::{Arc, Mutex};

use tokio::time::Instant;

use crate::tally::{ANSWERS, MEMBERS, SimTally, TIMES, WATCHES};
use crate::types::{BootError, SimRequest, SimResponse, SimScope, SimWatchEvent};

/// An event that is visible outside the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TraceEvent {
    /// The computer runs and its store can be read.
    Booted {
        computer: usize,
        member: u64,
        /// The newest revision.
        revision: u64,
    },
    /// The store did not open. The computer tries again.
    BootFailed { computer: usize, why: BootError },
    /// A member began to lead in a term.
    Leads { computer: usize, term: u64 },
    /// A member stopped leading.
    LeadsNot { computer: usize },
    /// A leader asks another member to take over.
    Transfers { from: usize, to: usize },
    /// A server is gone until further notice. There is no other fault.
    ServerLost { computer: usize },
    /// A computer is off, and will boot with an earlier copy of its disk.
    RolledBack { computer: usize },
    /// The state of a member.
    State {
        computer: usize,
        /// Its newest revision.
        revision: u64,
        /// The oldest revision that can still be read.
        oldest: u64,
        /// The hash of its state.
        hash: String,
    },
    /// The cluster should have other members from now on.
    DesiredMembers { members: Vec<u64> },
    /// The operator changes the members, or gets the result of a change.
    Operator(String),
    /// The nemesis injected a fault.
    Fault { fault: String, effect: FaultEffect },
    /// A computer lost its power. Its pending calls get no answer.
    PowerLost { computer: usize },
    /// The faults are over.
    Calm,
    /// A client makes a call.
    Called {
        call: u32,
        client: u64,
        computer: usize,
        action: SimRequest,
    },
    /// A client gets an answer, or gives up.
    Answered { call: u32, answer: SimResponse },
    /// A watch begins.
    WatchOpened {
        /// The number of the watch. A watcher that resumes begins a new watch.
        watch: u32,
        watcher: u64,
        computer: usize,
        scope: SimScope,
        /// The revision after which the watch begins.
        after: u64,
    },
    /// A watch cannot begin.
    WatchRefused {
        watcher: u64,
        computer: usize,
        after: u64,
        /// The oldest revision that would have been possible.
        oldest: u64,
    },
    /// A watch delivers changes.
    Delivered { watch: u32, changes: Vec<SimWatchEvent> },
    /// A watch reports its progress.
    Progress {
        watch: u32,
        /// All changes up to this revision have been delivered.
        revision: u64,
    },
    /// A watch ends.
    WatchEnded { watch: u32, why: &'static str },
    /// Something did not happen in time after the faults.
    Overdue(String),
    /// The run is over.
    Over,
}

/// The effect of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultEffect {
    /// The fault took effect.
    Installed,
    /// The fault had no target.
    Skipped,
}

/// An event and its time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TimedEvent {
    /// Virtual milliseconds since the run began.
    pub at_ms: u64,
    pub event: TraceEvent,
}

/// Writes the trace and the counts. Clones write to the same ones.
#[derive(Debug, Clone)]
pub struct TraceRecorder {
    began: Instant,
    events: Arc<Mutex<Vec<TimedEvent>>>,
    tally: Arc<Mutex<SimTally>>,
}

impl TraceRecorder {
    /// Begins an empty trace.
    pub fn begin() -> Self {
        Self {
            began: Instant::now(),
            events: Arc::default(),
            tally: Arc::default(),
        }
    }

    pub fn record(&self, event: TraceEvent) {
        let at_ms = u64::try_from(self.began.elapsed().as_millis()).expect("a run is short");

        self.events
            .lock()
            .expect("no panic while the lock is held")
            .push(TimedEvent { at_ms, event });
    }

    /// Adds to a count, see [`crate::tally`].
    pub fn count(&self, table: &'static str, row: &'static str, column: &'static str) {
        self.tally
            .lock()
            .expect("no panic while the lock is held")
            .add(table, row, column, 1);
    }

    /// Takes the trace and the counts. Later events are not kept.
    pub fn take(&self) -> (Vec<TimedEvent>, SimTally) {
        let events = std::mem::take(&mut *self.events.lock().expect("no panic while the lock is held"));
        let tally = std::mem::take(&mut *self.tally.lock().expect("no panic while the lock is held"));
        (events, tally)
    }
}

/// Prints a trace, one event per line.
pub fn render(trace: &[TimedEvent]) -> String {
    trace.iter().map(|timed| format!("{timed}\n")).collect()
}

/// Adds the events of a trace to a tally.
pub fn count_events(trace: &[TimedEvent], tally: &mut SimTally) {
    for (table, row) in trace.iter().filter_map(|timed| counted_as(&timed.event)) {
        tally.add(table, row, TIMES, 1);
    }
}

fn counted_as(event: &TraceEvent) -> Option<(&'static str, &'static str)> {
    Some(match event {
        TraceEvent::Booted { .. } => (MEMBERS, "booted"),
        TraceEvent::BootFailed { .. } => (MEMBERS, "did not boot"),
        TraceEvent::Leads { .. } => (MEMBERS, "began to lead"),
        TraceEvent::Answered { answer, .. } => (
            ANSWERS,
            match answer {
                SimResponse::Applied { .. } => "applied",
                SimResponse::Refused { .. } => "refused",
                SimResponse::NotAppended(_) => "not appended",
                SimResponse::Unknown => "unknown",
                SimResponse::Found { .. } => "found",
                SimResponse::Listed { .. } => "listed",
                SimResponse::Compacted { .. } => "compacted",
                SimResponse::Done => "done",
                SimResponse::Failed(_) => "failed",
            },
        ),
        TraceEvent::WatchOpened { after: 0, .. } => (WATCHES, "begun from nothing"),
        TraceEvent::WatchOpened { .. } => (WATCHES, "resumed"),
        TraceEvent::WatchRefused { .. } => (WATCHES, "refused: history is forgotten"),
        TraceEvent::WatchEnded { why, .. } => (WATCHES, why),
        _ => return None,
    })
}

impl fmt::Display for TimedEvent {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:>7} {}", self.at_ms, self.event)
    }
}

impl fmt::Display for TraceEvent {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Booted {
                computer,
                member,
                revision,
            } => {
                write!(
                    formatter,
                    "computer {computer} booted as member {member} at {revision}"
                )
            }
            Self::BootFailed { computer, why } => write!(formatter, "computer {computer} boot failed: {why}"),
            Self::Leads { computer, term } => write!(formatter, "computer {computer} leads in term {term}"),
            Self::LeadsNot { computer } => write!(formatter, "computer {computer} no longer leads"),
            Self::Transfers { from, to } => write!(formatter, "computer {from} hands over to computer {to}"),
            Self::ServerLost { computer } => write!(formatter, "nemesis   computer {computer} is lost"),
            Self::RolledBack { computer } => {
                write!(formatter, "nemesis   computer {computer} is rolled back")
            }
            Self::State {
                computer,
                revision,
                oldest,
                hash,
            } => {
                write!(
                    formatter,
                    "computer {computer} is at {revision}, oldest {oldest}, hash {hash}"
                )
            }
            Self::DesiredMembers { members } => write!(formatter, "nemesis   members should be {members:?}"),
            Self::Operator(what) => write!(formatter, "operator  {what}"),
            Self::Fault { fault, effect } => write!(formatter, "nemesis   {fault}: {effect:?}"),
            Self::PowerLost { computer } => write!(formatter, "computer {computer} power lost"),
            Self::Calm => write!(formatter, "nemesis   calm"),
            Self::Called {
                call,
                client,
                computer,
                action,
            } => {
                write!(formatter, "client {client}  #{call} at {computer}: {action}")
            }
            Self::Answered { call, answer } => write!(formatter, "          #{call} {answer}"),
            Self::WatchOpened {
                watch,
                watcher,
                computer,
                scope,
                after,
            } => {
                write!(
                    formatter,
                    "watcher {watcher} ~{watch} at {computer}: {scope} after {after}"
                )
            }
            Self::WatchRefused {
                watcher,
                computer,
                after,
                oldest,
            } => {
                write!(
                    formatter,
                    "watcher {watcher} refused at {computer} after {after}, oldest is {oldest}"
                )
            }
            Self::Delivered { watch, changes } => {
                write!(formatter, "          ~{watch}")?;
                changes.iter().try_for_each(|seen| write!(formatter, " [{seen}]"))
            }
            Self::Progress { watch, revision } => write!(formatter, "          ~{watch} progress {revision}"),
            Self::WatchEnded { watch, why } => write!(formatter, "          ~{watch} ended: {why}"),
            Self::Overdue(what) => write!(formatter, "overdue   {what}"),
            Self::Over => write!(formatter, "over"),
        }
    }
}
