//! The leader of two servers and a witness is killed or hangs, and stays away until the other server accepts a write.

use std::time::Duration;

use anyhow::Result;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use nix::sys::signal::Signal;
use serde_json::json;
use tests::api::ApiAccess;
use tokio::runtime::Runtime;
use tokio::time::{sleep, timeout};

use super::injection::{FaultInjection, sent_by};
use crate::client::config_map;
use crate::cluster::{ApiServers as _, WorkloadRequest};
use crate::history::{EntryOutcome, HistoryEntry, HistoryFact, InjectionOutcome};
use crate::testbed::remote::RemoteServers;
use crate::testbed::shell::wait;
use crate::workload::set::OBJECTS;

/// A write begins at this interval, whether the earlier ones have an answer or not.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Without a write in this time, the cluster has not recovered.
const PROBES_MAX: Duration = Duration::from_secs(30);
const ANSWER_MAX: Duration = Duration::from_secs(10);

pub fn inject(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let Some(pair) = ServerPair::of(injection)? else {
        return Ok(InjectionOutcome::Skipped);
    };

    pair.lose_leader(injection)?;

    pair.restart_leader(injection)
        .map(|()| InjectionOutcome::Installed)
}

/// First the servers are cut off from each other, and the leader adds an element to the workload `set`. Only it and the witness have
/// that write, so the final reads show whether the witness has passed it on.
pub fn after_a_write(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    let Some(pair) = ServerPair::of(injection)? else {
        return Ok(InjectionOutcome::Skipped);
    };

    let servers = &injection.bed.servers;
    let leader = &servers[pair.leader];
    let other = &servers[1 - pair.leader];
    let rules = [(leader, sent_by([other])), (other, sent_by([leader]))];

    let effect = injection.dropping(&rules, |injection| {
        let began = injection.history.now();
        let element = injection.history.now();

        let adding = pair.servers.send(
            pair.leader,
            WorkloadRequest::post(OBJECTS, config_map(element, element)),
        );

        let is_added = matches!(
            pair.runtime.block_on(async { timeout(ANSWER_MAX, adding).await }),
            Ok(Ok((201, _)))
        );

        let ended = injection.history.now();

        let outcome = if is_added {
            EntryOutcome::Ok
        } else {
            EntryOutcome::Unknown
        };

        injection.history.record(HistoryEntry {
            began,
            ended,
            server: Some(pair.leader),
            outcome,
            fact: HistoryFact::Add(element),
        });

        pair.lose_leader(injection)?;

        Ok(if is_added {
            InjectionOutcome::Installed
        } else {
            InjectionOutcome::Indeterminate
        })
    })?;

    pair.restart_leader(injection).map(|()| effect)
}

/// The two servers.
struct ServerPair {
    servers: RemoteServers,
    runtime: Runtime,
    leader: usize,
}

impl ServerPair {
    /// `None` unless the cluster has two servers, a witness and a leader.
    fn of(injection: &mut FaultInjection<'_>) -> Result<Option<Self>> {
        let bed = injection.bed;
        let is_pair = bed.witness.is_some() && bed.servers.len() == 2;

        let Some(leader) = is_pair.then(|| bed.leader()).flatten() else {
            return Ok(None);
        };

        Ok(Some(Self {
            servers: RemoteServers::new(ApiAccess::read(&bed.kubeconfig())?, &bed.clients, &bed.servers),
            runtime: tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?,
            leader: usize::from(*injection.note(leader) != bed.servers[0]),
        }))
    }

    /// Stops the leader, and records the time until the other server acknowledges a write. Returns once that one leads.
    fn lose_leader(&self, injection: &mut FaultInjection<'_>) -> Result<()> {
        let bed = injection.bed;
        let history = injection.history;
        let signal = [Signal::SIGKILL, Signal::SIGSTOP][injection.random.below(2) as usize];
        injection.notes.push(signal.to_string());
        let began = history.now();
        bed.signal(&bed.servers[self.leader], signal);

        let is_back = self
            .runtime
            .block_on(async { timeout(PROBES_MAX, self.probe()).await });

        history.since(
            began,
            if is_back == Ok(true) {
                EntryOutcome::Ok
            } else {
                EntryOutcome::Failed
            },
            HistoryFact::Interruption,
        );

        bed.kill(&bed.servers[self.leader])?;

        let led = wait("the other server leads", || {
            bed.leads(&bed.servers[1 - self.leader])
        });

        let outcome = if led.is_ok() {
            EntryOutcome::Ok
        } else {
            EntryOutcome::Failed
        };

        history.since(
            began,
            outcome,
            HistoryFact::Finished("the other server leads".into()),
        );

        Ok(())
    }

    async fn probe(&self) -> bool {
        let write = |attempt| async move {
            sleep(PROBE_INTERVAL * attempt).await;
            let object = json!({"metadata": {"generateName": "probe-"}});
            let request = WorkloadRequest::post("/api/v1/namespaces/default/configmaps", object);
            matches!(self.servers.send(1 - self.leader, request).await, Ok((201, _)))
        };

        let attempts = (0..).take_while(|attempt| PROBE_INTERVAL * *attempt < PROBES_MAX);

        attempts
            .map(write)
            .collect::<FuturesUnordered<_>>()
            .any(std::future::ready)
            .await
    }

    fn restart_leader(&self, injection: &FaultInjection<'_>) -> Result<()> {
        injection.bed.start(&[&injection.bed.servers[self.leader]])
    }
}
