//! Finds the Helm releases that stay pending because Helm was killed. Each later upgrade then fails with "another operation is in
//! progress". Only the labels of Helm's Secrets are read.
//!
//! A release is also pending while Helm waits. So it is reported early only if Helm would have had nothing left to wait for.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;

use jiff::{SignedDuration, Timestamp};
use raft_store::{Entry, Key, View};
use values::command_line;

use super::changes::is_whole;
use super::outcome::{CheckOutput, GRACE, SHORT_GRACE, age, word};
use super::past::{self, BudgetedHistory, time_of};
use super::sources::{CheckError, CheckSources, has_lasted};
use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;

const PREFIX: &str = "sh.helm.release.v1.";
/// The records of releases in one namespace that are looked at, and its workloads of one kind.
const LISTED_MAX: usize = 5000;
const PENDING_GRACE: SignedDuration = SignedDuration::from_secs(45);
/// Helm waits for five minutes by default, for each hook and for the objects.
const WAITING_MAX: SignedDuration = SignedDuration::from_mins(20);
const JOBS: &str = "jobs.batch";
const AWAITED: [&str; 4] = [JOBS, "deployments.apps", "statefulsets.apps", "daemonsets.apps"];

struct PendingRelease {
    /// The Secret of its latest revision.
    key: Key,
    name: String,
    revision: u64,
    state: String,
    /// By the clock of the client.
    written: Option<Timestamp>,
    /// The latest revision that has succeeded.
    fallback: Option<u64>,
    now: Timestamp,
}

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let view = sources.view().await?;
    let now = sources.circumstances.now;
    let mut pending = Vec::new();

    match sources.namespace() {
        Some(_) if !sources.may_list("secrets") => {}
        Some(namespace) => pending = pending_in(view, namespace, now),
        None => {
            for namespace in view.list("namespaces", None, None) {
                pending.extend(pending_in(view, &namespace.object.key.name, now));
                tokio::task::coop::consume_budget().await;
            }
        }
    }

    let judged = past::read_each(sources, pending, |release| &release.key.namespace, stuck_since).await?;

    let findings = judged
        .into_iter()
        .filter_map(|(release, since)| Some(release.finding(since?)));

    Ok(CheckOutput::of(findings))
}

fn pending_in(view: &View, namespace: &str, now: Timestamp) -> Vec<PendingRelease> {
    let records = view
        .list("secrets", Some(namespace), Some((namespace, PREFIX)))
        .take_while(|entry| entry.object.key.name.starts_with(PREFIX));

    let mut releases = BTreeMap::<&str, BTreeMap<u64, &Entry>>::new();

    for (count, entry) in records.enumerate() {
        // The revision that ends a pending one may be among the rest.
        if count == LISTED_MAX {
            return Vec::new();
        }

        if let Some((name, revision)) = entry.object.key.name[PREFIX.len()..].rsplit_once(".v")
            && let Ok(revision) = revision.parse()
        {
            releases.entry(name).or_default().insert(revision, entry);
        }
    }

    let of_release = |(name, revisions): (&str, BTreeMap<u64, &Entry>)| {
        let (revision, latest) = revisions.last_key_value()?;
        let state = label(latest, "status");
        let written = label(latest, "modifiedAt")
            .parse()
            .or(label(latest, "createdAt").parse());

        let fallback = revisions
            .iter()
            .rfind(|(_, entry)| ["deployed", "superseded"].contains(&label(entry, "status")));

        state.starts_with("pending-").then(|| PendingRelease {
            key: latest.object.key.clone(),
            name: word(name).to_owned(),
            revision: *revision,
            state: state.to_owned(),
            written: written
                .ok()
                .and_then(|second| Timestamp::from_second(second).ok()),
            fallback: fallback.map(|(revision, _)| *revision),
            now,
        })
    };

    releases.into_iter().filter_map(of_release).collect()
}

fn label<'a>(entry: &'a Entry, name: &str) -> &'a str {
    entry.object.label(name).map_or("", |value| &**value)
}

/// Since when a release has been pending; `None` if Helm may still be at work.
fn stuck_since(history: &mut BudgetedHistory, release: &PendingRelease) -> Option<Timestamp> {
    let now = release.now;
    let mut stored = None;
    let mut is_of_flux = false;

    let walked = history.versions(&release.key, &mut |record, _| {
        stored = Some(time_of(record));
        is_of_flux = record
            .origin
            .as_ref()
            .is_some_and(|origin| &*origin.client == "helm-controller");
        ControlFlow::Break(())
    });

    walked.ok()?;
    let since = stored.or(release.written).unwrap_or(history.beginning());

    if has_lasted(Some(since), WAITING_MAX, now) {
        return Some(since);
    }

    // Flux keeps the record apart from the workloads, and repairs a pending release by itself.
    if is_of_flux || !has_lasted(Some(since), PENDING_GRACE, now) {
        return None;
    }

    // With two instants, a pod that is replaced for another reason does not end the finding.
    let has_ended = [now - SHORT_GRACE, now - SHORT_GRACE - GRACE]
        .into_iter()
        .any(|time| is_awaited(history, release, time).is_ok_and(|is_awaited| !is_awaited));

    has_ended.then_some(since)
}

/// Whether a workload of the release was not ready at a time, or a Job ran that can be its hook.
fn is_awaited(history: &mut BudgetedHistory, release: &PendingRelease, time: Timestamp) -> io::Result<bool> {
    let namespace = &*release.key.namespace;
    let revision = history.revision_at(time)?;

    for resource in AWAITED {
        let view = history.view_at(resource, namespace, revision)?;

        for entry in view.list(resource, Some(namespace), None).take(LISTED_MAX) {
            let object = history.decode(entry)?;
            let is_own =
                object["metadata"]["annotations"]["meta.helm.sh/release-name"] == release.name.as_str();

            let is_awaited = match resource {
                JOBS => entry.object.owners.is_empty() && object["status"]["active"].as_u64() > Some(0),
                _ => is_own && object["spec"]["replicas"] != 0 && !is_whole(&object),
            };

            if is_awaited {
                return Ok(true);
            }
        }
    }

    Ok(false)
}

impl PendingRelease {
    fn finding(&self, since: Timestamp) -> HealthFinding {
        let namespace = &*self.key.namespace;

        // `helm uninstall` would delete the claims of the release. Without its record, the next install adopts its objects.
        let fix = match self.fallback {
            Some(revision) => command_line!("helm rollback {} {} -n {}", self.name, revision, namespace),
            None => command_line!("kubectl delete secret -n {} {}", namespace, word(&self.key.name)),
        };

        let what = format!(
            "release {namespace}/{} has been {} at revision {} for {}; unless Helm is still running, it refuses each upgrade",
            self.name,
            self.state,
            self.revision,
            age(since, self.now)
        );

        let subject = format!("release/{namespace}/{}", self.name);
        HealthFinding::new(FindingName::HelmReleaseStuck, subject, what, fix)
    }
}
