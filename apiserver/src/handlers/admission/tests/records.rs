//! Who can write the records of the servers.

use super::{ask, ask_as};
use crate::handlers::admission::key_secrets::LABEL;
use crate::{ApiServer, ApiServerConfig};
use access::UserInfo;
use access::tokens::ServiceAccountSigner;
use json_tree::json;
use mvcc::{Key, Transaction, WriteOperation};
use raft_store::{Env, Store, StoreOptions};
use schema::Tree;

const MAPS: &str = "/api/v1/namespaces/kube-system/configmaps";
const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";

/// A server on which `writer` has all permissions in kube-system, and `operator` has them in the cluster.
async fn start() -> ApiServer {
    let store = Store::open(StoreOptions::in_memory(), Env::system())
        .await
        .expect("a memory store opens");

    let server = ApiServer::new(ApiServerConfig::new(ServiceAccountSigner::generate()), store);
    server.bootstrap().await;

    for (user, path) in [
        ("writer", "namespaces/kube-system/rolebindings"),
        ("operator", "clusterrolebindings"),
    ] {
        let binding = json!({
            "metadata": {"name": user}, "subjects": [{"kind": "User", "name": user}],
            "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        });

        let path = format!("/apis/rbac.authorization.k8s.io/v1/{path}");
        assert_eq!(ask(&server, "admin", "POST", &path, binding).await.0, 201);
    }

    server
}

#[tokio::test]
async fn only_an_administrator_of_the_cluster_changes_a_record() {
    let server = start().await;

    let code = async |user: &str, method: &str, path: &str, body: &Tree| {
        ask_as(
            &server,
            UserInfo::authenticated(user, &[]),
            method,
            path,
            body.clone(),
        )
        .await
        .0
    };

    let label = json!({"kontiki.local/manifest": "true"});
    let note = json!({"annotations": {"a": "b"}});

    for (collection, name, labels) in [
        (MAPS, "manifest-shop-yaml-0123456789ab", json!({})),
        (MAPS, "labelled", label.clone()),
        (MAPS, "kontiki-backup", json!({})),
        (MAPS, "kontiki-cluster", json!({})),
        (MAPS, "kontiki-encryption", json!({})),
        (MAPS, "kontiki-encryption-removal", json!({})),
        (MAPS, "kontiki-servers", json!({})),
        (MAPS, "kontiki-signing-keys", json!({})),
        (MAPS, "kontiki-volume-operation-a", json!({})),
        (MAPS, "kontiki-pushed-image-a", json!({})),
        (SECRETS, "kontiki-shared-image-a", json!({})),
        (SECRETS, "kontiki-volume-backups", json!({})),
        (SECRETS, "kontiki-server-token", json!({})),
        (SECRETS, "kontiki-invitation-a", json!({})),
        (LEASES, "kontiki-invitation-a", json!({})),
        (LEASES, "kontiki-token-a", json!({})),
    ] {
        let object = json!({"metadata": {"name": name, "labels": labels}});
        let path = format!("{collection}/{name}");
        assert_eq!(code("writer", "POST", collection, &object).await, 403, "{path}");
        let mut restored = object.clone();
        restored["metadata"]["labels"]["velero.io/restore-name"] = json!("all");

        assert_eq!(
            code("operator", "POST", collection, &restored).await,
            403,
            "{path}"
        );

        assert_eq!(code("operator", "POST", collection, &object).await, 201, "{path}");
        assert_eq!(code("writer", "PATCH", &path, &json!({})).await, 200, "{path}");

        assert_eq!(
            code("writer", "PATCH", &path, &json!({"metadata": note})).await,
            403,
            "{path}"
        );

        assert_eq!(code("writer", "DELETE", &path, &Tree::Null).await, 403, "{path}");
    }

    let metadata = json!({"name": "bootstrap-token-abcdef", "labels": {"velero.io/restore-name": "all"}});

    for (kind, expected) in [("bootstrap.kubernetes.io/token", 403), ("Opaque", 201)] {
        assert_eq!(
            code(
                "operator",
                "POST",
                SECRETS,
                &json!({"metadata": metadata, "type": kind})
            )
            .await,
            expected
        );
    }

    let record = format!("{MAPS}/labelled");
    let own = format!("{MAPS}/manifest-of-an-app");
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "gone", "uid": "1"});

    for (method, path, body, expected) in [
        ("PATCH", &*record, json!({"data": {"record": "{}"}}), 403),
        ("PATCH", &record, json!({"immutable": true}), 403),
        (
            "DELETE",
            &format!("{MAPS}/extension-apiserver-authentication"),
            Tree::Null,
            403,
        ),
        (
            "DELETE",
            &format!("{MAPS}/kube-apiserver-legacy-service-account-token-tracking"),
            Tree::Null,
            403,
        ),
        ("PATCH", &record, json!({"metadata": {"labels": null}}), 403),
        (
            "PATCH",
            &record,
            json!({"metadata": {"ownerReferences": [owner]}}),
            403,
        ),
        (
            "DELETE",
            &format!("{MAPS}?labelSelector=kontiki.local/manifest"),
            Tree::Null,
            403,
        ),
        (
            "POST",
            MAPS,
            json!({"metadata": {"name": "manifest-of-an-app"}}),
            201,
        ),
        ("PATCH", &own, json!({"metadata": {"labels": label}}), 403),
        ("PATCH", &own, json!({"data": {"a": "b"}}), 200),
    ] {
        assert_eq!(
            code("writer", method, path, &body).await,
            expected,
            "{method} {path} {body}"
        );
    }

    let lease = json!({"metadata": {"name": "kontiki-invitation-b", "ownerReferences": [owner]}});
    assert_eq!(code("operator", "POST", LEASES, &lease).await, 201);

    assert_eq!(
        code(
            "writer",
            "DELETE",
            &format!("{LEASES}/kontiki-invitation-b"),
            &Tree::Null
        )
        .await,
        200
    );
}

#[tokio::test]
async fn the_keys_of_the_cluster_are_excluded_from_the_backups_of_velero() {
    let server = start().await;

    for (name, expected) in [
        ("kontiki-volume-backups", json!("true")),
        ("bootstrap-token-abcdef", json!("true")),
        ("of-an-add-on", Tree::Null),
    ] {
        let secret = json!({"metadata": {"name": name}, "data": {"password": "cA=="}});
        let (_, mut created) = ask(&server, "admin", "POST", SECRETS, secret).await;
        assert_eq!(created["metadata"]["labels"][LABEL], expected, "{name}");

        // An earlier version has stored the Secret without the label.
        let state = &server.inner;
        let catalog = state.catalog();
        let kind = catalog.find("", "v1", "secrets").unwrap();
        let key = Key::new("secrets", "kube-system", name);
        created["metadata"]["labels"] = json!({"other": "label"});
        let earlier = state.codec.object(kind, key, &created).unwrap();

        let transaction = Transaction {
            operations: vec![WriteOperation::Put(earlier)],
            ..Transaction::default()
        };

        state.store.propose(transaction).await.unwrap();

        server.bootstrap().await;
        let (_, stored) = ask(&server, "admin", "GET", &format!("{SECRETS}/{name}"), Tree::Null).await;
        assert_eq!(stored["metadata"]["labels"][LABEL], expected, "{name}");
        assert_eq!(stored["metadata"]["labels"]["other"], "label");
        assert_eq!(stored["data"]["password"], "cA==");
    }
}
