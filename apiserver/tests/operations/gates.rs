//! A feature gate adds its resources, fields and roles while the server runs, and the preview adds the fields of the next release.

use super::loopback::{must, send};
use super::{NONE, assert_says, server, until};
use apiserver::LoopbackClient;
use json_tree::{Value, json};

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
        "the gate Unknown is unknown; only these can be changed: ClusterTrustBundle, ",
    );

    must(
        &admin,
        201,
        "POST",
        SETTINGS,
        &settings("GenericWorkload=true,SidecarContainers=true,GangScheduling=true,DRADeviceTaints=true"),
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

/// Changes the settings, and waits until the server has the preview or lacks it.
async fn set_preview(admin: &LoopbackClient, preview: &str, gates: &str) {
    let data = json!({"preview": preview, "feature-gates": gates});
    let settings = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "kontiki-settings"}, "data": data});
    let (code, answer) = send(
        admin,
        "APPLY",
        &format!("{SETTINGS}/kontiki-settings?fieldManager=test"),
        &settings,
    )
    .await;
    assert!(code < 300, "{answer}");

    let bundles = "/apis/certificates.k8s.io/v1/clustertrustbundles";
    until(async || (send(admin, "GET", bundles, NONE).await.0 == 200) != preview.is_empty()).await;
}

#[tokio::test]
async fn the_fields_of_the_next_release_are_accepted_and_dropped_only_with_the_preview() {
    let (_, admin) = server().await;
    let all = "/apis/batch/v1/namespaces/default/jobs";
    let one = format!("{all}/j?fieldValidation=Strict&fieldManager=test");
    let create = format!("{all}?fieldValidation=Strict&dryRun=All");

    let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "j"}, "spec": {
        "scheduling": {"schedulingPolicy": {"gang": {"minCount": 2}}},
        "template": {"spec": {
            "restartPolicy": "Never",
            "containers": [{"name": "c", "image": "i", "volumeMounts": [{"name": "v", "mountPath": "/v", "bindMountOptions": ["noexec"]}]}],
            "volumes": [{"name": "v", "emptyDir": {"mode": 448}}],
        }},
    }});

    let assert_dropped = |job: Value| {
        let pod = &job["spec"]["template"]["spec"];
        assert_eq!(job["spec"].get("scheduling"), None);
        assert_eq!(
            pod["containers"][0]["volumeMounts"],
            json!([{"name": "v", "mountPath": "/v"}])
        );
        assert_eq!(pod["volumes"], json!([{"name": "v", "emptyDir": {}}]));
    };

    let assert_refused = async || {
        assert_says(
            &must(&admin, 400, "POST", &create, &job).await,
            "unknown field \"spec.scheduling\"",
        );
        assert_says(
            &must(&admin, 500, "APPLY", &one, &job).await,
            "field not declared in schema",
        );
    };

    assert_refused().await;
    set_preview(&admin, "1.37", "").await;
    assert_dropped(must(&admin, 201, "POST", &create, &job).await);

    let applied = must(&admin, 201, "APPLY", &one, &job).await;
    assert_dropped(applied.clone());
    assert_eq!(must(&admin, 200, "APPLY", &one, &job).await, applied);

    let patch = json!({"spec": {"scheduling": {"disruptionMode": {"all": {}}}}});
    assert_eq!(must(&admin, 200, "PATCH", &one, &patch).await, applied);

    let mistyped = json!({"spec": {"scheduling": {"schedulingPolicy": {"gang": {"minCount": "2"}}}}});
    assert_says(
        &must(&admin, 422, "PATCH", &one, &mistyped).await,
        "of type int32",
    );

    set_preview(&admin, "", "").await;
    assert_refused().await;

    // The manager still owns the dropped fields, which the schema no longer has.
    let mut plain = job.clone();
    plain["spec"] = json!({"template": applied["spec"]["template"]});
    assert_dropped(must(&admin, 200, "APPLY", &one, &plain).await);
}

