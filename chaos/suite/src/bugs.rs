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

use crate::cluster::{
    AdminCommands, ApiServers, CommandExit, DESTINATION, SETTINGS, STATUS, ServerReply, WorkloadRequest,
};
use crate::workload::ChaosWorkload;

/// The comment of a variant says what a cluster with the bug does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
pub enum ClusterBug {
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
    /// Lets no other node answer the lookups of a node whose process is down.
    OnlyOwnResolver,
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

impl ClusterBug {
    /// The workload that notices the bug, and the promise that it breaks.
    pub fn breaks(self) -> (ChaosWorkload, &'static str) {
        match self {
            Self::StaleReads => (ChaosWorkload::Register, "linearizable objects"),
            Self::WritesLost => (ChaosWorkload::Set, "acknowledged stays"),
            Self::WritesDenied => (ChaosWorkload::Set, "unknown is said"),
            Self::UpdatesLost => (ChaosWorkload::Append, "serializable updates"),
            Self::EventDropped => (ChaosWorkload::Watch, "watch loses nothing"),
            Self::ResumeSkips => (ChaosWorkload::Watch, "a watch continues anywhere"),
            Self::BookmarkAhead => (ChaosWorkload::Watch, "bookmarks"),
            Self::LeaseUnguarded => (ChaosWorkload::Lease, "one holder per lease"),
            Self::FenceIgnored => (ChaosWorkload::Fencing, "fenced"),
            Self::GraceIgnored => (ChaosWorkload::Statefulset, "one pod per identity"),
            Self::ReplicaTooMany => (ChaosWorkload::Replicaset, "replicas settle"),
            Self::QuotaTooWide => (ChaosWorkload::Quota, "quota holds"),
            Self::DependentsKept => (ChaosWorkload::Orphans, "only garbage is collected"),
            Self::UpdateAtOnce => (ChaosWorkload::Service, "a service keeps answering"),
            Self::OnlyOwnResolver => (ChaosWorkload::Clients, "a restart is invisible"),
            Self::FinalizerIgnored => (ChaosWorkload::Finalizer, "finalizers hold"),
            Self::LatestByClock => (ChaosWorkload::Backup, "a restore is complete"),
            Self::RetainIgnored => (ChaosWorkload::Volume, "a volume keeps its data"),
            Self::BackupTorn => (ChaosWorkload::Records, "a backup is a past state"),
            Self::MoveFromBackup => (ChaosWorkload::Records, "a move loses nothing"),
            Self::SecondWriter => (ChaosWorkload::Records, "a volume has one writer"),
            Self::OthersLeftOut => (ChaosWorkload::Status, "status names the cause"),
            Self::NothingSent => (ChaosWorkload::Outages, "an outage is sent"),
            Self::NeverRecovers => (ChaosWorkload::Set, "recovers by itself"),
        }
    }
}

/// Servers with a bug.
pub struct BuggyServers {
    inner: Arc<dyn ApiServers>,
    bug: ClusterBug,
    requests: AtomicU64,
    cached: OnceLock<ServerReply>,
}

impl BuggyServers {
    pub fn new(inner: Arc<dyn ApiServers>, bug: ClusterBug) -> Self {
        Self {
            inner,
            bug,
            requests: AtomicU64::new(1),
            cached: OnceLock::new(),
        }
    }

    fn affects(&self, path: &str) -> bool {
        path.contains(&format!("/namespaces/{}/", self.bug.breaks().0.name()))
            || (self.bug == ClusterBug::RetainIgnored && path.contains("/persistentvolumes/"))
            || (self.bug == ClusterBug::OthersLeftOut && path == STATUS)
            || (self.bug == ClusterBug::NothingSent && path == SETTINGS)
    }

    fn sometimes(&self) -> bool {
        self.requests.fetch_add(1, Ordering::Relaxed).is_multiple_of(4)
    }

