//! The large writes of one namespace push neither the history nor the deletions of the others out.

use super::{MAPS, ONE, SHOP, UNDELETE_ONE, UNDELETE_SHOP, bound, move_in, move_out, write};
use crate::loopback::{must, send};
use crate::{NONE, assert_says, map, until};
use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use api_objects::directories;
use apiserver::{ApiServer, ApiServerConfig, LoopbackClient};
use json_tree::json;
use raft_store::history::HistoryRetention;
use raft_store::{Env, Store, StoreOptions};
use std::time::Duration;

const SECRET: &str = "/api/v1/namespaces/shop/secrets/password";
const CLAIM: &str = "/api/v1/namespaces/shop/persistentvolumeclaims/data";
const VOLUME: &str = "/api/v1/persistentvolumes/disk";

struct Cluster {
    api: ApiServer,
    store: Store,
    admin: LoopbackClient,
    /// An editor of the namespace `default`.
    eve: LoopbackClient,
    _data: tempfile::TempDir,
}

impl Cluster {
    async fn start() -> Self {
        let data = tempfile::tempdir().expect("a folder");

        let store = Store::open(StoreOptions::in_dir(data.path()), Env::system())
            .await
            .expect("a store");

        let api = ApiServer::new(
            ApiServerConfig::new(ServiceAccountSigner::generate()),
            store.clone(),
        );

        api.bootstrap().await;
        let admin = api.local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test");

        let eve = bound(
            &api,
            &admin,
            "namespaces/default/rolebindings",
            "eve",
            "cluster-admin",
        )
        .await;

        Self {
            api,
            store,
            admin,
            eve,
            _data: data,
        }
    }

    /// Creates and deletes large objects until the present has left the history.
    async fn flood(&self) {
        let present = self.store.revision();
        let random = Env::seeded(1).random;

        let noise: String = (0..1 << 19)
            .map(|_| char::from(b'a' + (random.next() % 26) as u8))
            .collect();

        until(async || {
            // The setting does not allow so little.
            self.store.history().retain(HistoryRetention {
                age: Duration::from_secs(3600),
                bytes: 8 << 20,
            });

            must(&self.eve, 201, "POST", crate::MAPS, &map("large", &noise)).await;
            must(&self.eve, 200, "DELETE", &format!("{}/large", crate::MAPS), NONE).await;
            self.store.history().oldest().revision > present
        })
        .await;
    }