#[tokio::test]
async fn the_documents_describe_the_fields_of_the_next_release_only_with_the_preview() {
    let (_, admin) = server().await;

    let documents = async || {
        let mut documents = Vec::new();

        for path in ["/openapi/v2", "/openapi/v3/api/v1", "/openapi/v3", "/api/v1"] {
            documents.push(must(&admin, 200, "GET", path, NONE).await);
        }

        documents
    };

    let mode = |definitions: &Value| {
        definitions["io.k8s.api.core.v1.EmptyDirVolumeSource"]["properties"]["mode"].clone()
    };
    let before = documents().await;
    assert!(mode(&before[0]["definitions"]).is_null() && mode(&before[1]["components"]["schemas"]).is_null());

    set_preview(&admin, "1.37", "").await;
    let with = documents().await;
    let described = mode(&with[0]["definitions"]);
    assert!(
        described["type"] == "integer" && described["description"].is_string(),
        "{described}"
    );
    assert_eq!(mode(&with[1]["components"]["schemas"]), described);
    assert!(with[0]["paths"]["/apis/certificates.k8s.io/v1/clustertrustbundles"].is_object());

    // kubectl keeps a document for as long as its hash stays.
    assert_ne!(with[2]["paths"]["api/v1"], before[2]["paths"]["api/v1"]);

    set_preview(&admin, "", "").await;
    assert!(documents().await == before);
}

#[tokio::test]
async fn a_stored_field_of_the_next_release_outlasts_the_preview_and_hinders_no_write() {
    let (_, admin) = server().await;
    let all = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
    let options = "?fieldValidation=Strict&fieldManager=test";
    let one = format!("{all}/h{options}");
    let status = format!("{all}/h/status{options}");
    let observed = |scaler: &Value| scaler["status"]["conditions"][0]["observedGeneration"].as_i64();

    let mut scaler = json!({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "h"},
        "spec": {"maxReplicas": 2, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}}});

    let report = json!({"status": {"conditions": [{"type": "AbleToScale", "status": "True", "observedGeneration": 1}]}});
    must(&admin, 201, "APPLY", &one, &scaler).await;

    set_preview(&admin, "1.37", "HPAGeneration=false").await;
    assert_eq!(
        observed(&must(&admin, 200, "PATCH", &status, &report).await),
        None
    );

    set_preview(&admin, "1.37", "").await;
    until(async || observed(&must(&admin, 200, "PATCH", &status, &report).await) == Some(1)).await;

    let node = json!({"metadata": {"name": "n"}, "status": {"nodeInfo": {"runningInUserNamespace": true}}});
    must(&admin, 201, "POST", &format!("/api/v1/nodes{options}"), &node).await;

    set_preview(&admin, "", "").await;
    scaler["spec"]["maxReplicas"] = json!(3);
    assert_eq!(
        observed(&must(&admin, 200, "APPLY", &one, &scaler).await),
        Some(1)
    );

    // A null makes the server decode the whole patched object.
    let patch = json!({"metadata": {"labels": {"a": "b"}}, "spec": {"metrics": [{"type": "Resource", "pods": null,
        "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}}]}});

    assert_eq!(observed(&must(&admin, 200, "PATCH", &one, &patch).await), Some(1));
    let misspelt = must(&admin, 422, "PATCH", &one, &json!({"spec": {"most": 1}})).await;
    assert_says(&misspelt, "strict decoding error: unknown field \"spec.most\"");

    let path = format!("/api/v1/nodes/n{options}");
    let cordoned = must(
        &admin,
        200,
        "PATCH",
        &path,
        &json!({"spec": {"unschedulable": true}}),
    )
    .await;
    assert_eq!(cordoned["status"]["nodeInfo"]["runningInUserNamespace"], true);

    let path = format!("/api/v1/nodes/n/status{options}");
    let rebooted = must(
        &admin,
        200,
        "PATCH",
        &path,
        &json!({"status": {"nodeInfo": {"bootID": "2"}}}),
    )
    .await;
    assert_eq!(rebooted["status"]["nodeInfo"]["bootID"], "2");
}
