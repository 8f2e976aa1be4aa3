//! Decides which findings are new for a receiver, and which are resolved. Pure.
//!
//! The plan compares the findings with what the receiver has got from any server, not with the previous round. A new leader
//! therefore repeats nothing, and a failed delivery needs no separate retry. Limits apply to each namespace, so that a flood
//! in one does not hide the findings of another.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::status::{FindingCause, namespace};

/// A finding is sent after it has lasted this long, and resolved after it has been absent as long. A restart of a server is shorter.
pub(super) const LASTING: Duration = Duration::from_secs(10);
/// Number of findings with one name that a receiver gets: of the cluster, of one namespace, and of all together. One alert stands
/// for the others.
const OF_CLUSTER_MAX: usize = 20;
const OF_NAMESPACE_MAX: usize = 10;
const OF_NAME_MAX: usize = 100;
/// The subject of that alert begins with this.
const OTHERS: &str = "others";
/// It is sent again when it stands for more, but not before this time.
const OTHERS_PAUSE: Duration = Duration::from_mins(10);
/// New alerts of one namespace in an hour. Its users could otherwise break and repair things all day.
const BUDGET: (usize, Duration) = (30, Duration::from_hours(1));
/// The length of a text. What was sent must fit into one ConfigMap.
const TEXT_CHARS_MAX: usize = 400;

/// What identifies an alert. The severity is a label in Alertmanager, so another severity is another alert.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct AlertId {
    pub(super) name: String,
    pub(super) subject: String,
    pub(super) severity: String,
}

/// A finding as a receiver gets it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Alert {
    #[serde(flatten)]
    pub(super) id: AlertId,
    pub(super) what: String,
    #[serde(skip)]
    pub(super) fix: String,
    pub(super) since: Timestamp,
    #[serde(skip)]
    pub(super) cause: Option<FindingCause>,
    /// Its position in the status.
    #[serde(skip)]
    pub(super) position: usize,
    /// The number of findings that it stands for, if it is that of the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) count: Option<usize>,
}

pub(super) type Alerts = BTreeMap<AlertId, Alert>;

/// One evaluation of the cluster.
pub(super) struct AlertEvaluation<'a> {
    /// The time since any fixed moment.
    pub(super) now: Duration,
    pub(super) found: Vec<Alert>,
    /// Whether the check behind an alert was made. An alert is not resolved because its check has failed.
    pub(super) is_checked: &'a dyn Fn(&AlertId) -> bool,
}

/// What a receiver is to get.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Notification {
    /// In the order of the status.
    pub(super) new: Vec<Alert>,
    pub(super) resolved: Vec<Alert>,
    /// Those that it has got before, with their present texts.
    pub(super) lasting: Vec<Alert>,
    /// The number of alerts that did not fit, and wait for the next message.
    pub(super) postponed: usize,
    /// The limit for the bytes of the text.
    pub(super) bytes_max: Option<usize>,
}

/// What a server remembers between its rounds.
#[derive(Default)]
pub(super) struct AlertTracker {
    /// The present findings, with the beginning of each.
    present: BTreeMap<AlertId, (Duration, Timestamp)>,
    /// Since when alerts that were sent have been absent.
    absent: BTreeMap<AlertId, Duration>,
    /// They stay until they are delivered, also if their finding ends before.
    due: Alerts,
    /// When the recent alerts of each namespace became due.
    spent: BTreeMap<String, VecDeque<Duration>>,
}

impl Alert {
    pub(super) fn new(id: AlertId, what: &str, fix: &str, since: Timestamp) -> Self {
        let [what, fix] = [what, fix].map(|text| match text.char_indices().nth(TEXT_CHARS_MAX) {
            Some((end, _)) => format!("{}…", &text[..end]),
            None => text.to_owned(),
        });

        Self {
            id,
            what,
            fix,
            since,
            cause: None,
            position: 0,
            count: None,
        }
    }
}

impl Notification {
    pub(super) fn has_changes(&self) -> bool {
        !self.new.is_empty() || !self.resolved.is_empty()
    }

    /// Whether a resolved alert has only changed its severity, or has become a worse one.
    pub(super) fn continues(&self, AlertId { name, subject, .. }: &AlertId) -> bool {
        let worse = [("NodeSilent", "NodeNotReady"), ("VolumeNearlyFull", "VolumeFull")];
        let follows = |other: &str| other == name || worse.contains(&(name, other));

        self.new
            .iter()
            .chain(&self.lasting)
            .any(|alert| follows(&alert.id.name) && alert.id.subject == *subject)
    }
}