    /// Gives the namespace a Secret, and a claim with its volume.
    async fn fill(&self, tenant: &LoopbackClient) {
        let secret = json!({"metadata": {"name": "password"}, "data": {"value": "c2VjcmV0"}});
        must(tenant, 201, "POST", &format!("{SHOP}/secrets"), &secret).await;
        let modes = json!(["ReadWriteOnce"]);
        let size = json!({"storage": "1Mi"});

        let claim = json!({
            "metadata": {"name": "data"},
            "spec": {"volumeName": "disk", "accessModes": modes, "resources": {"requests": size}},
        });

        let claim = must(
            tenant,
            201,
            "POST",
            &format!("{SHOP}/persistentvolumeclaims"),
            &claim,
        )
        .await;

        let volume = json!({"metadata": {"name": "disk"}, "spec": {
            "accessModes": modes, "capacity": size, "csi": {"driver": "a.example", "volumeHandle": "disk"},
            "claimRef": {"namespace": "shop", "name": "data", "uid": claim["metadata"]["uid"]},
        }});

        must(&self.admin, 201, "POST", "/api/v1/persistentvolumes", &volume).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_flood_the_others_undelete_with_the_same_permissions() {
    let cluster = Cluster::start().await;
    let Cluster { api, admin, .. } = &cluster;
    let first = move_in(api, admin, "first").await;

    let held =
        json!({"metadata": {"name": "held", "finalizers": ["a.example/b"]}, "data": {"value": "before"}});

    must(&first, 201, "POST", MAPS, &held).await;
    must(&first, 200, "DELETE", &format!("{MAPS}/held"), NONE).await;

    for patch in [
        json!({"data": {"value": "meanwhile"}}),
        json!({"metadata": {"finalizers": null}}),
    ] {
        must(&first, 200, "PATCH", &format!("{MAPS}/held"), &patch).await;
    }

    let at = write(&first, "private").await;
    cluster.fill(&first).await;
    cluster.flood().await;
    let undelete = "/kontiki/v1/undelete?namespace=shop&resource=configmaps&name=held";
    must(&cluster.eve, 403, "POST", undelete, NONE).await;
    must(&first, 200, "POST", undelete, NONE).await;
    let back = must(&first, 200, "GET", &format!("{MAPS}/held"), NONE).await;

    assert_eq!(
        (&back["data"], &back["metadata"]["finalizers"]),
        (&held["data"], &held["metadata"]["finalizers"])
    );

    must(
        &first,
        200,
        "PATCH",
        &format!("{MAPS}/held"),
        &json!({"metadata": {"finalizers": null}}),
    )
    .await;

    must(admin, 200, "DELETE", SHOP, NONE).await;
    must(admin, 200, "DELETE", SECRET, NONE).await;
    must(admin, 200, "DELETE", CLAIM, NONE).await;

    must(
        admin,
        200,
        "PATCH",
        CLAIM,
        &json!({"metadata": {"finalizers": null}}),
    )
    .await;

    must(
        admin,
        200,
        "PATCH",
        VOLUME,
        &json!({"metadata": {"labels": {"released": "yes"}}}),
    )
    .await;

    move_out(admin).await;
    let deleted = cluster.store.revision();
    cluster.flood().await;

    let earlier = must(admin, 200, "GET", &format!("{ONE}?at=rev:{at}"), NONE).await;
    assert_eq!(earlier["data"]["value"], "private");

    let changes = format!("/kontiki/v1/changes?strict=true&from=rev:{at}&to=rev:{deleted}");
    let listed = must(admin, 200, "GET", &format!("{changes}&namespace=shop"), NONE).await;
    assert_eq!(listed["changes"][0]["resource"], "namespaces", "{listed}");

    for path in [changes, format!("{}?at=rev:{at}", crate::MAPS)] {
        assert_says(&must(admin, 410, "GET", &path, NONE).await, "reaches back to");
    }

    let report = must(admin, 200, "POST", UNDELETE_SHOP, NONE).await;

    assert!(
        report["revision"].as_u64() < Some(deleted.0) && report["warnings"] == json!([]),
        "{report}"
    );

    assert_eq!(
        must(&first, 200, "GET", ONE, NONE).await["data"]["value"],
        "private"
    );

    assert_eq!(
        must(&first, 200, "GET", SECRET, NONE).await["data"]["value"],
        "c2VjcmV0"
    );

    let claim = must(admin, 200, "GET", CLAIM, NONE).await;
    let volume = must(admin, 200, "GET", VOLUME, NONE).await;
    assert_eq!(claim["metadata"]["uid"], directories::claim_uid(&volume));

    must(admin, 200, "DELETE", SECRET, NONE).await;
    must(admin, 200, "DELETE", CLAIM, NONE).await;

    must(
        admin,
        200,
        "PATCH",
        CLAIM,
        &json!({"metadata": {"finalizers": null}}),
    )
    .await;

    move_out(admin).await;
    let second = move_in(api, admin, "second").await;
    cluster.flood().await;

    for path in [UNDELETE_ONE.to_owned(), format!("{UNDELETE_ONE}&at=rev:{at}")] {
        let (code, answer) = send(&second, "POST", &path, NONE).await;
        assert_eq!(code, 404, "{answer}");
        must(admin, 200, "POST", &format!("{path}&dryRun=All"), NONE).await;
    }

    api.stop();
    cluster.store.shutdown().await;
}
