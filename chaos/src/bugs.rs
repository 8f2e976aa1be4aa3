//! Deliberate bugs around the store: on its disk, on its network, or between it and its clients.
//!
//! A check that has never failed proves nothing. Each bug breaks one promise, and a test asserts that the check of that
//! promise finds it. The store itself contains none of these bugs.

/// A deliberate bug. The comment of a variant says what a store with the bug does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum StoreBug {
    /// Never syncs its log.
    SyncSkipped,
    /// Never saves its vote. An assertion of openraft finds that before the member can repeat a term.
    VoteForgotten,
    /// Syncs neither its vote nor the entries of that term, and so leads in the term again.
    TermRepeated,
    /// After a resume a watch begins one change too late.
    WatchSkips,
    /// After a resume a watch begins one change too early.
    WatchRepeats,
    /// A watch delivers two changes in the wrong order.
    WatchReorders,
    /// A watch reports more progress than it has made.
    ProgressAhead,
    /// Gives the first write after a restart the revision of the write before it.
    RevisionReused,
    /// Commits entries without a quorum: a member that cannot be reached counts as one that has the entry.
    VisibleBeforeCommit,
    /// Answers reads on a follower without asking the leader.
    FollowerReadsStale,
    /// A snapshot for another member has no history.
    SnapshotForgets,
    /// Ignores preconditions when it reads its log after a restart.
    ReplayUnguarded,
    /// Ignores preconditions when it reads its log after a restart, and members do not compare their states.
    StatesNotCompared,
    /// Ignores preconditions.
    GuardsIgnored,
    /// Refuses writes that it should apply.
    RefusesWrongly,
    /// Ignores fences.
    FenceIgnored,
    /// Answers reads from a slightly old state.
    ReadsStale,
    /// A list may show half a transaction.
    ListsHalf,
    /// Reports a write with an unknown outcome as not applied.
    UnknownDenied,
    /// Repeats writes with an unknown outcome.
    UnknownRepeated,
    /// Reports history as compacted that is still available.
    HistoryDenied,
    /// Answers no reads while it cannot write.
    ReadsNeedDisk,
    /// Does not recover after its disk has failed.
    NeverRecovers,
    /// A witness is only a vote: it grants it without comparing the logs.
    WitnessVotesBlindly,
    /// A witness cannot win an election.
    WitnessNeverLeads,
    /// Sends the log again to a member whose disk went back in time, and that member votes as if nothing had happened.
    ReversionUnguarded,
}

impl StoreBug {
    /// Whether the bug shows only in a run with a witness.
    pub fn needs_witness(self) -> bool {
        matches!(self, Self::WitnessVotesBlindly | Self::WitnessNeverLeads)
    }

    /// The promises that the bug breaks, by the names of their checks. One of these checks must find it.
    pub fn breaks(self) -> &'static [&'static str] {
        match self {
            Self::SyncSkipped => &["acknowledged stays", "durable before visible"],
            Self::VoteForgotten => &["no panic"],
            Self::TermRepeated => &["fenced"],
            Self::WatchSkips | Self::WatchRepeats | Self::WatchReorders => &["watch loses nothing"],
            Self::ProgressAhead => &["bookmarks"],
            Self::RevisionReused => &["one revision per change"],
            Self::VisibleBeforeCommit => &["acknowledged stays", "durable before visible"],
            Self::FollowerReadsStale => &["linearizable reads"],
            Self::SnapshotForgets => &["history survives"],
            Self::ReplayUnguarded => &["preconditions decide at apply", "deterministic apply"],
            Self::GuardsIgnored | Self::RefusesWrongly => &["preconditions decide at apply"],
            Self::FenceIgnored => &["fenced"],
            Self::ReadsStale => &["linearizable reads"],
            Self::ListsHalf => &["no half transaction"],
            Self::UnknownDenied | Self::UnknownRepeated => &["unknown is said"],
            Self::HistoryDenied => &["history survives"],
            Self::ReadsNeedDisk => &["reads outlive the disk"],
            Self::NeverRecovers | Self::StatesNotCompared => &["recovers by itself"],
            Self::WitnessVotesBlindly => &["acknowledged stays", "one revision per change"],
            Self::WitnessNeverLeads => &["a witness stands in"],
            Self::ReversionUnguarded => &["an old disk loses nothing"],
        }
    }
}
