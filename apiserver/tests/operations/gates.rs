//! A feature gate adds its resources, fields and roles while the server runs.

use super::loopback::{must, send};
use super::{NONE, assert_says, server, until};
use json_tree::json;

const SETTINGS: &str = "/api/v1/namespaces/kube-system/configmaps";
const GROUPS: &str = "/apis/scheduling.k8s.io/v1alpha2/namespaces/default/workloads";
const SERVICE: &str = "/apis/apiregistration.k8s.io/v1/apiservices/v1alpha2.scheduling.k8s.io";
const TEMPLATES: &str = "/api/v1/namespaces/default/podtemplates?dryRun=All";

#[tokio::test]
async fn a_gate_is_enabled_at_run_time_and_disabled_when_its_objects_are_gone() {
    let (_, admin) = server().await;

    let settings =
        |gates: &str| json!({"metadata": {"name": "kontiki-settings"}, "data": {"feature-gates": gates}});

    let spec = json!({"containers": [{"name": "c", "image": "i"}], "schedulingGroup": {"podGroupName": "g"}});
    let template = json!({"metadata": {"name": "t"}, "template": {"spec": spec}});

    let has_field = async || {
        must(&admin, 201, "POST", TEMPLATES, &template).await["template"]["spec"]["schedulingGroup"]
            .is_object()
    };

    assert_eq!(
        (send(&admin, "GET", GROUPS, NONE).await.0, has_field().await),
        (404, false)
    );

    let refused = must(&admin, 422, "POST", SETTINGS, &settings("Unknown=true")).await;

    assert_says(
        &refused,
        "the gate Unknown cannot be set; there are ClusterTrustBundle, ",
    );

    must(
        &admin,
        201,
        "POST",
        SETTINGS,
        &settings("GenericWorkload=true,GangScheduling=true"),
    )
    .await;

    until(async || send(&admin, "GET", SERVICE, NONE).await.0 == 200).await;
    assert!(has_field().await);
    let group = async || must(&admin, 200, "GET", "/apis/scheduling.k8s.io", NONE).await;
    until(async || group().await["versions"][1]["version"] == "v1alpha2").await;
    assert_eq!(group().await["preferredVersion"]["version"], "v1");
    let templates = json!([{"name": "t", "schedulingPolicy": {"basic": {}}}]);

    must(
        &admin,
        201,
        "POST",
        GROUPS,
        &json!({"metadata": {"name": "w"}, "spec": {"podGroupTemplates": templates}}),
    )
    .await;

    let one = format!("{SETTINGS}/kontiki-settings");
    let mut without = settings("");

    for _ in 0..2 {
        let refused = must(&admin, 422, "PUT", &one, &without).await;

        assert_says(
            &refused,
            "delete all workloads.scheduling.k8s.io before their gate is disabled",
        );

        without["data"] = json!({});
    }

    must(&admin, 200, "DELETE", &format!("{GROUPS}/w"), NONE).await;
    must(&admin, 200, "PUT", &one, &without).await;
    until(async || send(&admin, "GET", SERVICE, NONE).await.0 == 404).await;

    assert_eq!(
        (send(&admin, "GET", GROUPS, NONE).await.0, has_field().await),
        (404, false)
    );
}
