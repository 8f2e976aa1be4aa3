//! Sends new and resolved findings to the URL in the setting `notify-url`, and calls `heartbeat-url` while the cluster itself is healthy.
//!
//! The leader sends. Without a leader, the first of the servers that reach each other sends the critical findings.

mod destination;
mod formats;
mod ledger;
mod plan;
pub mod trial;

use std::path::PathBuf;
use std::time::Duration;

use apiserver::SETTINGS_NAME;
use apiserver::receivers::{HEARTBEAT, NOTIFY, NotificationFormat, NotificationReceiver};
use controller_runtime::Client;
use jiff::Timestamp;
use netproxy::views::text;
use raft_store::{Interest, Store, View};
use tokio::time::Instant;

use crate::status::{FindingName, FindingSeverity, HealthFinding, HealthReporter};
use destination::{DeliveryError, ReceiverEndpoint};
use kontiki_cluster::config::cluster::ClusterSettings;
use ledger::DeliveryLog;
use plan::{Alert, AlertEvaluation, AlertId, AlertTracker, Notification};

/// The time between two evaluations of the cluster.
const EVERY: Duration = Duration::from_secs(15);
/// A delivery is repeated after a time that doubles up to this.
const PAUSE_MAX: Duration = Duration::from_mins(4);
/// Alertmanager gets the lasting alerts again after this time.
const REPEAT: Duration = Duration::from_mins(1);
/// A server that has not heard from a leader for this long has none.
const CONTACT: Duration = Duration::from_secs(5);
/// Number of failures in a row that are a finding.
const FAILURES_REPORTED: u32 = 2;
/// The finding about the notifier itself. It cannot be delivered, and must not keep a heartbeat from being tried again.
const OWN: FindingName = FindingName::NotificationsFailing;

/// What the notifier of a server uses.
#[derive(Clone)]
pub struct Notifier {
    /// It is read directly, because findings are also sent without a quorum.
    store: Store,
    connection: kube::Client,
    client: Client,
    reporter: HealthReporter,
    cluster: ClusterSettings,
    dir: PathBuf,
}

/// The receivers in the settings of the cluster.
#[derive(Clone, Default, PartialEq)]
struct Receivers {
    notify: Option<NotificationReceiver>,
    heartbeat: Option<NotificationReceiver>,
    is_copy: bool,
}

/// The attempts to reach one receiver.
#[derive(Default)]
struct DeliveryAttempts {
    failures: u32,
    reason: String,
    /// When the last attempt began, and the last that succeeded.
    last: Option<Instant>,
    succeeded: Option<Instant>,
}

/// What a server remembers between its rounds.
#[derive(Default)]
struct NotifierState {
    tracker: AlertTracker,
    notifications: DeliveryAttempts,
    heartbeats: DeliveryAttempts,
    /// How often the receiver has refused a message that may have been too long.
    shortenings: u32,
}

impl Receivers {
    fn of(view: &View) -> Self {
        let settings = ledger::stored(view, SETTINGS_NAME)
            .map(|(data, _)| data)
            .unwrap_or_default();

        // The API has refused invalid values.
        let [notify, heartbeat] = [NOTIFY, HEARTBEAT].map(|name| {
            NotificationReceiver::parse(name, text(&settings[name]))
                .ok()
                .flatten()
        });

        Self {
            notify,
            heartbeat,
            is_copy: !text(&settings["copy-of"]).trim().is_empty(),
        }
    }

    fn are_used(&self) -> bool {
        !self.is_copy && (self.notify.is_some() || self.heartbeat.is_some())
    }
}

/// Whether a time has passed, as nearly as the rounds can keep it.
fn has_passed(since: Option<Instant>, time: Duration) -> bool {
    since.is_none_or(|since| since.elapsed() + EVERY / 2 >= time)
}

impl DeliveryAttempts {
    fn may_retry(&self) -> bool {
        self.failures == 0
            || has_passed(
                self.last,
                PAUSE_MAX.min(EVERY * (1 << (self.failures - 1).min(8))),
            )
    }

    fn note(&mut self, setting: &str, began: Instant, outcome: Result<(), DeliveryError>) {
        self.last = Some(began);

        match outcome {
            Ok(()) => {
                self.failures = 0;
                self.succeeded = Some(began);
            }
            Err(error) => {
                let reason = error.to_string();
                tracing::warn!(setting, reason, "cannot reach a receiver, retrying");
                self.failures = self.failures.saturating_add(1);
                self.reason = reason;
            }
        }
    }
}

