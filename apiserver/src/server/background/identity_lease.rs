//! Renews the identity Lease of this server, by which clients find all API
//! servers in `kube-system`. The leader deletes expired Leases of other servers.
//! Writes go through the request chain.
//!
//! Upstream: `pkg/controlplane/apiserver`, `pkg/controlplane/controller/apiserverleasegc`.

use crate::resources::clock;
use crate::state::ApiServerState;
use crate::state::local::LoopbackClient;
use access::{UserInfo, groups, users};
use axum::body::Body;
use http::Request;
use http::header::CONTENT_TYPE;
use http_body_util::BodyExt as _;
use jiff::{SignedDuration, Timestamp};
use json_tree::json;
use kinds::coordination::until_renewal;
use kinds::tree::{int_at, list_at, str_at};
use schema::Tree;
use sha2::{Digest as _, Sha256};
use std::sync::Arc;
use std::time::Duration;
use tower::ServiceExt as _;

/// Seconds without a renewal after which the Lease expires, as upstream.
const LEASE_SECONDS: i64 = 3600;
/// Interval of renewals. Upstream renews every ten seconds, but each renewal is a write on every server, and a minute is
/// enough for a Lease that lasts an hour.
const RENEW: Duration = Duration::from_secs(60);
/// Interval at which the leader looks for expired Leases, as upstream.
const LOOK: Duration = Duration::from_secs(3600);
/// Pause after a failed renewal.
const RETRY: Duration = Duration::from_secs(5);

const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
const LABEL: &str = "apiserver.kubernetes.io/identity";
const COMPONENT: &str = "kube-apiserver";
/// Lists the webhooks of a server after its holder identity. A version that does not know the annotation keeps it, and
/// changes the identity.
const WEBHOOKS: &str = "kontiki.local/webhooks";
/// A server that has not renewed its Lease for this long is not compared with this one.
const SILENT: SignedDuration = SignedDuration::from_mins(3);
const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";

/// Renews the Lease until the server stops. On the leader, also deletes expired Leases.
pub(crate) async fn run(server: Arc<ApiServerState>) {
    let user = UserInfo::authenticated(users::APISERVER, &[groups::MASTERS]);
    let client = server.client(user, COMPONENT);
    let name = name(&server.config.identity);
    let holder = format!("{name}_{}", clock::uid(&server.env));
    let mut held = None;
    let mut checked = None;

    loop {
        held = renew(&server, &client, &name, &holder, held).await;
        compare_webhooks(&server, &client).await;
        let now = server.env.clock.now();
        let is_due = checked.is_none_or(|at| now.saturating_sub(at) >= LOOK);

        if held.is_some() && is_due && server.store.term().is_some() {
            remove_old(&server, &client).await;
            checked = Some(now);
        }

        let now = clock::now(&server.env);

        let pause = if held.is_some() {
            until_renewal(now, RENEW)
        } else {
            RETRY
        };

        tokio::select! {
            () = server.stopping.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Renews the Lease and returns it. The next renewal starts from it, unless another writer changes it.
async fn renew(
    server: &ApiServerState,
    client: &LoopbackClient,
    name: &str,
    holder: &str,
    held: Option<Tree>,
) -> Option<Tree> {
    let path = format!("{LEASES}/{name}");

    let found = match held {
        Some(lease) => Some(lease),
        None => ask(client, Request::get(&path), &Tree::Null).await,
    };

    let is_there = found.is_some();

    let mut lease = found.unwrap_or_else(|| {
        json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
            "metadata": {"name": name, "namespace": "kube-system"},
        })
    });

    lease["metadata"]["labels"][LABEL] = json!(COMPONENT);
    lease["metadata"]["labels"]["kubernetes.io/hostname"] = json!(server.config.hostname);

    if let own @ [_, ..] = webhooks(server).as_slice() {
        lease["metadata"]["annotations"][WEBHOOKS] = json!(format!("{holder} {}", own.join(" ")));
    }

    lease["spec"]["holderIdentity"] = json!(holder);
    lease["spec"]["leaseDurationSeconds"] = json!(LEASE_SECONDS);

    let now = clock::now(&server.env)
        .strftime("%Y-%m-%dT%H:%M:%S.%6fZ")
        .to_string();

    lease["spec"]["renewTime"] = json!(now);

    let request = if is_there {
        Request::put(path)
    } else {
        Request::post(LEASES)
    };

    ask(client, request.header(CONTENT_TYPE, "application/json"), &lease).await
}

/// The kinds of webhooks that requests can get around if only some servers have them.
fn webhooks(server: &ApiServerState) -> Vec<&'static str> {
    let audit = server
        .config
        .audit
        .as_ref()
        .is_some_and(|audit| audit.webhook.is_some());

    let all = [
        ("authorization", !server.config.authorization_webhooks.is_empty()),
        ("audit", audit),
    ];

    all.into_iter()
        .filter(|(_, has)| *has)
        .map(|(kind, _)| kind)
        .collect()
}