impl AlertTracker {
    /// `sent` are the alerts that the receiver has got from any server.
    pub(super) fn plan(&mut self, sent: &Alerts, round: AlertEvaluation<'_>) -> Notification {
        let AlertEvaluation {
            now,
            found,
            is_checked,
        } = round;

        let is_news = |alert: &Alert| sent.get(&alert.id).is_none_or(|known| alert.count > known.count);
        self.due.retain(|_, alert| is_news(alert));

        self.spent.retain(|_, times| {
            while times.pop_front_if(|time| now >= *time + BUDGET.1).is_some() {}
            !times.is_empty()
        });

        let found = self.limited(sent, found);
        self.present.retain(|id, _| found.contains_key(id));

        for (id, alert) in &found {
            let (began, since) = self.present.entry(id.clone()).or_insert((now, alert.since));

            let wait = if sent.contains_key(id) {
                OTHERS_PAUSE
            } else {
                LASTING
            };

            if self.due.contains_key(id) || (now >= *began + wait && is_news(alert)) {
                let is_first = self
                    .due
                    .insert(
                        id.clone(),
                        Alert {
                            since: *since,
                            ..alert.clone()
                        },
                    )
                    .is_none();

                *began = now;

                if let Some(namespace) = namespace(&id.subject).filter(|_| is_first) {
                    self.spent.entry(namespace.to_owned()).or_default().push_back(now);
                }
            }
        }

        // Without a budget, the end of this alert would only prepare the next one.
        let is_held = |id: &AlertId| id.subject.starts_with(OTHERS) && !has_budget(&self.spent, &id.subject);

        let is_absent =
            |id: &AlertId| sent.contains_key(id) && !found.contains_key(id) && is_checked(id) && !is_held(id);

        self.absent.retain(|id, _| is_absent(id));

        let mut message = Notification {
            new: self.due.values().cloned().collect(),
            ..Notification::default()
        };

        message.new.sort_by_key(|alert| alert.position);

        for (id, alert) in sent.iter().filter(|(id, _)| !self.due.contains_key(id)) {
            if is_absent(id) && now >= *self.absent.entry(id.clone()).or_insert(now) + LASTING {
                message.resolved.push(alert.clone());
            } else {
                message.lasting.push(Alert {
                    since: alert.since,
                    ..found.get(id).unwrap_or(alert).clone()
                });
            }
        }

        message
    }

    /// Applies the limits. Alerts that the receiver knows keep their places.
    fn limited(&self, sent: &Alerts, found: Vec<Alert>) -> Alerts {
        let group = |id: &AlertId| (id.name.clone(), namespace(&id.subject).map(str::to_owned));
        let mut of_group = BTreeMap::<_, usize>::new();
        let mut of_name = BTreeMap::<String, usize>::new();

        for id in sent
            .keys()
            .chain(self.due.keys())
            .filter(|id| !id.subject.starts_with(OTHERS))
        {
            *of_group.entry(group(id)).or_default() += 1;
            *of_name.entry(id.name.clone()).or_default() += 1;
        }

        let mut alerts = Alerts::new();
        let mut others = BTreeMap::<AlertId, Vec<Alert>>::new();

        for (position, alert) in found.into_iter().enumerate() {
            let alert = Alert { position, ..alert };
            let id = &alert.id;
            let namespace = namespace(&alert.id.subject);
            let is_known = sent.contains_key(id) || self.due.contains_key(id);
            let in_group = of_group.entry(group(id)).or_default();
            let in_all = of_name.entry(id.name.clone()).or_default();

            let has_room = *in_group
                < if namespace.is_some() {
                    OF_NAMESPACE_MAX
                } else {
                    OF_CLUSTER_MAX
                };

            if is_known || (has_room && *in_all < OF_NAME_MAX && has_budget(&self.spent, &id.subject)) {
                *in_group += usize::from(!is_known);
                *in_all += usize::from(!is_known);
                alerts.entry(id.clone()).or_insert(alert);
                continue;
            }

            let own = namespace.filter(|_| *in_all < OF_NAME_MAX);
            let subject = own.map_or(OTHERS.to_owned(), |namespace| format!("{OTHERS}/{namespace}/*"));

            others
                .entry(AlertId {
                    subject,
                    ..id.clone()
                })
                .or_default()
                .push(alert);
        }

        for (id, all) in others {
            let subjects: Vec<_> = all.iter().map(|alert| alert.id.subject.as_str()).collect();

            let what = format!(
                "{} more findings have this name: {}",
                all.len(),
                subjects.join(", ")
            );

            let alert = Alert::new(id.clone(), &what, "kontiki status -o json", all[0].since);

            alerts.insert(
                id,
                Alert {
                    count: Some(all.len()),
                    position: all[0].position,
                    ..alert
                },
            );
        }

        alerts
    }
}