impl Notifier {
    /// The connection needs the permissions of the administrator. `dir` is the data directory of the server.
    pub fn new(
        store: Store,
        connection: kube::Client,
        reporter: HealthReporter,
        cluster: ClusterSettings,
        dir: PathBuf,
    ) -> Self {
        Self {
            store,
            client: Client::new(connection.clone()),
            connection,
            reporter,
            cluster,
            dir,
        }
    }

    /// Runs until it is dropped. A cluster without a receiver is never evaluated.
    pub async fn run(self) {
        let began = Instant::now();
        let mut memory = NotifierState::default();
        let mut receivers = Receivers::default();
        let mut next = began;
        let mut tried = None;
        let mut ledger = DeliveryLog::open(&self.dir);

        loop {
            let view = self.store.view();

            let watch = |name| {
                self.store
                    .watch(Interest::Object(ledger::key(name)), view.revision())
                    .ok()
            };

            let watches = watch(SETTINGS_NAME).zip(watch(trial::NAME));
            let present = Receivers::of(&view);

            if present != receivers {
                receivers = present;
                next = Instant::now();
                memory = NotifierState::default();
                self.reporter.set_notification_failure(None);
            }

            if self.leads() {
                self.answer_trial(&view, &receivers, &mut tried).await;
            }

            drop(view);

            if receivers.are_used() && Instant::now() >= next {
                next = Instant::now() + EVERY;
                self.round(&receivers, &mut memory, &mut ledger, began).await;
            }

            let changed = async {
                let Some((mut settings, mut trial)) = watches else {
                    return false;
                };

                tokio::select! { ended = settings.next() => ended.is_ok(), ended = trial.next() => ended.is_ok() }
            };

            tokio::select! {
                // A watch ends when the server installs a snapshot or stops.
                is_change = changed => if !is_change { tokio::time::sleep(Duration::from_secs(1)).await },
                () = tokio::time::sleep_until(next), if receivers.are_used() => {}
            }
        }
    }

    fn leads(&self) -> bool {
        self.store.term().is_some() && self.store.in_contact(CONTACT)
    }

    /// Whether this server would speak for those that have no leader. An only server is in contact also if its disk has failed.
    fn deputizes(&self) -> bool {
        let own = self.store.own_member().map(|member| member.id);

        self.store.members().len() == 1
            || (!self.store.in_contact(CONTACT) && self.reporter.reachable().first().copied() == own)
    }

    async fn round(
        &self,
        receivers: &Receivers,
        memory: &mut NotifierState,
        ledger: &mut DeliveryLog,
        began: Instant,
    ) {
        let leads = self.leads();

        if leads || self.deputizes() {
            let now = began.elapsed();
            let findings = self.reporter.findings(self.connection.clone(), EVERY / 3).await;

            // Findings of a server that has lost the lead meanwhile may be about its own isolation.
            let leads = leads && self.leads();

            // A server that has only lost its own disk leaves the findings to the leader.
            let is_leaderless = self.store.members().len() == 1
                || findings
                    .iter()
                    .any(|finding| finding.is(FindingName::NoQuorum) || finding.is(FindingName::NoLeader));

            if let Some(receiver) = receivers.notify.as_ref().filter(|_| leads || is_leaderless) {
                self.notify(receiver, (&findings, now), leads, (memory, ledger))
                    .await;
            }

            // The heartbeat is the only sign that the cluster lives, so no tenant may be able to stop it.
            let is_well = memory.notifications.failures < FAILURES_REPORTED
                && findings.iter().all(|finding| {
                    finding.severity == FindingSeverity::Info || finding.is(OWN) || finding.is_of_tenants()
                });

            if let Some(receiver) = receivers.heartbeat.as_ref().filter(|_| leads && is_well)
                && has_passed(memory.heartbeats.succeeded, receiver.every)
            {
                let began = Instant::now();

                memory
                    .heartbeats
                    .note(HEARTBEAT, began, self.beat(receiver).await);
            }
        } else {
            *memory = NotifierState::default();
        }

        if self.store.in_contact(CONTACT) {
            ledger.save(&self.client, self.store.view()).await;
        }

        let failing = [(NOTIFY, &memory.notifications), (HEARTBEAT, &memory.heartbeats)];

        let failing = failing
            .into_iter()
            .find(|(_, attempts)| attempts.failures >= FAILURES_REPORTED);

        self.reporter
            .set_notification_failure(failing.map(|(setting, DeliveryAttempts { reason, .. })| {
                (
                    format!("cannot reach the receiver in {setting}: {reason}"),
                    "kontiki notify test".to_owned(),
                )
            }));
    }

