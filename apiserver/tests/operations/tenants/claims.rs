//! What an undeleted claim gets, and what else an application needs back. The tests do the work of the controllers and nodes.

use super::{SHOP, UNDELETE_SHOP, move_in, move_out};
use crate::loopback::must;
use crate::{NONE, object, server};
use api_objects::datasets::{self, LOCK};
use api_objects::directories::{self, KEPT, PROVISIONED_BY, PROVISIONER, RECLAIMING, RELEASED};
use api_objects::ids;
use api_objects::volume_backups::{INTERVAL, STATUS};
use apiserver::{ApiServer, LoopbackClient};
use json_tree::{Value, json};
use tower::ServiceExt as _;

const CLAIMS: &str = "/api/v1/namespaces/shop/persistentvolumeclaims";
const CLAIM: &str = "/api/v1/namespaces/shop/persistentvolumeclaims/data";
const VOLUME: &str = "/api/v1/persistentvolumes/pvc-a";
const NODE: &str = "/api/v1/nodes/n";
const UNDELETE_CLAIM: &str = "/kontiki/v1/undelete?namespace=shop&resource=persistentvolumeclaims&name=data";

struct Shop {
    api: ApiServer,
    admin: LoopbackClient,
    tenant: LoopbackClient,
    /// The first uid of the claim.
    owner: String,
}

impl Shop {
    /// A namespace with a claim that is bound to a volume of this provisioner.
    async fn open(provisioner: &str, policy: &str) -> Self {
        Self::with_copy(provisioner, policy, None).await
    }

    async fn with_copy(provisioner: &str, policy: &str, dataset_id: Option<&str>) -> Self {
        let (api, admin) = server().await;
        let tenant = move_in(&api, &admin, "first").await;
        let node = json!({"metadata": {"name": "n", "labels": {directories::HOSTNAME: "n"}}});
        must(&admin, 201, "POST", "/api/v1/nodes", &node).await;
        let modes = json!(["ReadWriteOnce"]);
        let size = json!({"storage": "1Mi"});

        let claim = json!({
            "metadata": {"name": "data", "annotations": {"pv.kubernetes.io/bind-completed": "yes"}},
            "spec": {"volumeName": "pvc-a", "accessModes": modes, "resources": {"requests": size}},
        });

        let owner = must(&tenant, 201, "POST", CLAIMS, &claim).await["metadata"]["uid"].take();

        let mut volume = json!({
            "metadata": {"name": "pvc-a", "annotations": {PROVISIONED_BY: provisioner}},
            "spec": {
                "accessModes": modes, "capacity": size, "persistentVolumeReclaimPolicy": policy,
                "claimRef": {"namespace": "shop", "name": "data", "uid": owner},
            },
        });

        datasets::Dataset {
            volume: ids::VolumeName::new("pvc-a"),
            dataset_id: dataset_id.map(ids::DatasetId::new),
        }
        .assign(&mut volume, "n");

        must(&admin, 201, "POST", "/api/v1/persistentvolumes", &volume).await;

        Self {
            api,
            admin,
            tenant,
            owner: owner.as_str().expect("a uid").to_owned(),
        }
    }

    async fn annotate(&self, path: &str, annotations: Value) {
        must(
            &self.admin,
            200,
            "PATCH",
            path,
            &json!({"metadata": {"annotations": annotations}}),
        )
        .await;
    }

    async fn remove(&self, path: &str) {
        must(&self.admin, 200, "DELETE", path, NONE).await;

        must(
            &self.admin,
            200,
            "PATCH",
            path,
            &json!({"metadata": {"finalizers": null}}),
        )
        .await;
    }

    /// Deletes the volume, whose data the node keeps.
    async fn reclaim(&self) {
        self.annotate(VOLUME, json!({RELEASED: "n/uid", RECLAIMING: "uid"}))
            .await;

        self.annotate(NODE, json!({KEPT: format!("pvc-a/{}", self.owner)}))
            .await;

        self.remove(VOLUME).await;
    }

    /// Undeletes the claim, and returns `bound`, `waits` or `empty` with the warnings.
    async fn undelete(&self, user: &LoopbackClient) -> String {
        let report = must(user, 200, "POST", UNDELETE_CLAIM, NONE).await;
        let claim = must(&self.admin, 200, "GET", CLAIM, NONE).await;
        let volume = crate::send(&self.admin, "GET", VOLUME, NONE).await.1;

        let state = match volume["spec"]["claimRef"]["uid"] == claim["metadata"]["uid"] {
            true => "bound",
            false if claim["spec"]["volumeName"].is_null() => "empty",
            false => "waits",
        };

        assert_eq!(
            claim["metadata"]["annotations"]["pv.kubernetes.io/bind-completed"].is_string(),
            state == "bound"
        );

        format!("{state} {}", report["warnings"])
    }
}

