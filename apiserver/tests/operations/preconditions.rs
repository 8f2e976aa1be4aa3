//! A subresource does not apply a request that was meant for an earlier object with the same name.

use super::loopback::must;
use super::{NONE, assert_says, object, server};
use json_tree::json;

const BASE: &str = "/api/v1/namespaces/default";

#[tokio::test]
async fn a_binding_names_its_pod_by_uid_and_version() {
    let (_api, admin) = server().await;

    must(
        &admin,
        201,
        "POST",
        &format!("{BASE}/serviceaccounts"),
        &object("ServiceAccount", "default"),
    )
    .await;

    let pod = json!({"metadata": {"name": "db"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let own = must(&admin, 201, "POST", &format!("{BASE}/pods"), &pod).await["metadata"].clone();
    let binding = |metadata| json!({"metadata": metadata, "target": {"name": "n"}});

    for path in ["pods/db/binding", "bindings"] {
        for (field, word) in [("uid", "UID"), ("resourceVersion", "ResourceVersion")] {
            let other = binding(json!({"name": "db", field: "1"}));
            let refusal = must(&admin, 409, "POST", &format!("{BASE}/{path}"), &other).await;
            assert_says(&refusal, "Key: /registry/pods/default/db,");

            assert_says(
                &refusal,
                &format!("Precondition failed: {word} in precondition: 1,"),
            );
        }
    }

    let right = binding(json!({"name": "db", "uid": own["uid"], "resourceVersion": own["resourceVersion"]}));
    must(&admin, 201, "POST", &format!("{BASE}/pods/db/binding"), &right).await;
}

#[tokio::test]
async fn a_scale_names_its_object_by_uid() {
    let (_api, admin) = server().await;

    let pod =
        json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}});

    let controller = json!({"metadata": {"name": "web"}, "spec": {"replicas": 1, "template": pod}});
    let all = format!("{BASE}/replicationcontrollers");
    let own = must(&admin, 201, "POST", &all, &controller).await["metadata"]["uid"].clone();
    let path = format!("{all}/web/scale");
    let scale = |uid| json!({"metadata": {"name": "web", "uid": uid}, "spec": {"replicas": 2}});

    for (method, start) in [("PUT", "StorageError"), ("PATCH", "replicationcontrollers/scale")] {
        let refusal = must(&admin, 409, method, &path, &scale(json!("other"))).await;
        assert_says(&refusal, start);
        assert_says(&refusal, "UID in precondition: other,");
    }

    assert_eq!(must(&admin, 200, "GET", &path, NONE).await["spec"]["replicas"], 1);

    assert_eq!(
        must(&admin, 200, "PUT", &path, &scale(own)).await["spec"]["replicas"],
        2
    );
}