    async fn beat(&self, receiver: &NotificationReceiver) -> Result<(), DeliveryError> {
        ReceiverEndpoint::of(receiver, &self.client)
            .await?
            .send(None, &self.client, &self.cluster)
            .await
    }

    async fn notify(
        &self,
        receiver: &NotificationReceiver,
        (findings, now): (&[HealthFinding], Duration),
        leads: bool,
        (memory, ledger): (&mut NotifierState, &mut DeliveryLog),
    ) {
        let NotifierState {
            tracker,
            notifications,
            shortenings,
            ..
        } = memory;

        let began = Instant::now();

        let destination = match ReceiverEndpoint::of(receiver, &self.client).await {
            Ok(destination) => destination,
            Err(error) => return notifications.note(NOTIFY, began, Err(error)),
        };

        let cluster = self.name(receiver);

        if ledger.select(destination.fingerprint(&cluster)).await {
            *notifications = DeliveryAttempts::default();
        }

        let is_sent = |finding: &&HealthFinding| match finding.severity {
            FindingSeverity::Critical => true,
            FindingSeverity::Warning => leads && !finding.is(OWN),
            FindingSeverity::Info => leads && receiver.includes_info,
        };

        let found = findings.iter().filter(is_sent).flat_map(alerts).collect();

        let is_checked = |id: &AlertId| {
            leads
                && !findings
                    .iter()
                    .any(|finding| finding.hides(&id.name, &id.subject))
        };

        let mut message = tracker.plan(
            &ledger.sent(&self.store.view()),
            AlertEvaluation {
                now,
                found,
                is_checked: &is_checked,
            },
        );

        if !leads {
            // The leader may have resolved the others since this server was cut off.
            message
                .lasting
                .retain(|sent| findings.iter().flat_map(alerts).any(|alert| alert.id == sent.id));

            let own = self
                .store
                .own_member()
                .map(|member| member.address.to_string())
                .unwrap_or_default();

            message
                .new
                .iter_mut()
                .for_each(|alert| alert.what += &format!(" (reported by {own})"));
        }

        let is_wanted = match destination.format {
            NotificationFormat::Alertmanager => {
                message.has_changes()
                    || (!message.lasting.is_empty() && has_passed(notifications.succeeded, REPEAT))
            }
            NotificationFormat::Slack | NotificationFormat::Ntfy | NotificationFormat::Json => {
                formats::has_text(&message)
            }
        };

        if !is_wanted {
            notifications.failures = 0;
            ledger.add(message).await;
        } else if notifications.may_retry() {
            formats::shorten(&mut message, destination.format, &cluster, *shortenings);
            let outcome = self.post(&destination, &cluster, &message).await;

            match &outcome {
                Ok(()) => ledger.add(message).await,
                Err(error) if error.may_be_too_long() => *shortenings = shortenings.saturating_add(1),
                Err(_) => {}
            }

            notifications.note(NOTIFY, began, outcome);
        }
    }

    async fn post(
        &self,
        destination: &ReceiverEndpoint,
        cluster: &str,
        message: &Notification,
    ) -> Result<(), DeliveryError> {
        let encoded = formats::encode(destination.format, cluster, message, Timestamp::now());
        destination.send(Some(encoded), &self.client, &self.cluster).await
    }

    /// The name of the cluster in messages. The uid of kube-system is how other tools tell clusters apart, too.
    fn name(&self, receiver: &NotificationReceiver) -> String {
        receiver.cluster.clone().unwrap_or_else(|| {
            let view = self.store.view();

            let uid = view
                .find("namespaces", "", "kube-system")
                .map_or("", |entry| &entry.object.uid);

            uid.chars().take(8).collect()
        })
    }
}

/// One alert for each subject, so that a lasting one hides no later one.
fn alerts(finding: &HealthFinding) -> Vec<Alert> {
    let alert = |subject: &str, what: &str| {
        let severity = finding.severity.as_str().to_owned();

        let id = AlertId {
            name: finding.name.clone(),
            subject: subject.to_owned(),
            severity,
        };

        Alert {
            cause: finding.cause.clone(),
            ..Alert::new(id, what, &finding.fix, Timestamp::now())
        }
    };

    match &finding.items[..] {
        [] => vec![alert(&finding.subject, &finding.what)],
        items => items
            .iter()
            .map(|item| alert(&item.subject, &item.what))
            .collect(),
    }
}