#[track_caller]
fn assert_is(outcome: &str, state: &str, part: &str) {
    assert!(outcome.starts_with(state) && outcome.contains(part), "{outcome}");
}

#[tokio::test]
async fn a_tenant_gets_its_volume_back_while_the_node_has_the_data() {
    let shop = Shop::open(PROVISIONER, "Delete").await;
    shop.remove(CLAIM).await;
    assert_eq!(shop.undelete(&shop.tenant).await, "bound []");

    for _ in 0..2 {
        shop.remove(CLAIM).await;
        shop.reclaim().await;

        must(
            &shop.tenant,
            200,
            "POST",
            &format!("{UNDELETE_CLAIM}&dryRun=All"),
            NONE,
        )
        .await;

        must(&shop.admin, 404, "GET", VOLUME, NONE).await;
        assert_eq!(shop.undelete(&shop.tenant).await, "bound []");
        let volume = must(&shop.admin, 200, "GET", VOLUME, NONE).await;

        assert_eq!(
            (directories::owner(&volume), directories::hostname(&volume)),
            (&*shop.owner, "n")
        );

        assert!(!directories::is_marked(&volume));
    }

    shop.remove(CLAIM).await;
    shop.reclaim().await;
    must(&shop.admin, 200, "DELETE", NODE, NONE).await;

    assert_is(
        &shop.undelete(&shop.tenant).await,
        "bound",
        "the node n, which is not in the cluster",
    );
}

#[tokio::test]
async fn a_claim_whose_data_is_gone_or_is_that_of_another_gets_an_empty_volume_and_a_warning() {
    let shop = Shop::open(PROVISIONER, "Delete").await;
    shop.remove(CLAIM).await;
    shop.reclaim().await;
    shop.annotate(NODE, json!({KEPT: null})).await;

    assert_is(
        &shop.undelete(&shop.tenant).await,
        "empty",
        "the node n does not have its data",
    );

    let shop = Shop::open(PROVISIONER, "Delete").await;
    shop.remove(CLAIM).await;

    must(
        &shop.admin,
        200,
        "PATCH",
        VOLUME,
        &json!({"spec": {"claimRef": {"uid": "other"}}}),
    )
    .await;

    shop.reclaim().await;

    assert_is(
        &shop.undelete(&shop.tenant).await,
        "empty",
        "was given to another claim",
    );
}

#[tokio::test]
async fn the_next_tenant_of_a_namespace_never_gets_the_data() {
    let shop = Shop::open(PROVISIONER, "Delete").await;
    shop.remove(CLAIM).await;
    shop.reclaim().await;
    move_out(&shop.admin).await;
    let second = move_in(&shop.api, &shop.admin, "second").await;
    must(&second, 404, "POST", UNDELETE_CLAIM, NONE).await;
    let alone = "/kontiki/v1/undelete?resource=persistentvolumes&name=pvc-a";
    must(&second, 403, "POST", alone, NONE).await;

    assert_is(
        &shop.undelete(&shop.admin).await,
        "empty",
        "belongs to an earlier namespace",
    );

    must(&shop.admin, 200, "POST", alone, NONE).await;
    let volume = must(&shop.admin, 200, "GET", VOLUME, NONE).await;
    assert_eq!(volume["spec"]["persistentVolumeReclaimPolicy"], "Retain");
    assert_eq!(directories::claim_uid(&volume), shop.owner);
}

