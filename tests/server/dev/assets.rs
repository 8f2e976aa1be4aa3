//! The program `kube-apiserver` of `kontiki dev assets --exact`, started as envtest starts it: what it contains, and the
//! effects of its flags. `tests/server/clients` starts it with envtest itself.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use http::Method;
use serde_json::{Value, json};
use tempfile::TempDir;
use tests::api::{ApiAccess, ApiConnection};
use tests::cluster::{DevServer, kontiki};
use tests::process::Process;
use tests::wait::until;

const CORE: &str = "/api/v1/namespaces/default";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

/// The programs, with the certificates of a cluster that has stopped.
struct Assets {
    folder: TempDir,
    program: PathBuf,
    kubeconfig: String,
}

/// A running server and its data directory.
type Server = (Process, TempDir);

impl Assets {
    fn new() -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let data = folder.path().join("data");
        let dev = DevServer::start(&["--data-dir", data.to_str().context("a path")?])?;
        let kubeconfig = std::fs::read_to_string(&dev.kubeconfig)?;
        let mut command = Command::new(kontiki()?);

        let printed = command
            .args(["dev", "assets", "--exact"])
            .env("XDG_CACHE_HOME", folder.path())
            .output()?;

        let program = Path::new(String::from_utf8(printed.stdout)?.trim_end()).join("kube-apiserver");
        std::fs::write(folder.path().join("tokens"), "secret,una,1\n")?;

        Ok(Self {
            folder,
            program,
            kubeconfig,
        })
    }

    fn command(&self, etcd: &str, flags: &str) -> Command {
        let pki = self.folder.path().join("data/pki");
        let mut command = Command::new(&self.program);

        command.args([
            "--authorization-mode=RBAC",
            "--bind-address=127.0.0.1",
            "--secure-port=0",
        ]);

        command
            .arg(format!("--etcd-servers=http://{etcd}"))
            .args(flags.split_whitespace());

        command.arg(format!("--cert-dir={}", pki.display()));
        command.arg(format!("--client-ca-file={}", pki.join("ca.crt").display()));

        command.arg(format!(
            "--token-auth-file={}",
            self.folder.path().join("tokens").display()
        ));

        command.stdout(Stdio::null()).stderr(Stdio::null());
        command
    }

    /// Starts a server, and connects as its administrator and as a user without permissions.
    async fn start(&self, flags: &str) -> Result<(Server, ApiConnection, ApiConnection)> {
        let data = tempfile::tempdir()?;
        let etcd = TcpListener::bind("127.0.0.1:0")?;
        let process = Process::from(self.command(&etcd.local_addr()?.to_string(), flags).spawn()?);
        let answer = format!("HTTP/1.1 200 OK\r\n\r\n{}", data.path().display());

        // The program etcd cannot choose a free port, so this thread names the data directory in its place.
        std::thread::spawn(move || -> std::io::Result<()> {
            let (mut stream, _) = etcd.accept()?;

            BufReader::new(&stream)
                .lines()
                .map_while(Result::ok)
                .find(String::is_empty);

            stream.write_all(answer.as_bytes())
        });

        let line = |text: &str| {
            text.lines()
                .find(|line| line.contains("server: "))
                .map(str::to_owned)
        };

        let own = || line(&std::fs::read_to_string(data.path().join("kontiki/kubeconfig")).ok()?);
        until("the server is ready", async || Ok(own().is_some())).await?;

        let text = self.kubeconfig.replace(
            &line(&self.kubeconfig).context("a server")?,
            &own().context("a server")?,
        );

        let path = data.path().join("kubeconfig");
        std::fs::write(&path, &text)?;
        let admin = ApiAccess::read(&path)?.connect().await?;
        std::fs::write(&path, format!("{text}\n    token: secret\n"))?;
        let user = ApiAccess::read(&path)?.connect().await?;
        Ok(((process, data), admin, user))
    }
}

async fn get(api: &mut ApiConnection, path: &str) -> Result<Value> {
    Ok(api.send(Method::GET, path, None).await?.1)
}

/// The created object, or the status with the error.
async fn post(api: &mut ApiConnection, path: &str, object: Value) -> Result<Value> {
    Ok(api.send(Method::POST, path, Some(&object)).await?.1)
}

async fn create(api: &mut ApiConnection, path: &str, object: Value) -> Result<Value> {
    let answer = post(api, path, object).await?;
    ensure!(answer["kind"] != "Status", "{path}: {answer}");
    Ok(answer)
}

fn assert_refused(answer: &Value, expected: &str) {
    assert!(
        answer["message"]
            .as_str()
            .is_some_and(|text| text.contains(expected)),
        "{expected}: {answer}"
    );
}

