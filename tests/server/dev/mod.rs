//! What users do with `kontiki dev` besides kubectl: they pass files as Windows saves them, and read the metrics that the
//! dashboards of kubernetes-mixin use.

mod assets;
mod autoscaling;
mod nodes;
mod session;
mod states;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tests::api::{ApiAccess, ApiConnection};
use tests::cluster::{DevServer, kontiki};
use tests::wait::Wait;

/// The metrics that kubernetes-mixin reads from the components of `kontiki dev`, and others that its dashboards are often
/// extended with. docs/reference/metrics.md lists them for users.
const METRICS: [(&str, &[&str]); 3] = [
    (
        "kube-apiserver",
        &[
            "apiserver_client_certificate_expiration_seconds_bucket",
            "apiserver_client_certificate_expiration_seconds_count",
            "apiserver_current_inflight_requests",
            "apiserver_flowcontrol_demand_seats_bucket",
            "apiserver_flowcontrol_demand_seats_high_watermark",
            "apiserver_flowcontrol_priority_level_request_utilization_bucket",
            "apiserver_flowcontrol_priority_level_seat_utilization_bucket",
            "apiserver_request_aborts_total",
            "apiserver_request_duration_seconds_bucket",
            "apiserver_request_sli_duration_seconds_bucket",
            "apiserver_request_sli_duration_seconds_count",
            "apiserver_request_terminations_total",
            "apiserver_request_total",
        ],
    ),
    (
        "kube-controller-manager",
        &[
            "workqueue_adds_total",
            "workqueue_depth",
            "workqueue_longest_running_processor_seconds",
            "workqueue_queue_duration_seconds_bucket",
            "workqueue_retries_total",
            "workqueue_unfinished_work_seconds",
            "workqueue_work_duration_seconds_bucket",
        ],
    ),
    (
        "kube-scheduler",
        &[
            "scheduler_pending_pods",
            "scheduler_pod_scheduling_sli_duration_seconds_bucket",
            "scheduler_pod_scheduling_sli_duration_seconds_count",
            "scheduler_schedule_attempts_total",
            "scheduler_scheduling_algorithm_duration_seconds_bucket",
            "scheduler_scheduling_algorithm_duration_seconds_count",
            "scheduler_scheduling_attempt_duration_seconds_bucket",
            "scheduler_scheduling_attempt_duration_seconds_count",
        ],
    ),
];

/// The metrics that every component has.
const OF_ALL: [&str; 7] = [
    "go_goroutines",
    "kubernetes_build_info",
    "process_cpu_seconds_total",
    "process_resident_memory_bytes",
    "process_start_time_seconds",
    "rest_client_request_duration_seconds_bucket",
    "rest_client_requests_total",
];

async fn post(api: &mut ApiConnection, path: &str, object: &Value) -> Result<()> {
    let (status, answer) = api.send(Method::POST, path, Some(object)).await?;
    anyhow::ensure!(status == StatusCode::CREATED, "{path}: {status} {answer}");
    Ok(())
}

/// The metrics of a component that have a value.
async fn page(api: &mut ApiConnection, component: &str) -> Result<String> {
    let path = format!("/metrics?component={component}");
    let (status, text) = api.fetch(Method::GET, &path, None).await?;
    anyhow::ensure!(status == StatusCode::OK, "{path}: {status}");
    Ok(String::from_utf8(text.to_vec())?)
}

fn missing(page: &str, names: &[&str]) -> Vec<String> {
    let is_there = |name: &str| {
        page.lines().any(|line| {
            line.strip_prefix(name)
                .is_some_and(|rest| rest.starts_with(['{', ' ']))
        })
    };

    let names = names.iter().chain(&OF_ALL).filter(|name| !is_there(name));
    names.map(|name| (*name).to_owned()).collect()
}

