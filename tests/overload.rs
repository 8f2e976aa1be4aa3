//! A server with 1 GiB of memory survives 64 clients that send the worst inputs, and a lease is renewed in time meanwhile. The
//! holder of the lease is an ordinary service account, so it shares its priority level with them.
//!
//! The load lasts ten seconds, or a minute with `KONTIKI_OVERLOAD=full`.

use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::{Method, Request, header};
use http_body_util::Full;
use serde_json::{Value, json};
use tests::api::{Access, Api};
use tests::cluster::{Dev, kontiki};
use tokio::task::JoinSet;

const CLIENTS: usize = 64;
/// Number of namespaces that the clients belong to. The server shares its memory among them.
const TENANTS: usize = 8;
const MEMORY_KIB_MAX: u64 = 1 << 20;
const JSON: &str = "application/json";
const YAML: &str = "application/yaml";
const REVIEWS: &str = "POST /apis/authentication.k8s.io/v1/selfsubjectreviews";
const TRANSACTIONS: &str = "POST /kontiki/v1/transactions?dryRun=All&namespace=OWN";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// A name, the method and the path with `OWN` for the namespace of the client, a media type and a body.
type Input = (&'static str, &'static str, &'static str, Bytes);
/// The number of responses by input and status code.
type Tally = Arc<Mutex<BTreeMap<(&'static str, u16), usize>>>;

fn inputs() -> Vec<Input> {
    let tiny = |count| format!("[{}0]", r#"{"":0},"#.repeat(count));
    let object = |version: &str, kind: &str, rest: &str| {
        format!(r#"{{"apiVersion":"{version}","kind":"{kind}","metadata":{{"name":"a"}},"x":{rest}}}"#)
    };
    let item = |count| format!(r#"{{"items":[{{"create":{}}}]}}"#, object("v1", "ConfigMap", &tiny(count)));
    let level = |at: usize| format!("a{at}: &a{at} {}*a{} {}\n", "{a: ".repeat(100), at - 1, "}".repeat(100));
    let copies = r#",{"op":"copy","from":"/x","path":"/x/-"}"#.repeat(30);
    let rule = format!("[1]{}.size()>0", ".map(a,{a:a})".repeat(28));
    let typed = definition("types", &json!({"type": "object", "x-kubernetes-validations": [{"rule": rule}]}));
    let pod = |count| {
        format!(r#"{{"metadata":{{"name":"a"}},"spec":{{"containers":[{}{{}}]}}}}"#, "{},".repeat(count))
    };
    let (pods, map) =
        ("POST /api/v1/namespaces/OWN/pods?dryRun=All", "PATCH /api/v1/namespaces/OWN/configmaps/one");
    let things = "POST /apis/example.net/v1/namespaces/OWN/things?dryRun=All";
    let large = "PATCH /apis/example.net/v1/namespaces/OWN/things/large?dryRun=All";
    let inputs = [
        (
            "aliases of a text",
            REVIEWS,
            YAML,
            format!("a: &a {}\nb: [{}]", "x".repeat(50_000), "*a,".repeat(50_000)),
        ),
        (
            "depth through aliases",
            REVIEWS,
            YAML,
            format!("a0: &a0 x\n{}", (1..100).map(level).collect::<String>()),
        ),
        (
            "repeated keys",
            REVIEWS,
            JSON,
            format!(r#"{{"{}":{{{}"a":1}}}}"#, "x".repeat(50_000), r#""a":1,"#.repeat(50_000)),
        ),
        (
            "copies",
            map,
            "application/json-patch+json",
            format!(r#"[{{"op":"add","path":"/x","value":[{{"":0}}]}}{copies}]"#),
        ),
        ("transaction of 15 MiB", TRANSACTIONS, JSON, item(2_300_000)),
        ("item of tiny values", TRANSACTIONS, JSON, item(85_000)),
        (
            "doubling type",
            "POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All",
            JSON,
            typed.to_string(),
        ),
        ("8,000 containers", pods, JSON, pod(8000)),
        ("3 MiB of containers", pods, JSON, pod(1_000_000)),
        ("3 MiB of tiny values", REVIEWS, JSON, format!(r#"{{"x":{}}}"#, tiny(449_000))),
        ("valid tiny values", things, JSON, object("example.net/v1", "Thing", &tiny(85_000))),
        ("patch of a large object", large, "application/merge-patch+json", r#"{"y":1}"#.to_owned()),
    ];
    inputs.into_iter().map(|(name, line, media, body)| (name, line, media, body.into())).collect()
}

fn definition(plural: &str, schema: &Value) -> Value {
    let kind = plural[..1].to_uppercase() + &plural[1..plural.len() - 1];
    json!({"metadata": {"name": format!("{plural}.example.net")}, "spec": {
        "group": "example.net", "scope": "Namespaced", "names": {"plural": plural, "kind": kind},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
    }})
}

/// Creates an object. Waits while its resource is not served yet.
async fn create(admin: &mut Api, path: &str, object: &Value) -> Result<Value> {
    for _ in 0..600 {
        let (status, answer) = admin.fetch(Method::POST, path, Some(object)).await?;
        if status != 404 {
            ensure!(status == 201, "{path}: {status} {}", String::from_utf8_lossy(&answer));
            return Ok(serde_json::from_slice(&answer)?);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    anyhow::bail!("{path} is not served")
}

/// Creates a namespace with a service account, and returns the access of that account.
async fn tenant(dev: &Dev, admin: &mut Api, name: &str) -> Result<Access> {
    let (own, named) =
        (format!("/api/v1/namespaces/{name}"), |name: &str| json!({"metadata": {"name": name}}));
    create(admin, "/api/v1/namespaces", &named(name)).await?;
    create(admin, &format!("{own}/configmaps"), &named("one")).await?;
    create(admin, &format!("{own}/serviceaccounts"), &named("robot")).await?;
    let issued = create(admin, &format!("{own}/serviceaccounts/robot/token"), &json!({})).await?;
    let (file, token) = (dev.kubeconfig.with_extension(name), &issued["status"]["token"]);
    std::fs::write(&file, format!("{}\ntoken: {token}\n", std::fs::read_to_string(&dev.kubeconfig)?))?;
    Access::read(&file)
}

/// Lets the service accounts reach the handlers of all inputs, and returns those of the clients.
async fn prepare(dev: &Dev, admin: &mut Api) -> Result<Vec<(String, Access)>> {
    let binding = json!({
        "metadata": {"name": "robots"}, "subjects": [{"kind": "Group", "name": "system:serviceaccounts"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
    });
    create(admin, "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding).await?;
    let anything = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    create(admin, DEFINITIONS, &definition("things", &anything)).await?;
    let large = json!({"apiVersion": "example.net/v1", "kind": "Thing", "metadata": {"name": "large"}, "x": vec![json!({"": 0}); 30_000]});
    let mut tenants = Vec::new();
    for name in (0..TENANTS).map(|number| format!("tenant-{number}")) {
        let access = tenant(dev, admin, &name).await?;
        create(admin, &format!("/apis/example.net/v1/namespaces/{name}/things"), &large).await?;
        tenants.push((name, access));
    }
    Ok(tenants)
}

/// Sends the inputs in turn, for ever. The server may close the connection of a body that it has refused.
async fn send(access: Access, namespace: String, inputs: Vec<Input>, tally: Tally) -> Result<()> {
    let mut api = access.connect().await?;
    for (name, line, media, body) in inputs.iter().cycle() {
        let (method, path) = line.split_once(' ').context("a method and a path")?;
        let request = Request::builder().method(method).uri(path.replace("OWN", &namespace));
        match api.exchange(request.header(header::CONTENT_TYPE, *media).body(Full::new(body.clone()))?).await
        {
            Ok(response) => {
                *tally.lock().expect("no panic").entry((name, response.status().as_u16())).or_default() += 1
            }
            Err(_) => api = access.connect().await.context("the server accepts no connection")?,
        }
    }
    Ok(())
}

/// Renews a lease twice a second. Returns the longest time between two renewals.
async fn renew(mut holder: Api, lease_duration: Duration, during: Duration) -> Result<Duration> {
    let leases = "/apis/coordination.k8s.io/v1/namespaces/holder/leases";
    let lease =
        json!({"metadata": {"name": "a"}, "spec": {"leaseDurationSeconds": lease_duration.as_secs()}});
    let (mut lease, path) = (create(&mut holder, leases, &lease).await?, format!("{leases}/a"));
    let (began, mut renewed, mut longest) = (Instant::now(), Instant::now(), Duration::ZERO);
    for number in (0..).take_while(|_| began.elapsed() < during) {
        tokio::time::sleep(Duration::from_millis(500)).await;
        lease["spec"]["leaseTransitions"] = json!(number);
        let renewing = tokio::time::timeout_at(
            (renewed + lease_duration).into(),
            holder.send(Method::PUT, &path, Some(&lease)),
        );
        let (status, answer) = renewing.await.context("the lease has expired")??;
        ensure!(status == 200, "{status} {answer}");
        (lease, longest, renewed) = (answer, longest.max(renewed.elapsed()), Instant::now());
    }
    Ok(longest)
}

fn peak_kib(dev: &Dev) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", dev.pid()))?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    Ok(peak.context("the server has ended")?.trim().parse()?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_is_renewed_while_64_clients_send_the_worst_inputs() -> Result<()> {
    // The lease is that of an elected leader, or that of a node where other tests share the machine.
    let is_full = std::env::var("KONTIKI_OVERLOAD").is_ok_and(|form| form == "full");
    let [during, lease_duration] = if is_full { [60, 15] } else { [10, 40] }.map(Duration::from_secs);
    let mut capped = Command::new("sh");
    capped
        .args(["-c", &format!("ulimit -c 0 && ulimit -d {MEMORY_KIB_MAX} && exec \"$0\" \"$@\"")])
        .arg(kontiki()?);
    let dev = Dev::of(capped, &[], Stdio::inherit())?;
    let mut admin = Access::read(&dev.kubeconfig)?.connect().await?;
    let tenants = prepare(&dev, &mut admin).await?;
    let holder = tenant(&dev, &mut admin, "holder").await?.connect().await?;

    let (mut inputs, tally, mut clients) = (inputs(), Tally::default(), JoinSet::new());
    for (name, access) in tenants.iter().cycle().take(CLIENTS) {
        inputs.rotate_left(1);
        clients.spawn(send(access.clone(), name.clone(), inputs.clone(), tally.clone()));
    }
    let longest = renew(holder, lease_duration, during).await?;
    ensure!(clients.try_join_next().is_none(), "a client has lost the server");
    clients.shutdown().await;

    let (peak_kib, tally) = (peak_kib(&dev)?, tally.lock().expect("no panic").clone());
    println!("peak of {} MiB, at most {longest:.1?} between renewals, responses: {tally:?}", peak_kib >> 10);
    ensure!(peak_kib < MEMORY_KIB_MAX);
    let is_expected = |code: u16| matches!(code, 200 | 201 | 400 | 413 | 422 | 429 | 504);
    ensure!(
        tally.keys().all(|(_, code)| is_expected(*code)),
        "an input has missed its handler, or broken it"
    );
    let is_handled =
        |input: &Input| tally.keys().any(|(name, code)| *name == input.0 && !matches!(code, 429 | 504));
    ensure!(if is_full { inputs.iter().all(is_handled) } else { inputs.iter().any(is_handled) });
    Ok(())
}
