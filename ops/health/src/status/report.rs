//! Collects the facts about the cluster for the command line, the web page, the metrics and the notifications, and answers
//! the other servers when they do the same. It evaluates nothing unless one of them asks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use controller_runtime::panics::retrying;
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt as _, StreamExt as _};
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};
use parking_lot::Mutex;
use raft_store::{FEATURE_LEVEL_MAX, MemberId, Store};
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use values::metrics::Scrape;

use super::backups::LISTED_AGE_MAX;
use super::cached::CachedValue;
use super::catalog::ClusterHealth;
use super::error::FactError;
use super::facts::{ApiFacts, ClusterFacts, ClusterStatus};
use super::finding::HealthFinding;
use super::own::{CONTACT_MAX, ServerChecks, ServerFacts, ServerParts};
use super::served::{CheckAccess, CheckContext, ObjectInspector};
use super::servers::{MemberFacts, wrong_clocks};
use super::summary::ServerSummary;
use super::{content, metrics};
use kontiki_cluster::disk_space::SAMPLE_EVERY;
use kontiki_cluster::manifests::manifest_states;
use kontiki_cluster::peers::ClusterPeers;
use kontiki_cluster::peers::contacts::{LastContact, PeerContacts};
use kontiki_cluster::peers::links::SummaryError;
use kontiki_cluster::peers::members::membership;

/// A server that joins gives up after this time.
const LEARNING_MAX: Duration = Duration::from_secs(60);
const MANIFESTS_WAIT_MAX: Duration = Duration::from_secs(8);
/// Number of summaries that are prepared at the same time.
const SUMMARIES_MAX: usize = 16;
/// Each scrape starts an evaluation, but at most one in this time, or fewer if they are expensive.
const REFRESH_EVERY: Duration = Duration::from_secs(10);
/// An older evaluation is not served as metrics. Prometheus drops a series after the same time.
const SERVED_AGE_MAX: Duration = Duration::from_secs(300);
/// How long a scrape waits for a list of the backups, once in [`LISTED_AGE_MAX`].
const LISTING_WAIT_MAX: Duration = Duration::from_millis(250);

/// Evaluates the health of the cluster. Clones share their results.
#[derive(Clone)]
pub struct HealthReporter(Arc<ReporterState>);

struct ReporterState {
    own: ServerChecks,
    /// `None` for a server that never has peers.
    contacts: Option<Arc<PeerContacts>>,
    inspector: ObjectInspector,
    status: CachedValue<Arc<ClusterStatus>>,
    /// The client of [`HealthReporter::run`]. It refers to the API server, which refers to this reporter.
    client: Mutex<Option<kube::Client>>,
    /// Since when each learner has been one.
    learners: Mutex<BTreeMap<MemberId, Instant>>,
    scrape: Notify,
}

impl HealthReporter {
    /// A reporter for a server. It has `peers` if other servers can join it.
    pub fn new(parts: ServerParts, peers: Option<&ClusterPeers>) -> Self {
        Self(Arc::new(ReporterState {
            own: ServerChecks::new(parts, peers.map(|peers| peers.links.clone())),
            contacts: peers.map(|peers| peers.contacts.clone()),
            inspector: ObjectInspector::default(),
            status: CachedValue::default(),
            client: Mutex::default(),
            learners: Mutex::default(),
            scrape: Notify::new(),
        }))
    }

    /// Answers the other servers, takes the samples for trends, and keeps the metrics new while they are scraped. `client` has
    /// all permissions. The server counts as crashed unless this ends through `stop`.
    pub fn run(&self, client: kube::Client, stop: CancellationToken) -> BoxFuture<'static, ()> {
        let reporter = self.clone();
        let requests = self.store().summaries().requests();
        *self.0.client.lock() = Some(client.clone());