#[tokio::test]
async fn each_component_has_the_metrics_of_its_dashboard() -> Result<()> {
    let dev = DevServer::start(&[])?;
    let mut api = ApiAccess::read(&dev.kubeconfig)?.connect().await?;
    let room = json!({"cpu": "1", "memory": "1Gi", "pods": "10"});
    let node = json!({"metadata": {"name": "a"}, "status": {"capacity": room, "allocatable": room}});
    post(&mut api, "/api/v1/nodes", &node).await?;
    let container = json!({"name": "a", "image": "a"});
    let spec = json!({"containers": [container], "tolerations": [{"operator": "Exists"}]});
    let pod = json!({"metadata": {"name": "a"}, "spec": spec});

    // The service account of the pod is created in the background.
    let wait = Wait::seconds(10);

    wait.until("the pod is created", async || {
        post(&mut api, "/api/v1/namespaces/default/pods", &pod)
            .await
            .map(|()| true)
    })
    .await?;

    for (component, names) in METRICS {
        let mut left = Vec::new();

        let is_complete = async || {
            left = missing(&page(&mut api, component).await?, names);
            Ok(left.is_empty())
        };

        wait.strict()
            .until(component, is_complete)
            .await
            .with_context(|| format!("{component} has no {left:?}"))?;
    }

    let (status, text) = api.fetch(Method::GET, "/metrics?component=kubelet", None).await?;
    assert_eq!(status, StatusCode::NOT_FOUND, "no worker node runs here");
    assert!(std::str::from_utf8(&text)?.contains("does not run the component \"kubelet\""));
    Ok(())
}

fn written(folder: &Path, name: &str, text: &[u8]) -> Result<PathBuf> {
    let path = folder.join(name);
    std::fs::write(&path, text)?;
    Ok(path)
}

#[tokio::test]
async fn a_token_file_may_come_from_windows() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let text = "\u{feff}secret, jane , u1, \"system:masters\"\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();

    for (name, bytes) in [("utf8.csv", text.as_bytes()), ("utf16.csv", &utf16)] {
        let file = written(folder.path(), name, bytes)?;
        let dev = DevServer::start(&["--token-auth-file", file.to_str().context("a path")?])?;
        let mut api = ApiAccess::read(&dev.kubeconfig)?.connect().await?;
        let review = json!({"spec": {"token": "secret"}});
        let path = "/apis/authentication.k8s.io/v1/tokenreviews";
        let (_, answer) = api.send(Method::POST, path, Some(&review)).await?;
        assert_eq!(answer["status"]["user"]["username"], "jane", "{name}: {answer}");
    }

    Ok(())
}

#[tokio::test]
async fn flags_become_settings_of_the_cluster() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let data = folder.path().to_str().context("a path")?;

    for range in ["20000-20010", "21000-21010"] {
        let issuers = [
            "--service-account-issuer=https://a.example",
            "--service-account-issuer=b",
        ];

        let dev = DevServer::start(
            &[
                &["--data-dir", data, "--service-node-port-range", range],
                &issuers[..],
            ]
            .concat(),
        )?;

        let mut api = ApiAccess::read(&dev.kubeconfig)?.connect().await?;
        let path = "/api/v1/namespaces/kube-system/configmaps/kontiki-settings";
        let (_, stored) = api.send(Method::GET, path, None).await?;

        let expected =
            json!({"service-account-issuer": "https://a.example,b", "service-node-port-range": range});

        assert_eq!(stored["data"], expected, "{stored}");
    }

    Ok(())
}

