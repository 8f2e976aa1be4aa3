//! Decides which findings are new for a receiver, and which are resolved. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// A finding is sent after it has lasted this long, and resolved after it has been absent as long. A restart of a server is shorter.
pub(super) const LASTING: Duration = Duration::from_secs(10);
/// Number of findings with one name that a receiver gets. One alert stands for the others.
const OF_NAME_MAX: usize = 20;
/// The subject of that alert.
const OTHERS: &str = "others";
/// The length of a text. What was sent must fit into one ConfigMap.
const TEXT_CHARS_MAX: usize = 400;

/// What identifies an alert. The severity is a label in Alertmanager, so another severity is another alert.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Id {
    pub(super) name: String,
    pub(super) subject: String,
    pub(super) severity: String,
}

/// A finding as a receiver gets it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Alert {
    #[serde(flatten)]
    pub(super) id: Id,
    pub(super) what: String,
    #[serde(skip)]
    pub(super) fix: String,
    pub(super) since: Timestamp,
}

pub(super) type Alerts = BTreeMap<Id, Alert>;

/// One evaluation of the cluster.
pub(super) struct Round<'a> {
    /// The time since any fixed moment.
    pub(super) now: Duration,
    pub(super) found: Vec<Alert>,
    /// Whether the check behind an alert was made. An alert is not resolved because its check has failed.
    pub(super) is_checked: &'a dyn Fn(&Id) -> bool,
}

/// What a receiver is to get.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Message {
    pub(super) new: Vec<Alert>,
    pub(super) resolved: Vec<Alert>,
    /// Those that it has got before, with their present texts.
    pub(super) lasting: Vec<Alert>,
}

/// What a server remembers between its rounds.
#[derive(Default)]
pub(super) struct Tracker {
    /// The present findings, with the beginning of each.
    present: BTreeMap<Id, (Duration, Timestamp)>,
    /// Since when alerts that were sent have been absent.
    absent: BTreeMap<Id, Duration>,
    /// They stay until they are delivered, also if their finding ends before.
    due: Alerts,
}

impl Alert {
    pub(super) fn new(id: Id, what: &str, fix: &str, since: Timestamp) -> Self {
        let [what, fix] = [what, fix].map(|text| match text.char_indices().nth(TEXT_CHARS_MAX) {
            Some((end, _)) => format!("{}…", &text[..end]),
            None => text.to_owned(),
        });
        Self { id, what, fix, since }
    }
}

impl Message {
    pub(super) fn has_changes(&self) -> bool {
        !self.new.is_empty() || !self.resolved.is_empty()
    }

    /// Whether a resolved alert has only changed its severity.
    pub(super) fn continues(&self, Id { name, subject, .. }: &Id) -> bool {
        self.new
            .iter()
            .chain(&self.lasting)
            .any(|alert| alert.id.name == *name && alert.id.subject == *subject)
    }
}

impl Tracker {
    /// `sent` are the alerts that the receiver has got from any server.
    pub(super) fn plan(&mut self, sent: &Alerts, round: Round<'_>) -> Message {
        let Round { now, found, is_checked } = round;
        self.due.retain(|id, _| !sent.contains_key(id));
        let found = self.limited(sent, found);
        self.present.retain(|id, _| found.contains_key(id));
        for (id, alert) in &found {
            let (began, since) = *self.present.entry(id.clone()).or_insert((now, alert.since));
            if now >= began + LASTING && !sent.contains_key(id) {
                self.due.insert(id.clone(), Alert { since, ..alert.clone() });
            }
        }
        let is_absent = |id: &Id| sent.contains_key(id) && !found.contains_key(id) && is_checked(id);
        self.absent.retain(|id, _| is_absent(id));
        let mut message = Message { new: self.due.values().cloned().collect(), ..Message::default() };
        for (id, alert) in sent {
            if is_absent(id) && now >= *self.absent.entry(id.clone()).or_insert(now) + LASTING {
                message.resolved.push(alert.clone());
            } else {
                message.lasting.push(Alert { since: alert.since, ..found.get(id).unwrap_or(alert).clone() });
            }
        }
        message
    }

