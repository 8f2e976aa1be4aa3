//! The Node object of a running host is deleted. The host has to register again, with its pods and volumes.

use std::time::Duration;

use anyhow::Result;
use tests::api::ApiAccess;

use super::injection::FaultInjection;
use crate::cluster::{ApiServers as _, WorkloadRequest};
use crate::history::InjectionOutcome;
use crate::testbed::host::TestbedHost;
use crate::testbed::remote::RemoteServers;
use crate::testbed::shell::wait;

const ANSWER_MAX: Duration = Duration::from_secs(3);

pub fn inject(injection: &mut FaultInjection<'_>) -> Result<InjectionOutcome> {
    if injection.bed.kontiki().is_none() {
        return Ok(InjectionOutcome::Skipped);
    }

    let bed = injection.bed;
    let nodes = injection.bed.nodes().collect::<Vec<&TestbedHost>>();
    let index = injection.random.below(nodes.len() as u64) as usize;
    let path = format!("/api/v1/nodes/{}", injection.note(nodes[index]).name);

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;

    let servers = RemoteServers::new(ApiAccess::read(&bed.kubeconfig())?, &bed.clients, &bed.servers);

    let mut succeeds = |request: WorkloadRequest| {
        let server = injection.random.below(servers.count() as u64) as usize;

        let reply =
            runtime.block_on(async { tokio::time::timeout(ANSWER_MAX, servers.send(server, request)).await });

        matches!(reply, Ok(Ok((200, _))))
    };

    let effect = if succeeds(WorkloadRequest::delete(&path)) {
        InjectionOutcome::Installed
    } else {
        InjectionOutcome::Indeterminate
    };

    wait("the node has registered again", || {
        succeeds(WorkloadRequest::get(&path))
    })
    .map(|()| effect)
}