#[test]
fn a_broken_file_is_an_error_that_names_it() -> Result<()> {
    let folder = tempfile::tempdir()?;

    let policy = written(
        folder.path(),
        "audit.yaml",
        b"apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: []\n",
    )?;

    let latin = written(folder.path(), "tokens.csv", b"t1,jane,u1\nt2,j\xf6rg,u2\n")?;

    let hook = "current-context: a\ncontexts: [{name: a, context: {cluster: a, user: a}}]\n\
        clusters: [{name: a, cluster: {server: 'https://a'}}]\nusers: [{name: a, user: {exec: {command: a}}}]\n";

    let hook = written(folder.path(), "hook.yaml", hook.as_bytes())?;

    for (flag, file, why) in [
        ("--audit-policy-file", &policy, "rules must not be empty"),
        (
            "--admission-control-config-file",
            &policy,
            "AdmissionConfiguration",
        ),
        ("--audit-webhook-config-file", &hook, "exec is not supported"),
        (
            "--token-auth-file",
            &latin,
            "line 2 has a character that is not in UTF-8; save the file as UTF-8",
        ),
        (
            "--authentication-token-webhook-config-file",
            &hook,
            "users[\"a\"].user.exec is not supported",
        ),
        (
            "--authorization-config",
            &folder.path().join("none"),
            "No such file",
        ),
    ] {
        let mut command = Command::new(kontiki()?);

        let output = command
            .arg("dev")
            .arg(flag)
            .arg(file)
            .stdin(Stdio::null())
            .output()?;

        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{flag}: {said}");

        assert!(
            said.contains(&file.display().to_string()),
            "{flag} names the file: {said}"
        );

        assert!(said.contains(why), "{flag}: {said}");
    }

    Ok(())
}

/// A user may press Ctrl-C as soon as the first line appears.
#[test]
fn a_cluster_that_is_stopped_at_once_leaves_no_files() {
    for _ in 0..10 {
        let dev = DevServer::start(&[]).expect("kontiki dev");
        let folder = dev.kubeconfig.parent().expect("a folder").to_owned();
        drop(dev);
        assert!(!folder.exists(), "{} is left", folder.display());
    }
}

/// An operator starts a server without controllers to delete an object that crashes them.
#[tokio::test]
async fn an_object_can_be_deleted_before_any_controller_sees_it() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let data = folder.path().join("data");
    let log = folder.path().join("log");
    let data = ["--data-dir", data.to_str().context("a path in UTF-8")?];

    let dev = DevServer::logging(
        &[&data[..], &["--no-controllers"]].concat(),
        std::fs::File::create(&log)?.into(),
    )?;

    let mut api = ApiAccess::read(&dev.kubeconfig)?.connect().await?;
    let jobs = "/apis/batch/v1/namespaces/default/jobs";
    let pods = "/api/v1/namespaces/default/pods";

    for name in ["bad", "good"] {
        let template =
            json!({"spec": {"restartPolicy": "Never", "containers": [{"name": "a", "image": "a"}]}});

        post(
            &mut api,
            jobs,
            &json!({"metadata": {"name": name}, "spec": {"template": template}}),
        )
        .await?;
    }

    let options = json!({"propagationPolicy": "Background"});

    assert_eq!(
        api.send(Method::DELETE, &format!("{jobs}/bad"), Some(&options))
            .await?
            .0,
        StatusCode::OK
    );

    assert!(
        !page(&mut api, "kube-controller-manager")
            .await?
            .contains("workqueue_depth{")
    );

    let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-scheduler";
    assert_eq!(api.send(Method::GET, lease, None).await?.0, StatusCode::NOT_FOUND);
    drop((api, dev));
    assert!(std::fs::read_to_string(&log)?.contains("--no-controllers is set"));

    let dev = DevServer::start(&data)?;
    let mut api = ApiAccess::read(&dev.kubeconfig)?.connect().await?;

    let has_pod = async || {
        let (_, list) = api.send(Method::GET, pods, None).await?;

        let [pod] = list["items"].as_array().map_or(&[][..], Vec::as_slice) else {
            return Ok(false);
        };

        assert_eq!(pod["metadata"]["labels"]["job-name"], "good");
        Ok(true)
    };

    Wait::seconds(30)
        .strict()
        .until("the controllers have created one pod", has_pod)
        .await
}