fn pod(name: &str, container: Value, mut spec: Value) -> Value {
    spec["containers"] = json!([container]);
    spec["containers"][0]["name"] = json!("a");
    spec["containers"][0]["image"] = json!("a:1");
    json!({"metadata": {"name": name}, "spec": spec})
}

/// A webhook for all that `resources` name. Its Service does not exist.
async fn add_broken_webhook(api: &mut ApiConnection, resources: Value) -> Result<Value> {
    let hook = json!({
        "name": "a.example.org", "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "clientConfig": {"service": {"namespace": "default", "name": "missing"}},
        "rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["CREATE"], "resources": resources}],
    });

    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
    create(api, path, json!({"metadata": {"name": "a"}, "webhooks": [hook]})).await
}

#[tokio::test]
async fn the_exact_mode_is_an_api_server_alone() -> Result<()> {
    let assets = Assets::new()?;
    let (_server, mut api, _) = assets.start("--disable-admission-plugins=ServiceAccount").await?;
    let owner = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "invented", "uid": "1"});
    let maps = format!("{CORE}/configmaps");

    create(
        &mut api,
        &maps,
        json!({"metadata": {"name": "owned", "ownerReferences": [owner]}}),
    )
    .await?;

    create(
        &mut api,
        "/api/v1/namespaces",
        json!({"metadata": {"name": "short"}}),
    )
    .await?;

    api.send(Method::DELETE, "/api/v1/namespaces/short", None).await?;

    // In a cluster, this ConfigMap has the settings.
    let settings = json!({"metadata": {"name": "kontiki-settings"}, "data": {"a": "b"}});
    create(&mut api, "/api/v1/namespaces/kube-system/configmaps", settings).await?;
    let privileged = pod("a", json!({"securityContext": {"privileged": true}}), json!({}));

    assert_refused(
        &post(&mut api, &format!("{CORE}/pods"), privileged).await?,
        "disallowed by cluster policy",
    );

    // A cluster accepts Nodes although a webhook fails.
    add_broken_webhook(&mut api, json!(["nodes"])).await?;
    let node = post(&mut api, "/api/v1/nodes", json!({"metadata": {"name": "a"}})).await?;
    assert_refused(&node, "failed calling webhook");
    let leases = "/apis/coordination.k8s.io/v1/leases";

    until("the server has a lease", async || {
        Ok(get(&mut api, leases).await?["items"][0].is_object())
    })
    .await?;

    let tracking = "kube-apiserver-legacy-service-account-token-tracking";

    for (path, expected) in [
        (
            "/api/v1/configmaps",
            &[
                "owned",
                "extension-apiserver-authentication",
                "kontiki-settings",
                tracking,
            ][..],
        ),
        (
            "/api/v1/namespaces",
            &[
                "default",
                "kube-node-lease",
                "kube-public",
                "kube-system",
                "short",
            ],
        ),
        ("/api/v1/secrets", &[]),
        ("/api/v1/serviceaccounts", &[]),
        (
            &format!("{leases}?labelSelector=!apiserver.kubernetes.io/identity"),
            &[],
        ),
    ] {
        let list = get(&mut api, path).await?;

        let names: Vec<_> = list["items"]
            .as_array()
            .context("a list")?
            .iter()
            .map(|one| &one["metadata"]["name"])
            .collect();

        assert_eq!(json!(names), json!(expected), "{path}");
    }

    assert_eq!(
        get(&mut api, &format!("{RBAC}/clusterroles/admin")).await?["rules"][0],
        Value::Null
    );

    let range = get(&mut api, "/apis/networking.k8s.io/v1/servicecidrs/kubernetes").await?;
    assert_eq!(range["status"]["conditions"][0]["status"], "True", "{range}");

    let shared = get(
        &mut api,
        "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication",
    )
    .await?;

    let authority = std::fs::read_to_string(assets.folder.path().join("data/pki/ca.crt"))?;
    assert_eq!(shared["data"], json!({"client-ca-file": authority}));
    Ok(())
}

