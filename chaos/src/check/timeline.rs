//! The history of the store, derived from events that are visible outside the store.
//!
//! Answers, watches and reads each show that a revision changed an object. Together they are the history of the store.
//! If they contradict each other, the store is broken. A revision that no event shows is a blind spot: a state that
//! depends on it is unclear, not wrong.

use std::collections::BTreeMap;

use crate::trace::{Event, Timed};
use crate::types::{Action, Id, Kind, ObjectKey, Response, Scope, Step, Version, WatchEvent, Write};

/// The change of one revision.
#[derive(Debug, Clone, Copy)]
pub struct Fact {
    pub key: ObjectKey,
    /// Whether the revision deleted the object.
    pub deleted: bool,
    /// The written version; for a deletion, the deleted one.
    pub version: Version,
    /// The position of the first event in the trace that shows it.
    pub seen: usize,
}

/// A call with its answer.
#[derive(Debug, Clone)]
pub struct Call {
    pub number: u32,
    pub computer: usize,
    pub action: Action,
    /// The position in the trace where it began.
    pub called: usize,
    /// The position in the trace where it ended, and the answer.
    pub answer: Option<(usize, Response)>,
}

impl Call {
    /// The transaction, if it is one.
    pub fn write(&self) -> Option<&Write> {
        match &self.action {
            Action::Write(write) => Some(write),
            _ => None,
        }
    }
}

/// The state of an object at a revision, as far as the trace shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectState {
    Present(Version),
    Absent,
    /// The trace does not show it.
    Unclear,
}

/// The history of the store as far as the trace shows it.
#[derive(Debug, Default)]
pub struct Timeline {
    /// By revision.
    pub facts: BTreeMap<u64, Fact>,
    /// Contradictions, with their positions in the trace.
    pub conflicts: Vec<(usize, String)>,
    /// By number.
    pub calls: BTreeMap<u32, Call>,
    /// The revisions at which a step was seen; more than one is a bug.
    pub applied: BTreeMap<Id, Vec<u64>>,
    /// For each event, the newest revision that the trace has shown up to it.
    observed: Vec<u64>,
    by_key: BTreeMap<ObjectKey, Vec<u64>>,
    blind: Vec<u64>,
    /// The writes that took effect: the position of the call in the trace, and the first revision.
    firsts: Vec<(usize, u64)>,
}

