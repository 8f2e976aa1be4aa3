//! The Node object of a running host is deleted. The host has to register again, with its pods and volumes.

use std::time::Duration;

use anyhow::Result;
use tests::api::Access;

use super::injection::Injection;
use crate::cluster::{Request, Servers as _};
use crate::history::Effect;
use crate::testbed::host::Host;
use crate::testbed::remote::Remote;
use crate::testbed::shell::wait;

const ANSWER_MAX: Duration = Duration::from_secs(3);

pub fn inject(injection: &mut Injection<'_>) -> Result<Effect> {
    if injection.bed.kontiki().is_none() {
        return Ok(Effect::Skipped);
    }
    let (bed, nodes) = (injection.bed, injection.bed.nodes().collect::<Vec<&Host>>());
    let index = injection.random.below(nodes.len() as u64) as usize;
    let path = format!("/api/v1/nodes/{}", injection.note(nodes[index]).name);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let servers = Remote::new(Access::read(&bed.kubeconfig())?, &bed.clients, &bed.servers);
    let mut succeeds = |request: Request| {
        let server = injection.random.below(servers.count() as u64) as usize;
        let reply =
            runtime.block_on(async { tokio::time::timeout(ANSWER_MAX, servers.send(server, request)).await });
        matches!(reply, Ok(Ok((200, _))))
    };
    let effect = if succeeds(Request::delete(&path)) { Effect::Installed } else { Effect::Indeterminate };
    wait("the node has registered again", || succeeds(Request::get(&path))).map(|()| effect)
}
