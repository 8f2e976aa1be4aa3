//! The history of the store, derived from events that are visible outside the store.
//!
//! Answers, watches and reads each show that a revision changed an object. Together they are the history of the store.
//! If they contradict each other, the store is broken. A revision that no event shows is a blind spot: a state that
//! depends on it is unclear, not wrong.

use std::collections::BTreeMap;

use crate::trace::{TimedEvent, TraceEvent};
use crate::types::{
    SimChangeKind, SimKey, SimRequest, SimResponse, SimScope, SimTransaction, SimVersion, SimWatchEvent,
    WriteId, WriteStep,
};

/// The change of one revision.
#[derive(Debug, Clone, Copy)]
pub struct RevisionChange {
    pub key: SimKey,
    /// Whether the revision deleted the object.
    pub deleted: bool,
    /// The written version; for a deletion, the deleted one.
    pub version: SimVersion,
    /// The position of the first event in the trace that shows it.
    pub seen: usize,
}

/// A call with its answer.
#[derive(Debug, Clone)]
pub struct TracedCall {
    pub number: u32,
    pub computer: usize,
    pub action: SimRequest,
    /// The position in the trace where it began.
    pub called: usize,
    /// The position in the trace where it ended, and the answer.
    pub answer: Option<(usize, SimResponse)>,
}

impl TracedCall {
    /// The transaction, if it is one.
    pub fn write(&self) -> Option<&SimTransaction> {
        match &self.action {
            SimRequest::Write(write) => Some(write),
            _ => None,
        }
    }
}

/// The state of an object at a revision, as far as the trace shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TracedObjectState {
    Present(SimVersion),
    Absent,
    /// The trace does not show it.
    Unclear,
}

/// The history of the store as far as the trace shows it.
#[derive(Debug, Default)]
pub struct Timeline {
    /// By revision.
    pub facts: BTreeMap<u64, RevisionChange>,
    /// Contradictions, with their positions in the trace.
    pub conflicts: Vec<(usize, String)>,
    /// By number.
    pub calls: BTreeMap<u32, TracedCall>,
    /// The revisions at which a step was seen; more than one is a bug.
    pub applied: BTreeMap<WriteId, Vec<u64>>,
    /// For each event, the newest revision that the trace has shown up to it.
    observed: Vec<u64>,
    by_key: BTreeMap<SimKey, Vec<u64>>,
    blind: Vec<u64>,
    /// The writes that took effect: the position of the call in the trace, and the first revision.
    firsts: Vec<(usize, u64)>,
}

impl Timeline {
    /// Derives the history from a trace.
    pub fn of(trace: &[TimedEvent]) -> Self {
        let mut timeline = Self::default();

        for (index, timed) in trace.iter().enumerate() {
            timeline.take_call(index, &timed.event);
        }

        let mut newest = 0;

        for (index, timed) in trace.iter().enumerate() {
            newest = newest.max(timeline.take(index, &timed.event));
            timeline.observed.push(newest);
        }

        timeline.finish(newest);
        timeline
    }

    /// The newest revision that the trace shows before an event.
    pub fn observed_before(&self, index: usize) -> u64 {
        index.checked_sub(1).map_or(0, |before| self.observed[before])
    }

    /// The newest revision that the trace shows.
    pub fn newest(&self) -> u64 {
        self.observed.last().copied().unwrap_or(0)
    }

    /// The highest revision that can have existed at an event: writes that begin later have later revisions.
    pub fn ceiling(&self, index: usize) -> u64 {
        let later = self.firsts.iter().filter(|(called, _)| *called > index);
        later.map(|(_, first)| first - 1).min().unwrap_or(self.newest())
    }

    /// Whether the trace does not show some revision in `after + 1 ..= until`.
    pub fn blind_within(&self, after: u64, until: u64) -> bool {
        let next = self.blind.partition_point(|revision| *revision <= after);
        self.blind.get(next).is_some_and(|revision| *revision <= until)
    }

    /// Revisions that the trace does not show.
    pub fn blind(&self) -> &[u64] {
        &self.blind
    }

    /// The state of an object at a revision.
    pub fn state(&self, key: &SimKey, at: u64) -> TracedObjectState {
        let revisions = self.by_key.get(key).map_or(&[][..], Vec::as_slice);
        let until = revisions.partition_point(|revision| *revision <= at);
        let last = until.checked_sub(1).map(|index| revisions[index]);

        if self.blind_within(last.unwrap_or(0), at) {
            return TracedObjectState::Unclear;
        }

        match last.map(|revision| self.facts[&revision]) {
            Some(fact) if !fact.deleted => TracedObjectState::Present(fact.version),
            _ => TracedObjectState::Absent,
        }
    }

    /// Checks that a reader may have found this version at a revision. Fails with a description of the difference.
    pub fn agrees(&self, key: &SimKey, at: u64, found: Option<SimVersion>) -> Result<(), String> {
        let known = self.state(key, at);
        let shown = found.map_or("nothing".into(), |found| found.to_string());

        match (known, found) {
            (TracedObjectState::Unclear, _) | (TracedObjectState::Absent, None) => Ok(()),
            (TracedObjectState::Present(known), Some(found)) if known == found => Ok(()),
            (TracedObjectState::Present(known), _) => Err(format!("{key} at {at} is {known}, not {shown}")),
            (TracedObjectState::Absent, Some(_)) => Err(format!("{key} at {at} is nothing, not {shown}")),
        }
    }