#[tokio::test]
async fn the_volume_of_a_driver_comes_back_if_it_was_retained() {
    for (policy, is_deleted, state, part) in [
        ("Retain", false, "bound", "[]"),
        (
            "Retain",
            true,
            "empty",
            "kontiki undelete pv/pvc-a && kontiki undelete -n shop pvc/data --at rev:",
        ),
        ("Delete", false, "waits", "kubectl patch pv pvc-a"),
        ("Delete", true, "empty", "was deleted by its driver"),
    ] {
        let shop = Shop::open("example.com", policy).await;
        shop.remove(CLAIM).await;

        if is_deleted {
            shop.remove(VOLUME).await;
        }

        let outcome = shop.undelete(&shop.tenant).await;
        assert_is(&outcome, state, part);

        if let Some((_, at)) = outcome.trim_end_matches("\"]").split_once("--at ") {
            shop.remove(CLAIM).await;

            must(
                &shop.admin,
                200,
                "POST",
                "/kontiki/v1/undelete?resource=persistentvolumes&name=pvc-a",
                NONE,
            )
            .await;

            let report = must(
                &shop.tenant,
                200,
                "POST",
                &format!("{UNDELETE_CLAIM}&at={at}"),
                NONE,
            )
            .await;

            assert_eq!(
                (&report["items"][1]["result"], &report["warnings"]),
                (&json!("configured"), &json!([]))
            );
        }
    }
}

#[tokio::test]
async fn a_namespace_comes_back_with_its_field_managers_and_with_the_data_that_had_controllers() {
    let shop = Shop::open(PROVISIONER, "Delete").await;
    let admin = &shop.admin;
    let secret = format!("{SHOP}/secrets/password");

    let apply = async |value: &str| {
        let path = format!("{}?fieldManager=helm", super::ONE);
        let (code, map) = crate::send(admin, "APPLY", &path, &crate::map("one", value)).await;
        assert!(code < 300, "{map}");
        map["metadata"].clone()
    };

    let first = apply("1").await;
    let controlled = json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": "one", "uid": first["uid"], "controller": true}]);

    must(
        admin,
        201,
        "POST",
        &format!("{SHOP}/secrets"),
        &object("Secret", "password"),
    )
    .await;

    for path in [CLAIM, &secret] {
        must(
            admin,
            200,
            "PATCH",
            path,
            &json!({"metadata": {"ownerReferences": controlled}}),
        )
        .await;
    }

    must(admin, 200, "DELETE", SHOP, NONE).await;
    must(admin, 200, "DELETE", &secret, NONE).await;
    shop.remove(CLAIM).await;
    shop.reclaim().await;
    move_out(admin).await;

    assert_eq!(
        must(admin, 200, "POST", UNDELETE_SHOP, NONE).await["warnings"],
        json!([])
    );

    let metadata = async |path: &str| must(admin, 200, "GET", path, NONE).await["metadata"].take();
    let again = metadata(super::ONE).await;
    assert_eq!(again["managedFields"], first["managedFields"]);

    for path in [CLAIM, &secret] {
        assert_eq!(metadata(path).await["ownerReferences"][0]["uid"], again["uid"]);
    }

    assert_eq!(
        must(admin, 200, "GET", VOLUME, NONE).await["spec"]["claimRef"]["uid"],
        metadata(CLAIM).await["uid"]
    );

    apply("2").await;
}

#[tokio::test]
async fn a_stateful_set_comes_back_with_the_claims_that_have_gone_with_it() {
    let (api, admin) = server().await;
    let tenant = move_in(&api, &admin, "first").await;
    let sets = "/apis/apps/v1/namespaces/shop/statefulsets";
    let labels = json!({"app": "db"});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
    let claim = |name: &str| json!({"metadata": {"name": name}, "spec": spec});

    let template =
        json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "a", "image": "a"}]}});

    let set = json!({"selector": {"matchLabels": labels}, "template": template, "volumeClaimTemplates": [claim("data")]});

    must(
        &tenant,
        201,
        "POST",
        sets,
        &json!({"metadata": {"name": "db"}, "spec": set}),
    )
    .await;

    for name in ["data-db-0", "data-db-1", "data-db-other"] {
        must(&tenant, 201, "POST", CLAIMS, &claim(name)).await;
    }

    must(&tenant, 200, "DELETE", &format!("{sets}/db"), NONE).await;
    let undelete = "/kontiki/v1/undelete?namespace=shop&resource=statefulsets.apps&name=db";

    for path in ["data-db-0", "data-db-other"].map(|name| format!("{CLAIMS}/{name}")) {
        must(&tenant, 200, "DELETE", &path, NONE).await;

        if path.ends_with('0') {
            must(&tenant, 409, "POST", undelete, NONE).await;
        }

        must(
            &tenant,
            200,
            "PATCH",
            &path,
            &json!({"metadata": {"finalizers": null}}),
        )
        .await;
    }

    let report = must(&tenant, 200, "POST", undelete, NONE).await;

    assert_eq!(
        crate::column(&report["items"], "/name"),
        json!(["db", "data-db-0"])
    );
}

