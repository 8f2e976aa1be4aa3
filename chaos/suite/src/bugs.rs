//! Deliberate bugs between the clients and the servers, one for each promise. The servers contain none of them.
//!
//! Each affects the namespace of one workload, so that exactly one check must fail.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures::StreamExt as _;
use futures::future::{BoxFuture, ready};
use futures::stream::BoxStream;
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cluster::{Commands, DESTINATION, Exit, Reply, Request, SETTINGS, STATUS, Servers};
use crate::workload::Workload;

/// The comment of a variant says what a cluster with the bug does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub enum Bug {
    /// Answers some reads from a cache.
    StaleReads,
    /// Acknowledges some creations without storing them.
    WritesLost,
    /// Reports some stored creations as refused.
    WritesDenied,
    /// Ignores the resourceVersion of updates.
    UpdatesLost,
    /// Drops an event in the middle of a watch.
    EventDropped,
    /// Resumes a watch one change too late.
    ResumeSkips,
    /// Sends a bookmark before the change that it covers.
    BookmarkAhead,
    /// Ignores the resourceVersion of a Lease.
    LeaseUnguarded,
    /// Accepts the writes of the controllers of a former leader. In the simulator only.
    FenceIgnored,
    /// Removes a deleted pod before its containers have ended.
    GraceIgnored,
    /// Stores one replica more than requested.
    ReplicaTooMany,
    /// Allows one object more than a quota says.
    QuotaTooWide,
    /// Keeps the dependents of deleted owners.
    DependentsKept,
    /// Ends all old pods of a Deployment before it starts new ones.
    UpdateAtOnce,
    /// Removes the finalizers of a deleted object.
    FinalizerIgnored,
    /// Restores the state of the server that was the last one to run.
    LatestByClock,
    /// Acknowledges the policy Retain without storing it.
    RetainIgnored,
    /// Backs up the second volume of a pod later than the first.
    BackupTorn,
    /// Fills the new copy of a move from the last backup.
    MoveFromBackup,
    /// Gives a volume to a second pod of a StatefulSet.
    SecondWriter,
    /// Leaves the facts of the other hosts out of the status of a server.
    OthersLeftOut,
    /// Acknowledges the receiver of notifications without storing it.
    NothingSent,
    /// One server never lists again.
    NeverRecovers,
}

impl Bug {
    /// The workload that notices the bug, and the promise that it breaks.
    pub fn breaks(self) -> (Workload, &'static str) {
        match self {
            Self::StaleReads => (Workload::Register, "linearizable objects"),
            Self::WritesLost => (Workload::Set, "acknowledged stays"),
            Self::WritesDenied => (Workload::Set, "unknown is said"),
            Self::UpdatesLost => (Workload::Append, "serializable updates"),
            Self::EventDropped => (Workload::Watch, "watch loses nothing"),
            Self::ResumeSkips => (Workload::Watch, "a watch continues anywhere"),
            Self::BookmarkAhead => (Workload::Watch, "bookmarks"),
            Self::LeaseUnguarded => (Workload::Lease, "one holder per lease"),
            Self::FenceIgnored => (Workload::Fencing, "fenced"),
            Self::GraceIgnored => (Workload::Statefulset, "one pod per identity"),
            Self::ReplicaTooMany => (Workload::Replicaset, "replicas settle"),
            Self::QuotaTooWide => (Workload::Quota, "quota holds"),
            Self::DependentsKept => (Workload::Orphans, "only garbage is collected"),
            Self::UpdateAtOnce => (Workload::Service, "a service keeps answering"),
            Self::FinalizerIgnored => (Workload::Finalizer, "finalizers hold"),
            Self::LatestByClock => (Workload::Backup, "a restore is complete"),
            Self::RetainIgnored => (Workload::Volume, "a volume keeps its data"),
            Self::BackupTorn => (Workload::Records, "a backup is a past state"),
            Self::MoveFromBackup => (Workload::Records, "a move loses nothing"),
            Self::SecondWriter => (Workload::Records, "a volume has one writer"),
            Self::OthersLeftOut => (Workload::Status, "status names the cause"),
            Self::NothingSent => (Workload::Outages, "an outage is sent"),
            Self::NeverRecovers => (Workload::Set, "recovers by itself"),
        }
    }
}

/// Servers with a bug.
pub struct BuggyServers {
    inner: Arc<dyn Servers>,
    bug: Bug,
    requests: AtomicU64,
    cached: OnceLock<Reply>,
}

impl BuggyServers {
    pub fn new(inner: Arc<dyn Servers>, bug: Bug) -> Self {
        Self { inner, bug, requests: AtomicU64::new(1), cached: OnceLock::new() }
    }

    fn affects(&self, path: &str) -> bool {
        path.contains(&format!("/namespaces/{}/", self.bug.breaks().0.name()))
            || (self.bug == Bug::RetainIgnored && path.contains("/persistentvolumes/"))
            || (self.bug == Bug::OthersLeftOut && path == STATUS)
            || (self.bug == Bug::NothingSent && path == SETTINGS)
    }

    fn sometimes(&self) -> bool {
        self.requests.fetch_add(1, Ordering::Relaxed).is_multiple_of(4)
    }