    /// Whether a watch of a set must deliver a revision; `None` if the trace does not show it.
    pub fn concerns(&self, scope: &SimScope, revision: u64, fact: &RevisionChange) -> Option<bool> {
        if scope.covers(&fact.key, &fact.version.content) {
            return Some(true);
        }

        match self.state(&fact.key, revision - 1) {
            TracedObjectState::Present(previous) => Some(scope.covers(&fact.key, &previous.content)),
            TracedObjectState::Absent => Some(false),
            TracedObjectState::Unclear => None,
        }
    }

    /// The revisions of a transaction that took effect, whether it was answered or not.
    pub fn range(&self, call: &TracedCall) -> Option<(u64, u64)> {
        let steps = call.write()?.steps.len() as u64;

        if let Some((_, SimResponse::Applied { first, last, .. })) = &call.answer {
            return Some((*first, *last));
        }

        let mut ids = self.applied.range(
            WriteId {
                call: call.number,
                step: 0,
            }..WriteId {
                call: call.number + 1,
                step: 0,
            },
        );

        let (id, revisions) = ids.next()?;
        let first = revisions.first()?.checked_sub(u64::from(id.step))?;
        Some((first, first + steps - 1))
    }

    fn take_call(&mut self, index: usize, event: &TraceEvent) {
        match event {
            TraceEvent::Called {
                call,
                computer,
                action,
                ..
            } => {
                let number = *call;
                let computer = *computer;
                let action = action.clone();

                self.calls.insert(
                    number,
                    TracedCall {
                        number,
                        computer,
                        action,
                        called: index,
                        answer: None,
                    },
                );
            }
            TraceEvent::Answered { call, answer } => {
                if let Some(call) = self.calls.get_mut(call) {
                    call.answer = Some((index, answer.clone()));
                }
            }
            _ => {}
        }
    }

    /// Adds what an event shows. Returns the newest revision in it.
    fn take(&mut self, index: usize, event: &TraceEvent) -> u64 {
        match event {
            TraceEvent::Answered { call, answer } => self.take_answer(index, *call, answer),
            TraceEvent::Delivered { changes, .. } => {
                changes.iter().for_each(|seen| self.take_seen(index, seen));
                changes.iter().map(|seen| seen.revision).max().unwrap_or(0)
            }
            TraceEvent::Progress { revision, .. }
            | TraceEvent::Booted { revision, .. }
            | TraceEvent::State { revision, .. } => *revision,
            _ => 0,
        }
    }

    fn take_answer(&mut self, index: usize, call: u32, answer: &SimResponse) -> u64 {
        match answer {
            SimResponse::Applied {
                first,
                last,
                versions,
            } => {
                let write = self.calls.get(&call).and_then(TracedCall::write).cloned();
                let steps = write.map(|write| write.steps).unwrap_or_default();

                for ((step, version), revision) in steps.iter().zip(versions).zip(*first..) {
                    let deleted = matches!(step, WriteStep::Delete(_));
                    self.add(index, revision, *step.key(), deleted, *version);
                }

                *last
            }
            SimResponse::Found { at, version } => {
                if let (Some(version), Some(SimRequest::Read(key))) =
                    (version, self.calls.get(&call).map(|call| call.action.clone()))
                {
                    self.add(index, version.revision, key, false, *version);
                }

                *at
            }
            SimResponse::Listed { at, items } => {
                for (key, version) in items {
                    self.add(index, version.revision, *key, false, *version);
                }

                *at
            }
            _ => 0,
        }
    }

    fn take_seen(&mut self, index: usize, seen: &SimWatchEvent) {
        let deleted = seen.kind == SimChangeKind::Deleted;
        self.add(index, seen.revision, seen.key, deleted, seen.version);

        if let Some(previous) = seen.previous {
            self.add(index, previous.revision, seen.key, false, previous);
        }
    }

    fn add(&mut self, index: usize, revision: u64, key: SimKey, deleted: bool, version: SimVersion) {
        if deleted {
            self.add(index, version.revision, key, false, version);
        } else {
            self.check_content(index, &key, &version);
            let applied = self.applied.entry(version.id).or_default();

            if !applied.contains(&revision) {
                applied.push(revision);
            }

            if version.revision != revision {
                let text = format!("{key} {version} was written at {revision}");
                self.conflicts.push((index, text));
            }
        }

        let fact = RevisionChange {
            key,
            deleted,
            version,
            seen: index,
        };

        let known = self.facts.entry(revision).or_insert(fact);

        if (known.key, known.deleted, known.version) != (key, deleted, version) {
            let text = format!(
                "revision {revision} is {key} {version} here and {} {} in line {}",
                known.key,
                known.version,
                known.seen + 1
            );

            self.conflicts.push((index, text));
        }
    }

    /// Checks that a version has the content that its call has written.
    fn check_content(&mut self, index: usize, key: &SimKey, version: &SimVersion) {
        let write = self.calls.get(&version.id.call).and_then(TracedCall::write);
        let step = write.and_then(|write| write.steps.get(usize::from(version.id.step)));

        let written =
            matches!(step, Some(WriteStep::Put(at, content)) if at == key && *content == version.content);

        if !written {
            self.conflicts.push((
                index,
                format!("no call has written {key} {version} with this content"),
            ));
        }
    }

    fn finish(&mut self, newest: u64) {
        for (revision, fact) in &self.facts {
            self.by_key.entry(fact.key).or_default().push(*revision);
        }

        self.blind = (1..=newest)
            .filter(|revision| !self.facts.contains_key(revision))
            .collect();

        let firsts = self
            .calls
            .values()
            .filter_map(|call| Some((call.called, self.range(call)?.0)));

        self.firsts = firsts.filter(|(_, first)| *first > 0).collect();
    }
}