/// Warns about servers that lack a webhook of this one.
async fn compare_webhooks(server: &ApiServerState, client: &LoopbackClient) {
    let own = webhooks(server);

    if own.is_empty() {
        return;
    }

    let path = format!("{LEASES}?labelSelector={LABEL}%3D{COMPONENT}");

    let Some(list) = ask(client, Request::get(path), &Tree::Null).await else {
        return;
    };

    let now = clock::now(&server.env);

    for lease in list_at(&list, "items") {
        for webhook in own.iter().filter(|webhook| lacks(lease, webhook, now)) {
            let host = lease["metadata"]["labels"]["kubernetes.io/hostname"].as_str();
            let fix = "give all servers the same version and the same flags";

            tracing::warn!(
                host,
                webhook,
                fix,
                "another server answers requests without this server's webhook"
            );
        }
    }
}

/// Whether a Lease belongs to a running server without a kind of webhook.
fn lacks(lease: &Tree, webhook: &str, now: Timestamp) -> bool {
    let mut words = lease["metadata"]["annotations"][WEBHOOKS]
        .as_str()
        .unwrap_or_default()
        .split(' ');

    let has = words.next() == Some(str_at(lease, "spec.holderIdentity")) && words.any(|word| word == webhook);

    !has && str_at(lease, "spec.renewTime")
        .parse()
        .is_ok_and(|renewed| now.duration_since(renewed) < SILENT)
}

async fn remove_old(server: &ApiServerState, client: &LoopbackClient) {
    let path = format!("{LEASES}?labelSelector={LABEL}%3D{COMPONENT}");

    let Some(list) = ask(client, Request::get(path), &Tree::Null).await else {
        return;
    };

    let now = clock::now(&server.env);

    for lease in list_at(&list, "items").iter().filter(|lease| is_old(lease, now)) {
        let path = format!("{LEASES}/{}", str_at(lease, "metadata.name"));

        let options =
            json!({"preconditions": {"resourceVersion": str_at(lease, "metadata.resourceVersion")}});

        // The deletion is refused if the server has just renewed the Lease.
        let _ = ask(
            client,
            Request::delete(path).header(CONTENT_TYPE, "application/json"),
            &options,
        )
        .await;
    }
}

/// The object in the answer, if the request succeeded.
async fn ask(client: &LoopbackClient, request: http::request::Builder, body: &Tree) -> Option<Tree> {
    let body = if body.is_null() {
        Body::empty()
    } else {
        Body::from(body.to_string())
    };

    let Ok(reply) = client.clone().oneshot(request.body(body).ok()?).await;
    let succeeded = reply.status().is_success();
    let bytes = reply.into_body().collect().await.ok()?.to_bytes();
    serde_json::from_slice(&bytes).ok().filter(|_| succeeded)
}

/// The name of the Lease, as upstream's: `apiserver-` and the first 16 bytes of the hash of the identity in base 32.
fn name(identity: &str) -> String {
    let digest = Sha256::digest(identity);
    let mut text = String::from("apiserver-");
    let mut bits = 0_u32;
    let mut count = 0;

    for byte in &digest[..16] {
        bits = bits << 8 | u32::from(*byte);
        count += 8;

        while count >= 5 {
            count -= 5;
            text.push(char::from(ALPHABET[(bits >> count & 31) as usize]));
        }

        bits &= (1 << count) - 1;
    }

    if count > 0 {
        text.push(char::from(ALPHABET[(bits << (5 - count) & 31) as usize]));
    }

    text
}

/// Whether a Lease has expired. One without a duration or renewal time counts as expired.
fn is_old(lease: &Tree, now: Timestamp) -> bool {
    let lasts = int_at(lease, "spec.leaseDurationSeconds").map(SignedDuration::from_secs);
    let renewed = str_at(lease, "spec.renewTime").parse::<Timestamp>();

    match (lasts, renewed) {
        (Some(lasts), Ok(renewed)) => now.duration_since(renewed) > lasts,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_a_hash_in_base_32() {
        // The SHA-256 hash of the empty text starts with e3b0c44298fc1c149afbf4c8996fb924.
        assert_eq!(name(""), "apiserver-4oymiquy7qobjgx36tejs35zeq");
        assert_ne!(name("a"), name("b"));
    }

    #[test]
    fn servers_without_a_webhook_are_found() {
        let check = |listed: &str, second: i64| {
            let spec = json!({"holderIdentity": "new", "renewTime": "1970-01-01T00:00:00.000000Z"});
            let lease = json!({"metadata": {"annotations": {WEBHOOKS: listed}}, "spec": spec});
            lacks(&lease, "audit", Timestamp::from_second(second).expect("a time"))
        };

        assert!(!check("new authorization audit", 1));
        assert!(check("new authorization", 1));

        assert!(
            check("earlier audit", 1),
            "the server has gone back to a version without webhooks"
        );

        assert!(!check("", 600), "the server does not run");
    }

    #[test]
    fn a_lease_expires_after_its_duration() {
        let lease = json!({"spec": {"leaseDurationSeconds": 10, "renewTime": "1970-01-01T00:00:05.000000Z"}});
        let at = |second| Timestamp::from_second(second).expect("a time");
        assert!(!is_old(&lease, at(15)));
        assert!(is_old(&lease, at(16)));

        assert!(
            is_old(&json!({"spec": {}}), at(16)),
            "a Lease without a duration has expired"
        );
    }
}