impl Timeline {
    /// Derives the history from a trace.
    pub fn of(trace: &[Timed]) -> Self {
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
    pub fn state(&self, key: &ObjectKey, at: u64) -> ObjectState {
        let revisions = self.by_key.get(key).map_or(&[][..], Vec::as_slice);
        let until = revisions.partition_point(|revision| *revision <= at);
        let last = until.checked_sub(1).map(|index| revisions[index]);
        if self.blind_within(last.unwrap_or(0), at) {
            return ObjectState::Unclear;
        }
        match last.map(|revision| self.facts[&revision]) {
            Some(fact) if !fact.deleted => ObjectState::Present(fact.version),
            _ => ObjectState::Absent,
        }
    }

    /// Checks that a reader may have found this version at a revision. Fails with a description of the difference.
    pub fn agrees(&self, key: &ObjectKey, at: u64, found: Option<Version>) -> Result<(), String> {
        let (known, shown) = (self.state(key, at), found.map_or("nothing".into(), |found| found.to_string()));
        match (known, found) {
            (ObjectState::Unclear, _) | (ObjectState::Absent, None) => Ok(()),
            (ObjectState::Present(known), Some(found)) if known == found => Ok(()),
            (ObjectState::Present(known), _) => Err(format!("{key} at {at} is {known}, not {shown}")),
            (ObjectState::Absent, Some(_)) => Err(format!("{key} at {at} is nothing, not {shown}")),
        }
    }

    /// Whether a watch of a set must deliver a revision; `None` if the trace does not show it.
    pub fn concerns(&self, scope: &Scope, revision: u64, fact: &Fact) -> Option<bool> {
        if scope.covers(&fact.key, &fact.version.content) {
            return Some(true);
        }
        match self.state(&fact.key, revision - 1) {
            ObjectState::Present(previous) => Some(scope.covers(&fact.key, &previous.content)),
            ObjectState::Absent => Some(false),
            ObjectState::Unclear => None,
        }
    }

    /// The revisions of a transaction that took effect, whether it was answered or not.
    pub fn range(&self, call: &Call) -> Option<(u64, u64)> {
        let steps = call.write()?.steps.len() as u64;
        if let Some((_, Response::Applied { first, last, .. })) = &call.answer {
            return Some((*first, *last));
        }
        let mut ids =
            self.applied.range(Id { call: call.number, step: 0 }..Id { call: call.number + 1, step: 0 });
        let (id, revisions) = ids.next()?;
        let first = revisions.first()?.checked_sub(u64::from(id.step))?;
        Some((first, first + steps - 1))
    }

    fn take_call(&mut self, index: usize, event: &Event) {
        match event {
            Event::Called { call, computer, action, .. } => {
                let (number, computer, action) = (*call, *computer, action.clone());
                self.calls.insert(number, Call { number, computer, action, called: index, answer: None });
            }
            Event::Answered { call, answer } => {
                if let Some(call) = self.calls.get_mut(call) {
                    call.answer = Some((index, answer.clone()));
                }
            }
            _ => {}
        }
    }

    /// Adds what an event shows. Returns the newest revision in it.
    fn take(&mut self, index: usize, event: &Event) -> u64 {
        match event {
            Event::Answered { call, answer } => self.take_answer(index, *call, answer),
            Event::Delivered { changes, .. } => {
                changes.iter().for_each(|seen| self.take_seen(index, seen));
                changes.iter().map(|seen| seen.revision).max().unwrap_or(0)
            }
            Event::Progress { revision, .. }
            | Event::Booted { revision, .. }
            | Event::State { revision, .. } => *revision,
            _ => 0,
        }
    }

    fn take_answer(&mut self, index: usize, call: u32, answer: &Response) -> u64 {
        match answer {
            Response::Applied { first, last, versions } => {
                let write = self.calls.get(&call).and_then(Call::write).cloned();
                let steps = write.map(|write| write.steps).unwrap_or_default();
                for ((step, version), revision) in steps.iter().zip(versions).zip(*first..) {
                    let deleted = matches!(step, Step::Delete(_));
                    self.add(index, revision, *step.key(), deleted, *version);
                }
                *last
            }
            Response::Found { at, version } => {
                if let (Some(version), Some(Action::Read(key))) =
                    (version, self.calls.get(&call).map(|call| call.action.clone()))
                {
                    self.add(index, version.revision, key, false, *version);
                }
                *at
            }
            Response::Listed { at, items } => {
                for (key, version) in items {
                    self.add(index, version.revision, *key, false, *version);
                }
                *at
            }
            _ => 0,
        }
    }

    fn take_seen(&mut self, index: usize, seen: &WatchEvent) {
        let deleted = seen.kind == Kind::Deleted;
        self.add(index, seen.revision, seen.key, deleted, seen.version);
        if let Some(previous) = seen.previous {
            self.add(index, previous.revision, seen.key, false, previous);
        }
    }

    fn add(&mut self, index: usize, revision: u64, key: ObjectKey, deleted: bool, version: Version) {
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
        let fact = Fact { key, deleted, version, seen: index };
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
    fn check_content(&mut self, index: usize, key: &ObjectKey, version: &Version) {
        let write = self.calls.get(&version.id.call).and_then(Call::write);
        let step = write.and_then(|write| write.steps.get(usize::from(version.id.step)));
        let written =
            matches!(step, Some(Step::Put(at, content)) if at == key && *content == version.content);
        if !written {
            self.conflicts.push((index, format!("no call has written {key} {version} with this content")));
        }
    }

    fn finish(&mut self, newest: u64) {
        for (revision, fact) in &self.facts {
            self.by_key.entry(fact.key).or_default().push(*revision);
        }
        self.blind = (1..=newest).filter(|revision| !self.facts.contains_key(revision)).collect();
        let firsts = self.calls.values().filter_map(|call| Some((call.called, self.range(call)?.0)));
        self.firsts = firsts.filter(|(_, first)| *first > 0).collect();
    }
}
