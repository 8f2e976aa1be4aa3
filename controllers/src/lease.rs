//! Maintains the Leases that show which server runs the controllers and the scheduler.
//!
//! They are only informative, because the store rejects the writes of a former leader in any case. Therefore
//! they are renewed less often than upstream's, which saves writes.

use std::time::Duration;

use controller_runtime::{Client, LeasePace, ObjectPath, failure};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use jiff::Timestamp;
use json_tree::{Value, json};
use kinds::coordination::until_renewal;
use tokio_util::sync::CancellationToken;
use values::time;

use crate::resources;
use crate::uptime::ClusterUptime;

pub(crate) const NAMESPACE: &str = "kube-system";
/// The annotation with the term of the leader that has written the lease.
const TERM: &str = "kontiki.local/term";
/// Pause after a failed renewal.
const RETRY: Duration = Duration::from_secs(2);
/// The value of `leaseDurationSeconds`. It is upstream's default, which tools may compare with the time of
/// the last renewal.
pub(crate) const DURATION_SECONDS: i64 = 15;

/// The name of the holder, which is the host name.
pub(crate) fn holder() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim().to_owned()
}

/// Renews the lease of a component until cancelled. Each answer confirms the `uptime`, as does each renewal that the `pace`
/// leaves out.
pub(crate) fn keep(
    client: Client,
    name: &'static str,
    term: Option<u64>,
    pace: LeasePace,
    uptime: Option<ClusterUptime>,
    cancel: CancellationToken,
) -> BoxFuture<'static, ()> {
    let start = move |attempt| renew_all(client.clone(), name, term, pace.clone(), uptime.clone(), attempt);

    controller_runtime::panics::restarting("lease", cancel, start)
        .map(drop)
        .boxed()
}

async fn renew_all(
    client: Client,
    name: &'static str,
    term: Option<u64>,
    pace: LeasePace,
    uptime: Option<ClusterUptime>,
    cancel: CancellationToken,
) {
    let holder = holder();
    let mut last: Option<Value> = None;
    let confirm = || uptime.iter().for_each(ClusterUptime::confirm);
    let until_next = |every| until_renewal(controller_runtime::clock::now(), every);

    loop {
        let extension = pace.extension();
        let renewed = renew(&client, name, &holder, term, extension, last.take()).await;

        // A policy that forbids this lease must not stop all timers.
        if renewed.as_ref().err().is_none_or(failure::is_refusal) {
            confirm();
        }

        let pause = async {
            match renewed {
                Ok(lease) => {
                    last = Some(lease);
                    pace.until_due(extension, until_next, confirm).await;
                }
                Err(error) => {
                    tracing::debug!(%error, name, "failed to renew lease");
                    tokio::time::sleep(RETRY).await;
                }
            }
        };

        tokio::select! {
            () = cancel.cancelled() => return,
            () = pause => {}
        }
    }
}

async fn renew(
    client: &Client,
    name: &str,
    holder: &str,
    term: Option<u64>,
    extension: Duration,
    last: Option<Value>,
) -> Result<Value, kube::Error> {
    let found = match last {
        Some(lease) => Ok(lease),
        None => client.get(&resources::LEASES, NAMESPACE, name).await,
    };

    let renewed = |mut lease: Value| {
        if let Some(term) = term {
            lease["metadata"]["annotations"][TERM] = term.to_string().into();
        }

        let mut lease = renewed(lease, holder, controller_runtime::clock::now());
        lease["spec"]["leaseDurationSeconds"] = json!(DURATION_SECONDS.unsigned_abs() + extension.as_secs());
        lease
    };

    match found {
        Ok(lease) => {
            let lease = renewed(lease);

            client
                .update_whole(
                    &resources::LEASES,
                    ObjectPath::namespaced(NAMESPACE, name),
                    &lease,
                )
                .await
        }
        Err(error) if failure::is_not_found(&error) => {
            let lease = renewed(new(name));

            client
                .create_whole(&resources::LEASES, ObjectPath::collection_in(NAMESPACE), &lease)
                .await
        }
        Err(error) => Err(error),
    }
}

pub(crate) fn new(name: &str) -> Value {
    json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {"name": name, "namespace": NAMESPACE},
        "spec": {},
    })
}

/// The lease after a renewal by `holder`. A change of the holder counts as a transition.
pub(crate) fn renewed(mut lease: Value, holder: &str, now: Timestamp) -> Value {
    let now = time::format_micro(now);

    let before = lease["spec"]["holderIdentity"]
        .as_str()
        .unwrap_or_default()
        .to_owned();

    if before != holder {
        let transitions = lease["spec"]["leaseTransitions"].as_i64().unwrap_or(0);
        let is_first = lease["spec"]["acquireTime"].is_null();
        lease["spec"]["holderIdentity"] = json!(holder);
        lease["spec"]["acquireTime"] = json!(now);
        lease["spec"]["leaseTransitions"] = json!(transitions + i64::from(!is_first));
    }

    lease["spec"]["leaseDurationSeconds"] = json!(DURATION_SECONDS);
    lease["spec"]["renewTime"] = json!(now);
    lease
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_holder_increases_the_transitions() {
        let at = |seconds| Timestamp::from_second(seconds).expect("a time");
        let first = renewed(new("kube-scheduler"), "a", at(0));

        assert_eq!(
            first["spec"],
            json!({
                "holderIdentity": "a",
                "acquireTime": "1970-01-01T00:00:00.000000Z",
                "leaseTransitions": 0,
                "leaseDurationSeconds": 15,
                "renewTime": "1970-01-01T00:00:00.000000Z",
            })
        );

        let same = renewed(first, "a", at(10));
        assert_eq!(same["spec"]["acquireTime"], "1970-01-01T00:00:00.000000Z");
        assert_eq!(same["spec"]["renewTime"], "1970-01-01T00:00:10.000000Z");
        let other = renewed(same, "b", at(20));
        assert_eq!(other["spec"]["holderIdentity"], "b");
        assert_eq!(other["spec"]["acquireTime"], "1970-01-01T00:00:20.000000Z");
        assert_eq!(other["spec"]["leaseTransitions"], 1);
    }
}
