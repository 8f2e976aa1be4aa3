//! The garbage collector can end a deletion, also of the objects that only users with further permissions may change.

use super::{ask, ask_as};
use crate::{ApiServer, ApiServerConfig};
use access::UserInfo;
use access::tokens::ServiceAccountSigner;
use json_tree::json;
use raft_store::{Env, Store, StoreOptions};
use schema::Tree;

const COLLECTOR: &str = "system:serviceaccount:kube-system:generic-garbage-collector";

/// Argo CD deletes in the foreground, and waited for ever for a RoleBinding.
#[tokio::test]
async fn the_collector_removes_its_finalizers_from_guarded_objects() {
    let store = Store::open(StoreOptions::in_memory(), Env::system())
        .await
        .expect("a memory store opens");

    let server = ApiServer::new(ApiServerConfig::new(ServiceAccountSigner::generate()), store);
    server.bootstrap().await;
    let rbac = |path: &str| format!("/apis/rbac.authorization.k8s.io/v1/{path}");
    let rules = json!({"rules": [{"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}]});
    let binding = |role: &str| json!({"roleRef": {"kind": "ClusterRole", "name": role}});

    let guarded = [
        (rbac("namespaces/default/roles"), "a", rules.clone()),
        (rbac("clusterroles"), "a", rules),
        (rbac("namespaces/default/rolebindings"), "a", binding("missing")),
        (rbac("clusterrolebindings"), "a", binding("cluster-admin")),
        (
            "/api/v1/namespaces/kube-system/configmaps".to_owned(),
            "kontiki-backup",
            json!({}),
        ),
    ];

    let collect = async |path: &str, patch: Tree| {
        ask_as(
            &server,
            UserInfo::authenticated(COLLECTOR, &[]),
            "PATCH",
            path,
            patch,
        )
        .await
        .0
    };

    for (collection, name, mut object) in guarded {
        object["metadata"] = json!({"name": name});
        let path = format!("{collection}/{name}");

        for policy in ["Foreground", "Orphan"] {
            assert_eq!(
                ask(&server, "admin", "POST", &collection, object.clone()).await.0,
                201,
                "{path}"
            );

            let options = json!({"propagationPolicy": policy});

            assert_eq!(
                ask(&server, "admin", "DELETE", &path, options).await.0,
                200,
                "{path}"
            );

            let with_label = json!({"metadata": {"finalizers": null, "labels": {"a": "b"}}});
            assert!([403, 404].contains(&collect(&path, with_label).await), "{path}");

            assert_eq!(
                collect(&path, json!({"metadata": {"finalizers": null}})).await,
                200,
                "{path}"
            );

            assert_eq!(
                ask(&server, "admin", "GET", &path, Tree::Null).await.0,
                404,
                "{path}"
            );
        }
    }
}