    /// Applies the limit for each name. Alerts that the receiver knows keep their places.
    fn limited(&self, sent: &Alerts, found: Vec<Alert>) -> Alerts {
        let mut taken = BTreeMap::<String, usize>::new();
        for id in sent.keys().chain(self.due.keys()).filter(|id| id.subject != OTHERS) {
            *taken.entry(id.name.clone()).or_default() += 1;
        }
        let (mut alerts, mut others) = (Alerts::new(), BTreeMap::<Id, (usize, Timestamp)>::new());
        for alert in found {
            let is_known = sent.contains_key(&alert.id) || self.due.contains_key(&alert.id);
            let taken = taken.entry(alert.id.name.clone()).or_default();
            if is_known || *taken < OF_NAME_MAX {
                *taken += usize::from(!is_known);
                alerts.entry(alert.id.clone()).or_insert(alert);
            } else {
                others.entry(Id { subject: OTHERS.to_owned(), ..alert.id }).or_insert((0, alert.since)).0 +=
                    1;
            }
        }
        for (id, (count, since)) in others {
            let what = format!("{count} more findings have this name");
            alerts.insert(id.clone(), Alert::new(id, &what, "kontiki status -o json", since));
        }
        alerts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alert(subject: &str) -> Alert {
        let id = Id { name: "Some".into(), subject: subject.into(), severity: "warning".into() };
        Alert::new(id, "what", "fix", Timestamp::UNIX_EPOCH)
    }

    /// Each round has the subjects that are found, `?` if they cannot be checked, `!` if the receiver is down, and `^` if another
    /// server takes over. Returns what the receiver gets in each round.
    fn play(rounds: &[&str]) -> Vec<String> {
        let (mut tracker, mut sent) = (Tracker::default(), Alerts::new());
        let step = |(number, round): (u32, &&str)| {
            if round.contains('^') {
                tracker = Tracker::default();
            }
            let found =
                round.split(' ').filter(|word| word.starts_with(char::is_alphanumeric)).map(alert).collect();
            let is_checked = |_: &Id| !round.contains('?');
            let message =
                tracker.plan(&sent, Round { now: LASTING * number, found, is_checked: &is_checked });
            let mut got = String::new();
            for alert in message.new.into_iter().filter(|_| !round.contains('!')) {
                got += &format!("+{}", alert.id.subject);
                sent.insert(alert.id.clone(), alert);
            }
            for alert in message.resolved.into_iter().filter(|_| !round.contains('!')) {
                got += &format!("-{}", alert.id.subject);
                sent.remove(&alert.id);
            }
            got
        };
        (0..).zip(rounds).map(step).collect()
    }

    #[test]
    fn a_finding_is_sent_once_and_resolved_once() {
        assert_eq!(play(&["a", "a b", "a", "a", "", "", ""]), ["", "+a", "", "", "", "-a", ""]);
        assert_eq!(play(&["a", "a", "", "a", "", "a"]), ["", "+a", "", "", "", ""]);
    }

    #[test]
    fn another_server_neither_repeats_nor_forgets() {
        assert_eq!(play(&["a b", "a b", "^ a", "a", "a"]), ["", "+a+b", "", "-b", ""]);
    }

    #[test]
    fn a_failed_check_resolves_nothing() {
        assert_eq!(play(&["a", "a", "?", "?", "?", "", ""]), ["", "+a", "", "", "", "", "-a"]);
    }

    #[test]
    fn a_receiver_that_was_down_gets_what_has_happened() {
        assert_eq!(play(&["a", "! a", "!", "!", "", "", "!", ""]), ["", "", "", "", "+a", "", "", "-a"]);
    }

    #[test]
    fn one_alert_stands_for_a_flood() {
        let flood =
            |from: usize| (from..from + 500).map(|number| format!("n{number}")).collect::<Vec<_>>().join(" ");
        let got = play(&[&flood(0), &flood(0), &flood(0), &format!("{} {}", flood(500), flood(0))]);
        assert_eq!(got[1].matches('+').count(), OF_NAME_MAX + 1);
        assert!(got[1].ends_with("+others") && got[2..] == ["", ""], "{got:?}");
    }
}