#[tokio::test]
async fn a_manager_of_a_removed_version_stops_an_apply() -> Result<()> {
    let assets = Assets::new()?;
    let (_server, mut api, _) = assets.start("").await?;
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});

    let version =
        |name, served| json!({"name": name, "served": served, "storage": name == "v3", "schema": schema});

    let definition = json!({"metadata": {"name": "letters.example.com"}, "spec": {
        "group": "example.com", "scope": "Cluster", "names": {"plural": "letters", "kind": "Letter"},
        "versions": [version("v1", true), version("v2", true), version("v3", true)]}});

    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    create(&mut api, definitions, definition).await?;
    let letters = |version| format!("/apis/example.com/{version}/letters");
    let letter = |version, name| json!({"apiVersion": format!("example.com/{version}"), "kind": "Letter", "metadata": {"name": name}, "to": "a"});
    let first = letters("v1");

    until("v1 is served", async || {
        Ok(api.fetch(Method::GET, &first, None).await?.0 == 200)
    })
    .await?;

    for version in ["v1", "v2"] {
        create(&mut api, &letters(version), letter(version, version)).await?;
    }

    let path = format!("{definitions}/letters.example.com");
    let change = json!({"spec": {"versions": [version("v2", false), version("v3", true)]}});
    let patch = http::Request::patch(path).header("content-type", "application/merge-patch+json");

    assert_eq!(
        api.exchange(patch.body(change.to_string().into())?)
            .await?
            .status(),
        200
    );

    until("v1 is gone", async || {
        Ok(api.fetch(Method::GET, &first, None).await?.0 == 404)
    })
    .await?;

    for (version, code) in [("v1", 500), ("v2", 200)] {
        let letters = letters("v3");
        let letter = letter("v3", version);

        let apply = http::Request::patch(format!("{letters}/{version}?fieldManager=b"))
            .header("content-type", "application/apply-patch+yaml");

        let answer = api.exchange(apply.body(letter.to_string().into())?).await?;
        let body: Value = serde_json::from_slice(answer.body())?;
        assert_eq!(answer.status(), code, "{body}");

        if code == 500 {
            assert_refused(
                &body,
                "request to convert CR to an invalid group/version: example.com/v1",
            );
        }
    }

    Ok(())
}

