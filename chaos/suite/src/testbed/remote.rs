//! The servers of a testbed over TLS. Each is reached from a client's host of its own.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use anyhow::Result;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, unfold};
use serde_json::Value;
use tests::api::{ApiAccess, ApiConnection};

use super::host::{API_PORT, TestbedHost};
use crate::cluster::{ApiServers, NoReplyError, ServerReply, WorkloadRequest};

const CONNECT_MAX: Duration = Duration::from_secs(1);

pub struct RemoteServers {
    access: ApiAccess,
    /// Client and server.
    pairs: Vec<(TestbedHost, TestbedHost)>,
    /// The idle connections to each server.
    idle: Vec<Mutex<Vec<ApiConnection>>>,
}

impl RemoteServers {
    pub fn new(access: ApiAccess, clients: &[TestbedHost], servers: &[TestbedHost]) -> Self {
        let pairs = clients.iter().cloned().zip(servers.iter().cloned()).collect();

        Self {
            access,
            pairs,
            idle: servers.iter().map(|_| Mutex::default()).collect(),
        }
    }

    fn idle(&self, server: usize) -> MutexGuard<'_, Vec<ApiConnection>> {
        self.idle[server].lock().expect("no panic while the lock is held")
    }

    async fn connect(&self, server: usize) -> Result<ApiConnection> {
        let (from, to) = &self.pairs[server];
        let connecting = async { self.access.over(from.connect(to, API_PORT).await?).await };
        tokio::time::timeout(CONNECT_MAX, connecting).await?
    }
}

impl ApiServers for RemoteServers {
    fn count(&self) -> usize {
        self.pairs.len()
    }

    fn send(&self, server: usize, request: WorkloadRequest) -> BoxFuture<'_, ServerReply> {
        Box::pin(async move {
            let kept = self.idle(server).pop();

            let mut api = match kept {
                Some(api) => api,
                None => self.connect(server).await.map_err(|_| NoReplyError::NotSent)?,
            };

            let Ok(answer) = api.exchange(request.to_http()).await else {
                self.idle(server).clear();
                return Err(NoReplyError::Unanswered);
            };

            self.idle(server).push(api);

            Ok((
                answer.status().as_u16(),
                serde_json::from_slice(answer.body()).unwrap_or_default(),
            ))
        })
    }

    fn watch(&self, server: usize, path: String) -> BoxFuture<'_, Option<BoxStream<'static, Value>>> {
        Box::pin(async move {
            let watch = self.connect(server).await.ok()?.watch(&path).await.ok()?;

            Some(
                unfold(watch, |mut watch| async {
                    Some((watch.next().await.ok()??, watch))
                })
                .boxed(),
            )
        })
    }
}