    async fn spoil(&self, server: usize, mut request: Request) -> Reply {
        let Request { method, path, body } = &mut request;
        match (self.bug, &*method) {
            (Bug::StaleReads, &Method::GET) if path.ends_with("/0") && self.sometimes() => {
                let reply = self.inner.send(server, request).await?;
                return if reply.0 == 200 {
                    self.cached.get_or_init(|| Ok(reply)).clone()
                } else {
                    Ok(reply)
                };
            }
            (Bug::WritesLost, &Method::POST) if self.sometimes() => *path += "?dryRun=All",
            (Bug::WritesDenied, &Method::POST) if self.sometimes() => {
                return self.inner.send(server, request).await.map(|_| (503, Value::Null));
            }
            (Bug::UpdatesLost | Bug::LeaseUnguarded, &Method::PUT) => {
                let (_, current) = self.inner.send(server, Request::get(path)).await?;
                body["metadata"]["resourceVersion"] = current["metadata"]["resourceVersion"].clone();
            }
            (Bug::GraceIgnored, &Method::DELETE) => body["gracePeriodSeconds"] = 0.into(),
            (Bug::ReplicaTooMany, _) if path.contains("replicasets") && !body.is_null() => {
                body["spec"]["replicas"] = body["spec"]["replicas"].as_u64().map(|count| count + 1).into();
            }
            (Bug::QuotaTooWide, &Method::POST) if path.ends_with("quotas") => {
                let hard = &mut body["spec"]["hard"]["secrets"];
                *hard = (crate::client::number(hard) + 1).to_string().into();
            }
            (Bug::DependentsKept, &Method::DELETE) => body["propagationPolicy"] = "Orphan".into(),
            (Bug::UpdateAtOnce, &Method::POST) if path.ends_with("deployments") => {
                body["spec"]["strategy"] = json!({"type": "Recreate"});
            }
            (Bug::FinalizerIgnored, &Method::DELETE) => {
                self.inner
                    .send(server, Request::patch(path, json!({"metadata": {"finalizers": []}})))
                    .await?;
            }
            (Bug::RetainIgnored, &Method::PATCH) => {
                body["spec"]["persistentVolumeReclaimPolicy"] = "Delete".into()
            }
            (Bug::SecondWriter, &Method::POST) if path.ends_with("statefulsets") => {
                body["spec"]["replicas"] = 2.into();
            }
            (Bug::OthersLeftOut, &Method::GET) if path == STATUS => {
                let (code, status) = self.inner.send(server, request).await?;
                return Ok((code, without_others(status, server)));
            }
            (Bug::NothingSent, &Method::PATCH) => *path += "?dryRun=All",
            (Bug::NeverRecovers, &Method::GET) if server == 0 => return Ok((503, Value::Null)),
            _ => {}
        }
        self.inner.send(server, request).await
    }
}

impl Servers for BuggyServers {
    fn count(&self) -> usize {
        self.inner.count()
    }

    fn send(&self, server: usize, request: Request) -> BoxFuture<'_, Reply> {
        if self.affects(&request.path) {
            Box::pin(self.spoil(server, request))
        } else {
            self.inner.send(server, request)
        }
    }

    fn watch(&self, server: usize, path: String) -> BoxFuture<'_, Option<BoxStream<'static, Value>>> {
        if !self.affects(&path) {
            return self.inner.watch(server, path);
        }
        let bug = self.bug;
        let spoil = move |(index, event): (usize, Value)| {
            futures::stream::iter(match (bug, index) {
                _ if event["type"] == "ERROR" => vec![event],
                (Bug::ResumeSkips, 0) | (Bug::EventDropped, 1) => vec![],
                (Bug::BookmarkAhead, 1) => {
                    vec![json!({"type": "BOOKMARK", "object": event["object"]}), event]
                }
                _ => vec![event],
            })
        };
        Box::pin(async move {
            // A bookmark after a dropped event would break a second promise.
            let changes =
                self.inner.watch(server, path).await?.filter(|event| ready(event["type"] != "BOOKMARK"));
            Some(changes.enumerate().flat_map(spoil).boxed())
        })
    }
}

/// Commands with a bug.
pub struct BuggyCommands<C> {
    pub inner: C,
    pub bug: Option<Bug>,
}

impl<C: Commands> Commands for BuggyCommands<C> {
    fn run<'a>(&'a self, server: usize, words: &'a [&'a str]) -> BoxFuture<'a, Exit> {
        Box::pin(async move {
            let latest = ["restore", "--volumes", "--at", "latest"];
            match (self.bug, words) {
                (Some(Bug::BackupTorn), ["restore", "--volumes", "--at", _, rest @ ..])
                    if rest.contains(&"pvc/second") =>
                {
                    self.inner
                        .run(server, &["backup", "create", &self.shared(DESTINATION).to_string_lossy()])
                        .await;
                    self.inner.run(server, &[&latest, rest].concat()).await
                }
                (Some(Bug::MoveFromBackup), ["volume", "move", ..]) => {
                    let exit = self.inner.run(server, words).await;
                    self.inner.run(server, &[&latest[..], &["-n", &Workload::Records.name()]].concat()).await;
                    exit
                }
                (Some(Bug::OthersLeftOut), ["status", ..]) => {
                    let exit = self.inner.run(server, words).await;
                    Exit { json: without_others(exit.json, server), ..exit }
                }
                _ => self.inner.run(server, words).await,
            }
        })
    }

    fn shared(&self, name: &str) -> PathBuf {
        self.inner.shared(name)
    }
}

/// The status with only the findings about the whole cluster and about the host of the asked server.
fn without_others(mut status: Value, server: usize) -> Value {
    let own = format!("/server-{server}");
    let Some(findings) = status.get_mut("findings").and_then(Value::as_array_mut) else { return status };
    findings.retain(|finding| {
        finding["subject"].as_str().is_none_or(|subject| subject.is_empty() || subject.ends_with(&own))
    });
    if findings.is_empty() {
        status["health"] = "healthy".into();
    }
    status
}