#[tokio::test]
async fn admission_plugins_are_switched_on_and_off() -> Result<()> {
    let flags = "--disable-admission-plugins=ServiceAccount,NamespaceLifecycle,Priority,ValidatingAdmissionWebhook \
        --enable-admission-plugins=AlwaysPullImages,DenyServiceExternalIPs,ExtendedResourceToleration \
        --enable-admission-plugins=LimitPodHardAntiAffinityTopology,OwnerReferencesPermissionEnforcement \
        --allow-privileged --default-not-ready-toleration-seconds=7";

    let assets = Assets::new()?;
    let (_server, mut api, mut user) = assets.start(flags).await?;
    add_broken_webhook(&mut api, json!(["pods"])).await?;
    let pods = "/api/v1/namespaces/missing/pods";

    let container =
        json!({"securityContext": {"privileged": true}, "resources": {"limits": {"example.org/gpu": "1"}}});

    let spec = &create(
        &mut api,
        pods,
        pod("a", container, json!({"priorityClassName": "missing"})),
    )
    .await?["spec"];

    assert_eq!(spec["containers"][0]["imagePullPolicy"], "Always");
    assert_eq!(spec["tolerations"][0]["tolerationSeconds"], 7);

    assert_eq!(
        spec["tolerations"][2],
        json!({"key": "example.org/gpu", "operator": "Exists", "effect": "NoSchedule"})
    );

    let terms = json!({"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "zone"}]});
    let apart = pod("b", json!({}), json!({"affinity": {"podAntiAffinity": terms}}));

    assert_refused(
        &post(&mut api, pods, apart).await?,
        "has TopologyKey zone but only key",
    );

    let service =
        json!({"metadata": {"name": "a"}, "spec": {"ports": [{"port": 1}], "externalIPs": ["192.0.2.1"]}});

    assert_refused(
        &post(&mut api, &format!("{CORE}/services"), service).await?,
        "Use of external IPs is denied",
    );

    let rules = json!([
        {"apiGroups": [""], "resources": ["configmaps"], "verbs": ["create", "update"]},
        {"apiGroups": [""], "resources": ["secrets/finalizers"], "verbs": ["update"]},
    ]);

    create(
        &mut api,
        &format!("{RBAC}/clusterroles"),
        json!({"metadata": {"name": "a"}, "rules": rules}),
    )
    .await?;

    let subject = json!({"kind": "User", "name": "una"});
    let role = json!({"kind": "ClusterRole", "name": "a"});
    let binding = json!({"metadata": {"name": "a"}, "subjects": [subject], "roleRef": role});
    create(&mut api, &format!("{RBAC}/clusterrolebindings"), binding).await?;

    let owned = |kind: &str| {
        let owner =
            json!({"apiVersion": "v1", "kind": kind, "name": "o", "uid": kind, "blockOwnerDeletion": true});

        json!({"metadata": {"name": "a", "ownerReferences": [owner]}})
    };

    let maps = format!("{CORE}/configmaps");

    assert_refused(
        &post(&mut user, &maps, owned("Pod")).await?,
        "you can't set finalizers on",
    );

    assert_refused(
        &post(&mut user, &maps, owned("Boat")).await?,
        "cannot find RESTMapping",
    );

    create(&mut user, &maps, owned("Secret")).await?;
    let path = format!("{maps}/a");

    assert_refused(
        &user.send(Method::PUT, &path, Some(&owned("Boat"))).await?.1,
        "a resource you can't delete",
    );

    assert_eq!(api.send(Method::PUT, &path, Some(&owned("Boat"))).await?.0, 200);
    Ok(())
}

#[tokio::test]
async fn tokens_ranges_gates_and_deletions_follow_the_flags() -> Result<()> {
    let flags = "--service-account-issuer=https://a.example --api-audiences=one,two \
        --service-account-max-token-expiration=2h --enable-garbage-collector=false --authorization-mode=AlwaysAllow \
        --service-cluster-ip-range=10.244.0.0/24,fd00::/112 --service-node-port-range=100-100 \
        --feature-gates=StorageVersionMigrator=true --runtime-config=storagemigration.k8s.io/v1beta1=true";

    let assets = Assets::new()?;
    let (_server, mut api, mut user) = assets.start(flags).await?;

    create(
        &mut user,
        &format!("{CORE}/serviceaccounts"),
        json!({"metadata": {"name": "a"}}),
    )
    .await?;

    let wanted = json!({"spec": {"expirationSeconds": 10_000}});
    let granted = create(&mut api, &format!("{CORE}/serviceaccounts/a/token"), wanted).await?;

    let payload = granted["status"]["token"]
        .as_str()
        .and_then(|token| token.split('.').nth(1))
        .context("a token")?;

    let claims: Value =
        serde_json::from_slice(&base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(payload)?)?;

    assert_eq!(
        (&claims["iss"], &claims["aud"]),
        (&json!("https://a.example"), &json!(["one", "two"]))
    );

    assert_eq!(granted["spec"]["expirationSeconds"], 7200);

    let data = json!({"token-id": "abcdef", "token-secret": "0123456789abcdef", "usage-bootstrap-authentication": "true"});
    let metadata = json!({"name": "bootstrap-token-abcdef"});
    let secret = json!({"metadata": metadata, "type": "bootstrap.kubernetes.io/token", "stringData": data});
    create(&mut api, "/api/v1/namespaces/kube-system/secrets", secret).await?;
    let review = json!({"spec": {"token": "abcdef.0123456789abcdef"}});
    let review = create(&mut api, "/apis/authentication.k8s.io/v1/tokenreviews", review).await?;
    assert_ne!(review["status"]["authenticated"], true, "{review}");

    let spec = json!({"type": "NodePort", "ports": [{"port": 1}], "ipFamilyPolicy": "RequireDualStack"});

    let service = create(
        &mut api,
        &format!("{CORE}/services"),
        json!({"metadata": {"name": "a"}, "spec": spec}),
    )
    .await?;

    let starts = |index: usize, start| {
        service["spec"]["clusterIPs"][index]
            .as_str()
            .is_some_and(|ip| ip.starts_with(start))
    };

    assert!(
        starts(0, "10.244.0.") && starts(1, "fd00::") && service["spec"]["ports"][0]["nodePort"] == 100,
        "{service}"
    );

    assert_eq!(
        get(&mut api, "/apis/storagemigration.k8s.io/v1beta1").await?["kind"],
        "APIResourceList"
    );

    let path = format!("{CORE}/serviceaccounts/a");

    api.send(
        Method::DELETE,
        &format!("{path}?propagationPolicy=Foreground"),
        None,
    )
    .await?;

    assert_eq!(get(&mut api, &path).await?["reason"], "NotFound");
    Ok(())
}

#[tokio::test]
async fn a_refused_flag_is_reported_where_the_user_sees_it() -> Result<()> {
    let assets = Assets::new()?;
    let flag = "--feature-gates=WatchList=false";

    let ended = assets
        .command("127.0.0.1:0", flag)
        .stderr(Stdio::piped())
        .output()?;

    let log = String::from_utf8(ended.stderr)?;

    assert!(
        ended.status.code() == Some(2) && log.contains(flag) && log.contains("\n  fix "),
        "{log}"
    );

    // envtest discards the log, and waits for these two.
    let (_server, mut api, _) = assets.start(flag).await?;

    until("the server is healthy", async || {
        Ok(api.fetch(Method::GET, "/healthz", None).await?.0 == 200)
    })
    .await?;

    assert_eq!(get(&mut api, CORE).await?["kind"], "Namespace");

    assert_refused(
        &get(&mut api, &format!("{CORE}/pods")).await?,
        &format!("kontiki: cannot use {flag}; why: "),
    );

    Ok(())
}