        Box::pin(async move {
            let own = &reporter.0.own;
            let client = &client;

            let requests = futures::stream::unfold(requests, async |mut requests| {
                Some((requests.recv().await?, requests))
            });

            let answering = requests.for_each_concurrent(SUMMARIES_MAX, |(_, answer)| async move {
                if let Some(facts) =
                    controller_runtime::panics::contained("status", "", own.check(client).boxed()).await
                {
                    // The other server may have given up.
                    let _ = answer.send(serde_json::to_vec(&facts.summary).unwrap_or_default().into());
                }
            });

            let sampling = retrying("status", || reporter.sample());
            let refreshing = retrying("status", || reporter.refresh(client));

            let all = async {
                tokio::join!(
                    own.note_start(),
                    answering.boxed(),
                    sampling.boxed(),
                    refreshing.boxed()
                )
            };

            stop.run_until_cancelled(all).await;
            own.note_stop();
            *reporter.0.client.lock() = None;
        })
    }

    /// The findings of an evaluation that began at most `max_age` ago, the worst first. `client` has all permissions.
    pub async fn findings(&self, client: kube::Client, max_age: Duration) -> Vec<HealthFinding> {
        self.evaluated(client, max_age).await.findings.clone()
    }

    /// The servers that have answered the last regular question, including this one, in the order of their numbers.
    pub fn reachable(&self) -> Vec<MemberId> {
        let answered = self
            .last_contacts()
            .into_iter()
            .filter(|(answer, _)| answer.supported.is_ok() && !answer.member.is_witness);

        let mut all: Vec<MemberId> = answered.map(|(answer, _)| answer.member.id).collect();
        all.extend(self.store().own_member().map(|own| own.id));
        all.sort();
        all.dedup();
        all
    }

    /// Sets or clears what is wrong with the notifications of this server, and the fix.
    pub fn set_notification_failure(&self, failure: Option<(String, String)>) {
        *self.0.own.notification_failure.lock() = failure;
    }

    fn store(&self) -> &Store {
        self.0.own.store()
    }

    fn last_contacts(&self) -> Vec<LastContact> {
        self.0
            .contacts
            .as_ref()
            .map(|contacts| contacts.last())
            .unwrap_or_default()
    }

    async fn sample(&self) {
        let mut ticks = tokio::time::interval(SAMPLE_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        loop {
            ticks.tick().await;
            self.late_learners();
            self.0.own.sample().await;
        }
    }

    async fn refresh(&self, client: &kube::Client) {
        loop {
            self.0.scrape.notified().await;
            self.evaluated(client.clone(), REFRESH_EVERY / 2).await;
            tokio::time::sleep(self.0.status.pause().max(REFRESH_EVERY)).await;
        }
    }

    fn evaluated(&self, client: kube::Client, max_age: Duration) -> BoxFuture<'_, Arc<ClusterStatus>> {
        // The reads of that client do not fill the audit log.
        let client = self.0.client.lock().clone().unwrap_or(client);

        Box::pin(async move {
            let evaluate = move || {
                let reporter = self.clone();
                let client = client.clone();
                async move { Arc::new(reporter.collect(&client).await.status(Timestamp::now())) }.boxed()
            };

            self.0
                .status
                .get(max_age, evaluate)
                .await
                .unwrap_or_else(|| Arc::new(ClusterStatus::interrupted()))
        })
    }

    async fn collect(&self, client: &kube::Client) -> ClusterFacts {
        let store = self.store();

        let asking = async {
            let Some(contacts) = &self.0.contacts else {
                return Vec::new();
            };

            contacts.ask(store).await
        };

        let asking = asking.boxed().shared();

        let without_quorum = async {
            let asked = asking.clone().await;

            if asked.is_empty() || membership(store, asked).reaches_majority() {
                std::future::pending::<()>().await;
            }
        };

        let reading = async {
            tokio::select! {
                () = without_quorum => None,
                objects = self.read_objects(client).boxed() => objects,
            }
        };

        let (asked, own, mut summaries, objects) = tokio::join!(
            asking.clone(),
            self.0.own.check(client).boxed(),
            self.summaries().boxed(),
            reading
        );

        let ServerFacts {
            summary,
            certificates,
            store: report,
            unreadable,
        } = own;

        let own = store
            .own_member()
            .map(|own| own.id.to_string())
            .unwrap_or_default();

        let mut listed = membership(store, asked.clone());

        // The shortest of several probes compares the clocks more exactly than a single answer does.
        for member in &mut listed.members {
            let link = summary.links.iter().find(|link| link.to == member.id);
            member.skew_ms = link.and_then(|link| link.skew_ms).or(member.skew_ms);
        }

        summaries.insert(own.clone(), Ok(summary));

        let is_upgraded = |(answer, _): &LastContact| {
            answer
                .supported
                .as_ref()
                .is_ok_and(|level| *level >= FEATURE_LEVEL_MAX)
        };

        let servers = MemberFacts {
            is_uncommitted: !asked.is_empty()
                && store.feature_level() < FEATURE_LEVEL_MAX
                && asked.iter().all(is_upgraded),
            had_three_voters: kontiki_cluster::joining::had_three_voters(store),
            has_leader: objects.is_some() && store.in_contact(CONTACT_MAX),
            late_learners: self.late_learners().iter().map(ToString::to_string).collect(),
            membership: listed,
            summaries,
            own,
        };

        ClusterFacts {
            servers,
            certificates,
            store: report,
            unreadable,
            objects,
            copy_of: copy_of(store),
        }
    }

    async fn summaries(&self) -> BTreeMap<String, Result<ServerSummary, SummaryError>> {
        let Some(links) = &self.0.own.links else {
            return BTreeMap::new();
        };

        let others = self.0.own.others();
        let summaries = join_all(others.iter().map(|other| links.summary(other))).await;

        others
            .iter()
            .map(|other| other.id.to_string())
            .zip(summaries)
            .collect()
    }

    /// `None` without contact with a leader.
    async fn read_objects(&self, client: &kube::Client) -> Option<ApiFacts> {
        let store = self.store();

        if !store.in_contact(CONTACT_MAX) {
            return None;
        }

        let circumstances = self.circumstances();
        let now = circumstances.now;
        let access = self.access(client);
        let api = controller_runtime::Client::new(client.clone());

        let (inspection, manifests) = tokio::join!(
            self.0.inspector.inspect(access, circumstances),
            tokio::time::timeout(MANIFESTS_WAIT_MAX, manifest_states(&api))
        );

        let manifests = match manifests {
            Ok(read) => read.map_err(FactError::from),
            Err(_) => Err(FactError::ApiTimedOut(MANIFESTS_WAIT_MAX)),
        };

        Some(ApiFacts {
            inspection,
            manifests,
            writers: content::of_writers(&store.frozen(), now),
        })
    }

    fn circumstances(&self) -> CheckContext {
        let store = self.store();
        let known = membership(store, self.last_contacts());
        let wrong = wrong_clocks(&known, |member| member.skew_ms);
        let own = store.own_member().map(|own| own.id.to_string());

        let ahead_ms = wrong
            .iter()
            .find(|(member, _)| Some(&member.id) == own.as_ref())
            .map_or(0, |(_, ahead)| *ahead);

        let now = Timestamp::now()
            .checked_sub(SignedDuration::from_millis(ahead_ms))
            .unwrap_or_else(|_| Timestamp::now());

        CheckContext {
            now,
            clocks_agree: wrong.is_empty(),
            has_schedule: self.0.own.schedule().is_some(),
        }
    }

    fn access(&self, client: &kube::Client) -> CheckAccess {
        CheckAccess {
            client: client.clone(),
            store: self.store().clone(),
            keyring: self.0.own.keyring(),
        }
    }

    /// The members that have been learners for too long. The time counts from the first call that saw each learner, so this
    /// must be called regularly.
    fn late_learners(&self) -> Vec<MemberId> {
        let members = self.store().members();
        let mut since = self.0.learners.lock();
        let learners = members.iter().filter(|member| !member.is_voter);

        *since = learners
            .map(|learner| {
                (
                    learner.id,
                    since.get(&learner.id).copied().unwrap_or_else(Instant::now),
                )
            })
            .collect();

        since
            .iter()
            .filter(|(_, since)| since.elapsed() > LEARNING_MAX)
            .map(|(id, _)| *id)
            .collect()
    }
}