    async fn spoil(&self, server: usize, mut request: WorkloadRequest) -> ServerReply {
        let WorkloadRequest { method, path, body } = &mut request;

        match (self.bug, &*method) {
            (ClusterBug::StaleReads, &Method::GET) if path.ends_with("/0") && self.sometimes() => {
                let reply = self.inner.send(server, request).await?;

                return if reply.0 == 200 {
                    self.cached.get_or_init(|| Ok(reply)).clone()
                } else {
                    Ok(reply)
                };
            }
            (ClusterBug::WritesLost, &Method::POST) if self.sometimes() => *path += "?dryRun=All",
            (ClusterBug::WritesDenied, &Method::POST) if self.sometimes() => {
                return self.inner.send(server, request).await.map(|_| (503, Value::Null));
            }
            (ClusterBug::UpdatesLost | ClusterBug::LeaseUnguarded, &Method::PUT) => {
                let (_, current) = self.inner.send(server, WorkloadRequest::get(path)).await?;
                body["metadata"]["resourceVersion"] = current["metadata"]["resourceVersion"].clone();
            }
            (ClusterBug::GraceIgnored, &Method::DELETE) => body["gracePeriodSeconds"] = 0.into(),
            (ClusterBug::ReplicaTooMany, _) if path.contains("replicasets") && !body.is_null() => {
                body["spec"]["replicas"] = body["spec"]["replicas"].as_u64().map(|count| count + 1).into();
            }
            (ClusterBug::QuotaTooWide, &Method::POST) if path.ends_with("quotas") => {
                let hard = &mut body["spec"]["hard"]["secrets"];
                *hard = (crate::client::number(hard) + 1).to_string().into();
            }
            (ClusterBug::DependentsKept, &Method::DELETE) => body["propagationPolicy"] = "Orphan".into(),
            (ClusterBug::UpdateAtOnce, &Method::POST) if path.ends_with("deployments") => {
                body["spec"]["strategy"] = json!({"type": "Recreate"});
            }
            (ClusterBug::FinalizerIgnored, &Method::DELETE) => {
                self.inner
                    .send(
                        server,
                        WorkloadRequest::patch(path, json!({"metadata": {"finalizers": []}})),
                    )
                    .await?;
            }
            (ClusterBug::RetainIgnored, &Method::PATCH) => {
                body["spec"]["persistentVolumeReclaimPolicy"] = "Delete".into()
            }
            (ClusterBug::SecondWriter, &Method::POST) if path.ends_with("statefulsets") => {
                body["spec"]["replicas"] = 2.into();
            }
            (ClusterBug::OthersLeftOut, &Method::GET) if path == STATUS => {
                let (code, status) = self.inner.send(server, request).await?;
                return Ok((code, without_others(status, server)));
            }
            (ClusterBug::NothingSent, &Method::PATCH) => *path += "?dryRun=All",
            (ClusterBug::NeverRecovers, &Method::GET) if server == 0 => return Ok((503, Value::Null)),
            _ => {}
        }

        self.inner.send(server, request).await
    }
}

impl ApiServers for BuggyServers {
    fn count(&self) -> usize {
        self.inner.count()
    }

    fn send(&self, server: usize, request: WorkloadRequest) -> BoxFuture<'_, ServerReply> {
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
                (ClusterBug::ResumeSkips, 0) | (ClusterBug::EventDropped, 1) => vec![],
                (ClusterBug::BookmarkAhead, 1) => {
                    vec![json!({"type": "BOOKMARK", "object": event["object"]}), event]
                }
                _ => vec![event],
            })
        };

        Box::pin(async move {
            // A bookmark after a dropped event would break a second promise.
            let changes = self
                .inner
                .watch(server, path)
                .await?
                .filter(|event| ready(event["type"] != "BOOKMARK"));

            Some(changes.enumerate().flat_map(spoil).boxed())
        })
    }
}

/// Commands with a bug.
pub struct BuggyCommands<C> {
    pub inner: C,
    pub bug: Option<ClusterBug>,
}

impl<C: AdminCommands> AdminCommands for BuggyCommands<C> {
    fn run<'a>(&'a self, server: usize, words: &'a [&'a str]) -> BoxFuture<'a, CommandExit> {
        Box::pin(async move {
            let latest = ["restore", "--volumes", "--at", "latest"];

            match (self.bug, words) {
                (Some(ClusterBug::BackupTorn), ["restore", "--volumes", "--at", _, rest @ ..])
                    if rest.contains(&"pvc/second") =>
                {
                    self.inner
                        .run(
                            server,
                            &["backup", "create", &self.shared(DESTINATION).to_string_lossy()],
                        )
                        .await;

                    self.inner.run(server, &[&latest, rest].concat()).await
                }
                (Some(ClusterBug::MoveFromBackup), ["volume", "move", ..]) => {
                    let exit = self.inner.run(server, words).await;

                    self.inner
                        .run(
                            server,
                            &[&latest[..], &["-n", &ChaosWorkload::Records.name()]].concat(),
                        )
                        .await;

                    exit
                }
                (Some(ClusterBug::OthersLeftOut), ["status", ..]) => {
                    let exit = self.inner.run(server, words).await;

                    CommandExit {
                        json: without_others(exit.json, server),
                        ..exit
                    }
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

    let Some(findings) = status.get_mut("findings").and_then(Value::as_array_mut) else {
        return status;
    };

    findings.retain(|finding| {
        finding["subject"]
            .as_str()
            .is_none_or(|subject| subject.is_empty() || subject.ends_with(&own))
    });

    if findings.is_empty() {
        status["health"] = "healthy".into();
    }

    status
}