#[tokio::test]
async fn a_copy_comes_back_without_the_lock_of_an_earlier_operation() {
    let shop = Shop::with_copy(PROVISIONER, "Delete", Some("a1")).await;
    shop.annotate(VOLUME, json!({LOCK: "a2"})).await;
    shop.remove(CLAIM).await;
    shop.reclaim().await;
    assert_eq!(shop.undelete(&shop.tenant).await, "bound []");
    let volume = must(&shop.admin, 200, "GET", VOLUME, NONE).await;

    assert_eq!(
        datasets::Dataset::of(&volume)
            .and_then(|place| place.dataset_id)
            .as_deref(),
        Some("a1")
    );

    assert_eq!(directories::annotation(&volume, LOCK), None);
}

#[tokio::test]
async fn the_interval_of_a_claim_is_checked() {
    let shop = Shop::open(PROVISIONER, "Delete").await;

    for (value, code) in [
        ("15m", 200),
        ("never", 200),
        ("30s", 422),
        ("hourly", 422),
        ("", 422),
    ] {
        let patch = json!({"metadata": {"annotations": {INTERVAL: value}}});
        let answer = must(&shop.tenant, code, "PATCH", CLAIM, &patch).await;

        if code == 422 {
            let field = format!("metadata.annotations[{INTERVAL}]");

            crate::assert_says(
                &answer,
                &format!("{field}: Invalid value: {value:?}: expected a time of at least 1m"),
            );
        }
    }
}

#[tokio::test]
async fn a_drain_is_told_how_to_move_a_volume() {
    let shop = Shop::with_copy(PROVISIONER, "Delete", Some(datasets::FIRST)).await;
    let pods = format!("{SHOP}/pods");

    crate::send(
        &shop.admin,
        "POST",
        &format!("{SHOP}/serviceaccounts"),
        &object("ServiceAccount", "default"),
    )
    .await;

    for (name, is_cordoned) in [("a", false), ("b", true)] {
        must(
            &shop.admin,
            200,
            "PATCH",
            NODE,
            &json!({"spec": {"unschedulable": is_cordoned}}),
        )
        .await;

        let volumes = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
        let spec = json!({"nodeName": "n", "volumes": volumes, "containers": [{"name": "c", "image": "i"}]});

        must(
            &shop.admin,
            201,
            "POST",
            &pods,
            &json!({"metadata": {"name": name}, "spec": spec}),
        )
        .await;

        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});

        let request =
            http::Request::post(format!("{pods}/{name}/eviction")).header("content-type", "application/json");

        let request = request
            .body(axum::body::Body::from(eviction.to_string()))
            .expect("a request");

        let reply = shop.admin.clone().oneshot(request).await.expect("never fails");
        let warnings = apiserver::RemoteApiClient::warnings(reply.headers()).concat();
        assert_eq!(reply.status(), 201);

        assert_eq!(
            warnings.ends_with("kontiki volume move --from-node n"),
            is_cordoned,
            "{warnings}"
        );
    }
}

#[tokio::test]
async fn a_claim_whose_data_is_gone_is_told_of_its_backup() {
    let shop = Shop::open(PROVISIONER, "Delete").await;
    let last = json!({"time": "2026-01-01T00:00:00Z", "destination": "/b", "server": "s", "isOnSameHost": false, "pauseMs": 1, "bytes": 1});

    shop.annotate(VOLUME, json!({STATUS: json!({ "last": last }).to_string()}))
        .await;

    shop.remove(CLAIM).await;
    shop.reclaim().await;
    shop.annotate(NODE, json!({KEPT: null})).await;

    assert_is(
        &shop.undelete(&shop.tenant).await,
        "empty",
        "kontiki restore --volumes -n shop pvc/data --at rev:",
    );
}

/// With its earlier size, the claim would count too little against quotas.
#[tokio::test]
async fn a_claim_comes_back_with_the_size_of_its_volume() {
    let shop = Shop::open(PROVISIONER, "Delete").await;
    shop.remove(CLAIM).await;

    must(
        &shop.admin,
        200,
        "PATCH",
        VOLUME,
        &json!({"spec": {"capacity": {"storage": "1Gi"}}}),
    )
    .await;

    assert_eq!(shop.undelete(&shop.tenant).await, "bound []");

    assert_eq!(
        must(&shop.admin, 200, "GET", CLAIM, NONE).await["spec"]["resources"]["requests"]["storage"],
        "1Gi"
    );
}