fn copy_of(store: &Store) -> Option<String> {
    let (settings, _) = apiserver::stored::own_config_map(&store.view(), apiserver::SETTINGS_NAME)?;
    let original = settings["data"][api_objects::rehearsal::SETTING].as_str()?.trim();
    (!original.is_empty()).then(|| original.to_owned())
}

impl apiserver::EmbeddingProgram for HealthReporter {
    fn status(&self, client: apiserver::LoopbackClient) -> BoxFuture<'_, Value> {
        Box::pin(async move {
            self.evaluated(kontiki_cluster::client::unfenced(client), Duration::ZERO)
                .await
                .json
                .clone()
        })
    }

    fn namespace_status(
        &self,
        client: apiserver::LoopbackClient,
        reader: apiserver::NamespaceReader,
    ) -> BoxFuture<'_, Value> {
        // The reads of that client do not fill the audit log.
        let own = self.0.client.lock().clone();
        let client = own.unwrap_or_else(|| kontiki_cluster::client::unfenced(client));

        Box::pin(async move {
            let access = self.access(&client);
            let inspector = &self.0.inspector;
            let findings = inspector
                .inspect_namespace(access, self.circumstances(), &reader)
                .await;

            json!({"namespace": reader.namespace, "health": ClusterHealth::of(&findings), "findings": findings})
        })
    }

    /// Serves the last evaluation, and asks for the next one.
    fn metrics(&self, out: &mut Scrape) {
        self.0.scrape.notify_one();

        let last = self
            .0
            .status
            .last()
            .filter(|last| last.began.elapsed() < SERVED_AGE_MAX);

        metrics::write_findings(last.as_ref().map(|last| &last.value.findings[..]), out);

        let Some(listing) = &self.0.own.listing else {
            return;
        };

        metrics::write_servers(&membership(self.store(), self.last_contacts()), out);
        metrics::write_backups(listing.read(LISTED_AGE_MAX, LISTING_WAIT_MAX).report, out);

        // Certificates that cannot be read are a finding.
        metrics::write_certificates(&self.0.own.certificates()().unwrap_or_default(), out);
    }

    fn has_peers(&self) -> bool {
        self.0.contacts.is_some()
    }
}
