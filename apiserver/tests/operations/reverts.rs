//! After a revert, the tool that deploys an object still manages its fields.

use super::loopback::must;
use super::{MAPS, NONE, revision, server};
use json_tree::{Value, json};

/// The next `helm upgrade` had a conflict with the manager of the revert.
#[tokio::test]
async fn a_revert_returns_the_fields_to_their_earlier_managers() {
    let (_, admin) = server().await;
    let by = |manager: &str| format!("{MAPS}/one?fieldManager={manager}");

    let applied = |data: Value, finalizers: Value| json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "one", "finalizers": finalizers}, "data": data});
    let chart = |data: Value| applied(data, json!([]));

    let first = chart(json!({"upgraded": "1", "edited": "1", "dropped": "1"}));
    let good = revision(&must(&admin, 201, "APPLY", &by("helm"), &first).await);
    let second = chart(json!({"upgraded": "2", "edited": "1", "added": "2"}));
    must(&admin, 200, "APPLY", &by("helm"), &second).await;
    must(
        &admin,
        200,
        "PATCH",
        &by("editor"),
        &json!({"data": {"edited": "2"}}),
    )
    .await;
    must(
        &admin,
        200,
        "APPLY",
        &by("operator"),
        &applied(json!({}), json!(["example.com/hold"])),
    )
    .await;

    let revert = format!("/kontiki/v1/revert?resource=configmaps&namespace=default&name=one&to=rev:{good}");
    must(&admin, 200, "POST", &revert, NONE).await;
    assert_eq!(
        must(&admin, 200, "GET", &by("reader"), NONE).await["data"],
        first["data"]
    );

    // Helm can change its fields, and remove one. The operator can remove what the revert has left.
    let third = chart(json!({"upgraded": "3", "edited": "3"}));
    assert_eq!(
        must(&admin, 200, "APPLY", &by("helm"), &third).await["data"],
        third["data"]
    );
    let last = must(&admin, 200, "APPLY", &by("operator"), &chart(json!({}))).await;
    assert_eq!(last["metadata"]["finalizers"][0], Value::Null);
}
