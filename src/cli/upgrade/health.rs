//! The checks of health between which an upgrade restarts one host.

use std::time::{Duration, Instant};

use clap::Args;
use command::failure::{Failure, FailureCode};
use command::process::run;
use kontiki_backup::restore::{JOURNAL_LABEL, journal_name};
use kontiki_host::upgrade::hosts::{self, UpgradeHost};
use netproxy::views::{items, text};

use crate::cli::member::ConnectionFlags;

const SYSTEM_CONFIG_MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
const POLL_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(super) struct HealthFlags {
    /// How long the cluster must stay healthy after each host.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = crate::cli::access::duration)]
    settle: Duration,
    /// How long to wait for the cluster to become healthy.
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = crate::cli::access::duration)]
    timeout: Duration,
}

impl HealthFlags {
    /// Waits until the servers other than this host can carry the cluster.
    pub(super) fn wait_for_others(
        &self,
        connection: &ConnectionFlags,
        host: &UpgradeHost,
    ) -> Result<(), Failure> {
        self.wait(
            &format!("the cluster is not healthy enough to restart {}", host.label()),
            Duration::ZERO,
            async || Ok(hosts::unhealthy(&connection.members()?.list().await?, Some(host))),
        )
    }

    /// Waits until no restore or undelete is being written in parts.
    ///
    /// Upgrade from 0.5.0: its servers would never write the remaining parts.
    pub(super) fn wait_for_journals(&self, connection: &ConnectionFlags) -> Result<(), Failure> {
        let unfinished = async || {
            let query = [("labelSelector", JOURNAL_LABEL)];
            let listed = connection.api()?.get(SYSTEM_CONFIG_MAPS, &query).await?;

            // Admission protects the name, and not the label.
            let mut names = items(&listed["items"])
                .iter()
                .map(|map| text(&map["metadata"]["name"]));
            let record = names.find(|name| name.starts_with(&journal_name("")));

            Ok(record.map(|name| format!("the ConfigMap kube-system/{name} has its remaining objects")))
        };

        self.wait("a restore or an undelete has not ended", Duration::ZERO, unfinished)
            .map_err(|failure| {
                failure.fix("repeat the command after `kontiki volume wait`; to give up those objects, delete the ConfigMap")
            })
    }

    /// Waits until a restarted host and the cluster work, and have done so for a while.
    pub(super) fn wait_until_settled(
        &self,
        connection: &ConnectionFlags,
        host: &UpgradeHost,
    ) -> Result<(), Failure> {
        let what = format!("the cluster is not healthy after the restart of {}", host.label());
        self.wait(&what, self.settle, async || fault(connection, host).await)
    }

    fn wait(
        &self,
        what: &str,
        lasting: Duration,
        fault: impl AsyncFn() -> Result<Option<String>, Failure>,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        let mut healthy_since = None;

        run(async {
            loop {
                match fault().await.unwrap_or_else(|failure| Some(failure.summary())) {
                    None if healthy_since.get_or_insert_with(Instant::now).elapsed() >= lasting => {
                        return Ok(());
                    }
                    None => {}
                    Some(why) if began.elapsed() >= self.timeout => {
                        return Err(Failure::new(FailureCode::TimedOut, what).why(why));
                    }
                    Some(_) => healthy_since = None,
                }

                tokio::time::sleep(POLL_PAUSE).await;
            }
        })
    }
}

/// Says what is wrong with the servers, or with the node of this host.
pub(super) async fn fault(
    connection: &ConnectionFlags,
    host: &UpgradeHost,
) -> Result<Option<String>, Failure> {
    let api = connection.api()?;
    api.send("/readyz", &[], "*/*", None).await?;

    if let Some(node) = &host.node
        && !hosts::is_ready(&api.get(&format!("/api/v1/nodes/{node}"), &[]).await?)
    {
        return Ok(Some(format!("node {node} is not Ready")));
    }

    Ok(hosts::unhealthy(&connection.members()?.list().await?, None))
}