fn has_budget(spent: &BTreeMap<String, VecDeque<Duration>>, subject: &str) -> bool {
    namespace(subject)
        .and_then(|namespace| spent.get(namespace))
        .is_none_or(|times| times.len() < BUDGET.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alert(subject: &str) -> Alert {
        let id = AlertId {
            name: "Some".into(),
            subject: subject.into(),
            severity: "warning".into(),
        };

        Alert::new(id, "what", "fix", Timestamp::UNIX_EPOCH)
    }

    /// One evaluation of the cluster.
    #[derive(Clone, Default)]
    struct Evaluation {
        found: Vec<Alert>,
        is_unchecked: bool,
        is_receiver_down: bool,
        is_on_new_leader: bool,
    }

    /// An evaluation with a finding for each word.
    fn finds(subjects: &str) -> Evaluation {
        Evaluation {
            found: subjects.split_whitespace().map(alert).collect(),
            ..Evaluation::default()
        }
    }

    impl Evaluation {
        fn unchecked(mut self) -> Self {
            self.is_unchecked = true;
            self
        }

        fn receiver_down(mut self) -> Self {
            self.is_receiver_down = true;
            self
        }

        fn on_new_leader(mut self) -> Self {
            self.is_on_new_leader = true;
            self
        }
    }

    /// Returns what the receiver gets after each evaluation.
    fn play(evaluations: &[Evaluation]) -> Vec<String> {
        let mut tracker = AlertTracker::default();
        let mut sent = Alerts::new();
        let mut received = Vec::new();

        for (number, evaluation) in (0_u32..).zip(evaluations) {
            if evaluation.is_on_new_leader {
                tracker = AlertTracker::default();
            }

            let is_checked = |_: &AlertId| !evaluation.is_unchecked;

            let message = tracker.plan(
                &sent,
                AlertEvaluation {
                    now: LASTING * number,
                    found: evaluation.found.clone(),
                    is_checked: &is_checked,
                },
            );

            let mut got = Vec::new();

            if !evaluation.is_receiver_down {
                for alert in message.new {
                    got.push(format!("new {}", alert.id.subject));
                    sent.insert(alert.id.clone(), alert);
                }

                for alert in message.resolved {
                    got.push(format!("resolved {}", alert.id.subject));
                    sent.remove(&alert.id);
                }
            }

            received.push(got.join(", "));
        }

        received
    }

    #[test]
    fn a_finding_is_sent_once_and_resolved_once() {
        assert_eq!(
            play(&[
                finds("a"),
                finds("a b"),
                finds("a"),
                finds("a"),
                finds(""),
                finds(""),
                finds("")
            ]),
            ["", "new a", "", "", "", "resolved a", ""]
        );

        assert_eq!(
            play(&[
                finds("a"),
                finds("a"),
                finds(""),
                finds("a"),
                finds(""),
                finds("a")
            ]),
            ["", "new a", "", "", "", ""]
        );
    }

    #[test]
    fn another_server_neither_repeats_nor_forgets() {
        assert_eq!(
            play(&[
                finds("a b"),
                finds("a b"),
                finds("a").on_new_leader(),
                finds("a"),
                finds("a")
            ]),
            ["", "new a, new b", "", "resolved b", ""]
        );
    }

    #[test]
    fn a_failed_check_resolves_nothing() {
        assert_eq!(
            play(&[
                finds("a"),
                finds("a"),
                finds("").unchecked(),
                finds("").unchecked(),
                finds("").unchecked(),
                finds(""),
                finds("")
            ]),
            ["", "new a", "", "", "", "", "resolved a"]
        );
    }

    #[test]
    fn a_receiver_that_was_down_gets_what_has_happened() {
        assert_eq!(
            play(&[
                finds("a"),
                finds("a").receiver_down(),
                finds("").receiver_down(),
                finds("").receiver_down(),
                finds(""),
                finds(""),
                finds("").receiver_down(),
                finds("")
            ]),
            ["", "", "", "", "new a", "", "", "resolved a"]
        );
    }

    #[test]
    fn one_alert_stands_for_a_flood() {
        let flood = |from: usize| {
            (from..from + 500)
                .map(|number| format!("n{number}"))
                .collect::<Vec<_>>()
                .join(" ")
        };

        let got = play(&[
            finds(&flood(0)),
            finds(&flood(0)),
            finds(&flood(0)),
            finds(&format!("{} {}", flood(500), flood(0))),
        ]);

        assert_eq!(got[1].matches("new ").count(), OF_CLUSTER_MAX + 1);
        assert!(got[1].ends_with("new others") && got[2..] == ["", ""], "{got:?}");
    }

    #[test]
    fn a_namespace_hides_neither_another_one_nor_its_own_later_findings() {
        let lab = |count: usize| {
            (0..count)
                .map(|number| format!("c/lab/{number}"))
                .collect::<Vec<_>>()
                .join(" ")
        };

        let later = format!("{} c/shop/db", lab(41));
        let got = play(&[vec![finds(&lab(40)); 2], vec![finds(&later); 70]].concat());
        assert_eq!(got[1].matches("new ").count(), OF_NAMESPACE_MAX + 1);

        let afterwards: Vec<&str> = got[2..]
            .iter()
            .map(String::as_str)
            .filter(|got| !got.is_empty())
            .collect();
        assert_eq!(afterwards.join(", "), "new c/shop/db, new others/lab/*");
    }

    #[test]
    fn a_namespace_that_keeps_breaking_things_is_heard_less() {
        let rounds: Vec<_> = (0..340)
            .map(|round| finds(&format!("c/lab/{}", round / 2)))
            .collect();
        let got = play(&rounds).concat();
        assert_eq!(got.matches("new ").count(), BUDGET.0 + 1);
    }
}
