//! `kontiki dev` saves its state and returns to it.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use http::Method;
use serde_json::{Value, json};
use tests::api::ApiAccess;
use tests::cluster::kontiki;
use tests::random::{Random, seed};
use tests::server::ServerProcess;

use super::session::{CORE, Session, run};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const BOATS: &str = "/apis/port.example.org/v1/namespaces/default/boats";
const WEBHOOKS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings";
const SETTINGS: &str = "/api/v1/namespaces/kube-system/configmaps";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

type Objects = BTreeMap<String, Value>;

impl Session {
    async fn state(&mut self, verb: &str, name: &str) -> Result<Value> {
        self.post(&format!("/kontiki/v1/dev/{verb}?name={name}"), Value::Null)
            .await
    }

    /// All objects without their resourceVersion, and the newest revision. Leases are left out, because they are renewed.
    async fn everything(&mut self) -> Result<(Objects, u64)> {
        let groups = self.get("/apis").await?;

        let groups = items(&groups["groups"])
            .iter()
            .map(|group| text(&group["preferredVersion"]["groupVersion"]));

        let roots: Vec<String> = groups
            .map(|version| format!("/apis/{version}"))
            .chain(["/api/v1".to_owned()])
            .collect();

        let mut all = Objects::new();
        let mut revision = 0;

        for root in roots {
            for resource in items(&self.get(&root).await?["resources"]) {
                if !items(&resource["verbs"]).contains(&json!("watch")) || resource["name"] == "leases" {
                    continue;
                }

                let path = format!("{root}/{}", text(&resource["name"]));
                let list = self.get(&path).await?;

                revision = text(&list["metadata"]["resourceVersion"])
                    .parse()
                    .with_context(|| list.to_string())?;

                for mut object in items(&list["items"]).iter().cloned() {
                    let metadata = &mut object["metadata"];
                    metadata["resourceVersion"].take();

                    all.insert(
                        format!("{path} {} {}", metadata["namespace"], metadata["name"]),
                        object,
                    );
                }
            }
        }

        Ok((all, revision))
    }

    /// Waits until the definition is served, and its APIService is registered.
    async fn define_boats(&mut self) -> Result<()> {
        let schema =
            json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});

        let spec = json!({
            "group": "port.example.org", "scope": "Namespaced", "names": {"plural": "boats", "kind": "Boat"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        });

        self.post(
            DEFINITIONS,
            json!({"metadata": {"name": "boats.port.example.org"}, "spec": spec}),
        )
        .await?;

        self.shows(
            "/apis/apiregistration.k8s.io/v1/apiservices/v1.port.example.org",
            "/kind",
            "APIService",
        )
        .await?;

        self.shows(BOATS, "/kind", "BoatList").await.map(drop)
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn boat(name: &str) -> Value {
    json!({"apiVersion": "port.example.org/v1", "kind": "Boat", "metadata": {"name": name}})
}

fn assert_same(found: &Objects, expected: &Objects, what: &str) {
    for key in found.keys().chain(expected.keys()) {
        assert_eq!(found.get(key), expected.get(key), "{what}: {key}");
    }
}

/// Creates, replaces or deletes one of a few objects. Many of these requests are refused.
async fn write_at_random(dev: &mut Session, random: &mut Random) -> Result<()> {
    let name = format!("o{}", random.below(4));
    let value = random.below(1000);

    let (path, mut object) = match random.below(7) {
        0 => (MAPS.to_owned(), json!({"data": {"value": value.to_string()}})),
        1 => (
            format!("{CORE}/secrets"),
            json!({"stringData": {"value": value.to_string()}}),
        ),
        2 => (
            format!("{CORE}/services"),
            json!({"spec": {"type": "NodePort", "ports": [{"port": value + 1}]}}),
        ),
        3 => (
            format!("{CORE}/events"),
            json!({"involvedObject": {"namespace": "default"}, "count": value}),
        ),
        4 => (format!("{CORE}/serviceaccounts"), json!({})),
        5 => ("/api/v1/namespaces".to_owned(), json!({})),
        _ => (BOATS.to_owned(), boat("")),
    };

    let finalizers = if random.below(3) == 0 {
        json!(["example.org/hold"])
    } else {
        json!([])
    };

    object["metadata"] =
        json!({"name": name, "labels": {"value": value.to_string()}, "finalizers": finalizers});

    let own = format!("{path}/{name}");

    let code = match random.below(3) {
        0 => dev.code(Method::DELETE, &own, &Value::Null).await?,
        1 => dev.code(Method::PUT, &own, &object).await?,
        _ => dev.code(Method::POST, &path, &object).await?,
    };

    anyhow::ensure!(code < 500, "{own}: {code}");
    Ok(())
}

/// Without controllers, nothing but the test writes, so the lists must be equal.
#[tokio::test]
async fn all_lists_are_as_they_were_after_random_writes() -> Result<()> {
    let seed = seed();
    let mut dev = Session::start(&["--no-controllers"]).await?;
    let mut random = Random(seed);

    let rounds = if std::env::var_os("KONTIKI_FULL").is_some() {
        200
    } else {
        4
    };

    dev.get("/kontiki/v1/dev/states").await?;
    let (start, mut newest) = dev.everything().await?;
    let mut saved = BTreeMap::from([("start".to_owned(), start)]);

    for round in 0..rounds {
        if dev.code(Method::GET, BOATS, &Value::Null).await? == 404 {
            dev.define_boats().await?;
        }

        for step in 0..40 {
            write_at_random(&mut dev, &mut random).await?;

            if step == 20 {
                let name = format!("s{}", random.below(3));
                dev.state("save", &name).await?;
                saved.insert(name, dev.everything().await?.0);
            }
        }

        if random.below(2) == 0 {
            dev.delete(&format!("{DEFINITIONS}/boats.port.example.org"))
                .await?;
        }

        let (name, expected) = saved
            .iter()
            .nth(usize::try_from(random.below(saved.len() as u64))?)
            .context("a state")?;

        dev.state("reset", name).await?;
        let (found, revision) = dev.everything().await?;

        assert_same(
            &found,
            expected,
            &format!("KONTIKI_SEED={seed}, round {round}, state {name}"),
        );

        assert!(
            std::mem::replace(&mut newest, revision) < revision,
            "revisions only grow"
        );
    }

    Ok(())
}

#[tokio::test]
async fn the_next_request_sees_definitions_permissions_webhooks_and_settings() -> Result<()> {
    let mut dev = Session::start(&[]).await?;
    dev.define_boats().await?;
    dev.post(BOATS, boat("north")).await?;

    dev.post(&format!("{CORE}/serviceaccounts"), named("robot"))
        .await?;

    let token = dev
        .post(
            &format!("{CORE}/serviceaccounts/robot/token"),
            json!({"spec": {}}),
        )
        .await?;

    let mut binding = named("robot");
    binding["roleRef"] = json!({"kind": "ClusterRole", "name": "edit"});
    binding["subjects"] = json!([{"kind": "ServiceAccount", "namespace": "default", "name": "robot"}]);
    dev.post(BINDINGS, binding).await?;

    let rule =
        json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["secrets"]});

    let mut webhooks = named("broken");

    webhooks["webhooks"] = json!([{
        "name": "a.example.org", "rules": [rule], "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"service": {"namespace": "default", "name": "missing"}},
    }]);

    dev.post(WEBHOOKS, webhooks).await?;

    let settings =
        json!({"metadata": {"name": "kontiki-settings"}, "data": {"service-node-port-range": "20000-20100"}});

    dev.post(SETTINGS, settings).await?;
    dev.state("save", "full").await?;

    let folder = tempfile::tempdir()?;
    let path = folder.path().join("robot");
    let admin = std::fs::read_to_string(&dev.dev.kubeconfig)?;

    std::fs::write(
        &path,
        format!("{admin}\n    token: {}\n", text(&token["status"]["token"])),
    )?;

    let mut robot = ApiAccess::read(&path)?.connect().await?;
    let mut service = named("a");
    service["spec"] = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 20050}]});

    for (state, expected) in [
        ("start", [404, 404, 401, 201, 422]),
        ("full", [200, 200, 200, 500, 201]),
    ]
    .repeat(3)
    {
        dev.state("reset", state).await?;

        let codes = [
            dev.code(Method::GET, "/apis/port.example.org/v1", &Value::Null)
                .await?,
            dev.code(Method::GET, &format!("{BOATS}/north"), &Value::Null)
                .await?,
            robot.fetch(Method::GET, MAPS, None).await?.0.as_u16(),
            dev.code(Method::POST, &format!("{CORE}/secrets"), &named("a"))
                .await?,
            dev.code(Method::POST, &format!("{CORE}/services"), &service)
                .await?,
        ];

        assert_eq!(codes, expected, "{state}");
    }

    assert_eq!(
        robot.fetch(Method::POST, "/kontiki/v1/dev/reset", None).await?.0,
        403
    );

    // The second deletion of the definition must also be completed.
    for _ in 0..2 {
        dev.state("reset", "full").await?;

        dev.delete(&format!("{DEFINITIONS}/boats.port.example.org"))
            .await?;
    }

    dev.shows(&format!("{DEFINITIONS}/boats.port.example.org"), "/code", 404)
        .await
        .map(drop)
}

#[tokio::test]
async fn watches_and_pages_from_before_a_reset_are_gone() -> Result<()> {
    let mut dev = Session::start(&[]).await?;
    dev.post(MAPS, named("a")).await?;
    dev.state("save", "a").await?;
    let page = dev.get(&format!("{MAPS}?limit=1")).await?["metadata"].take();

    let resumed = format!(
        "{MAPS}?watch=true&resourceVersion={}",
        text(&page["resourceVersion"])
    );

    let open = dev.connect().await?.watch(&resumed).await?;
    dev.state("reset", "a").await?;

    for mut watch in [open, dev.connect().await?.watch(&resumed).await?] {
        assert_eq!(watch.next().await?.context("an event")?["object"]["code"], 410);
        assert_eq!(watch.next().await?, None);
    }

    assert_eq!(
        dev.get(&format!("{MAPS}?limit=1&continue={}", text(&page["continue"])))
            .await?["code"],
        410
    );

    let listed = dev.get(MAPS).await?["metadata"]["resourceVersion"].take();

    let mut watch = dev
        .connect()
        .await?
        .watch(&format!("{MAPS}?watch=true&resourceVersion={}", text(&listed)))
        .await?;

    dev.post(MAPS, named("b")).await?;

    assert_eq!(
        watch.next().await?.context("an event")?["object"]["metadata"]["name"],
        "b"
    );

    Ok(())
}

/// The reset comes while the controllers, the scheduler and the nodes start many pods.
#[tokio::test]
async fn no_work_of_an_abandoned_state_continues() -> Result<()> {
    let mut dev = Session::start(&["--nodes", "2"]).await?;
    let sets = "/apis/apps/v1/namespaces/default/replicasets";
    let pods = format!("{CORE}/pods");

    let set = |replicas: u32| {
        let pod =
            json!({"containers": [{"name": "a", "image": "a", "resources": {"requests": {"cpu": "4"}}}]});

        let template = json!({"metadata": {"labels": {"app": "a"}}, "spec": pod});

        let spec =
            json!({"replicas": replicas, "selector": {"matchLabels": {"app": "a"}}, "template": template});

        json!({"metadata": {"name": "a"}, "spec": spec})
    };

    for _ in 0..3 {
        dev.post(sets, set(100)).await?;

        dev.shows(
            &format!("{pods}?limit=1&fieldSelector=status.phase%3DRunning"),
            "/items/0/status/phase",
            "Running",
        )
        .await?;

        let revision = dev.state("reset", "start").await?["revision"].take();

        let mut watch = dev
            .connect()
            .await?
            .watch(&format!("{pods}?watch=true&resourceVersion={revision}"))
            .await?;

        let uid = dev.post(sets, set(2)).await?["metadata"]["uid"].take();

        dev.shows(&format!("{sets}/a"), "/status/readyReplicas", 2)
            .await?;

        let events = dev
            .list(&format!(
                "{CORE}/events?fieldSelector=involvedObject.kind%3DReplicaSet"
            ))
            .await?;

        assert!(
            events.iter().all(|event| event["involvedObject"]["uid"] == uid),
            "{events:?}"
        );

        let first = watch.next().await?.context("an event")?;
        assert_eq!(first["object"]["metadata"]["ownerReferences"][0]["uid"], uid);
        assert_eq!(dev.list(&pods).await?.len(), 2);
        dev.state("reset", "start").await?;
    }

    Ok(())
}

#[tokio::test]
async fn a_difference_may_be_larger_than_a_transaction() -> Result<()> {
    let mut dev = Session::start(&["--no-controllers"]).await?;

    for number in 0..20 {
        dev.post(
            MAPS,
            json!({"metadata": {"name": format!("m{number}")}, "data": {"a": "a".repeat(1_000_000)}}),
        )
        .await?;
    }

    dev.state("save", "large").await?;
    assert_eq!(dev.state("reset", "start").await?["deleted"], 20);
    assert_eq!(dev.state("reset", "large").await?["created"], 20);

    assert_eq!(
        text(&dev.get(&format!("{MAPS}/m19")).await?["data"]["a"]).len(),
        1_000_000
    );

    Ok(())
}

#[tokio::test]
async fn the_commands_name_their_states_and_limits() -> Result<()> {
    let mut dev = Session::start(&[]).await?;

    let check = |dev: &Session, words: &str, code: i32, expected: &str| {
        let found = dev.kontiki(words).expect("kontiki runs");

        assert!(
            found.0 == code && found.1.contains(expected),
            "{words}: {found:?}"
        );
    };

    check(&dev, "dev reset", 0, "returned to the state start");
    check(&dev, "dev save", 0, "saved the state default");
    dev.post(MAPS, named("a")).await?;
    check(&dev, "dev reset", 0, "returned to the state default: 0 created");
    assert_eq!(dev.get(&format!("{MAPS}/a")).await?["code"], 404);

    for number in 1..16 {
        dev.state("save", &format!("s{number}")).await?;
    }

    for (words, expected) in [
        ("dev save more", "16 states are saved"),
        ("dev save start", "cannot be replaced"),
        ("dev save a&b", "invalid name"),
        ("dev reset other", "name one of these: default, s1"),
    ] {
        let (code, output) = dev.kontiki(words)?;
        assert!(code != 0 && output.contains(expected), "{words}: {output}");
    }

    check(&dev, "dev forget s1", 0, "removed the state s1");
    check(&dev, "dev save more", 0, "saved the state more");
    check(&dev, "dev states", 0, "\nmore ");
    Ok(())
}

#[tokio::test]
async fn a_real_server_saves_no_state() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut server = ServerProcess::new(folder.path(), "a");
    server.serve(server.with_flags(&tests::server::LOOPBACK)?)?;
    server.ready().await?;
    let mut api = server.api().await?;

    for verb in ["save", "reset"] {
        assert_eq!(
            api.fetch(Method::POST, &format!("/kontiki/v1/dev/{verb}"), None)
                .await?
                .0,
            400
        );

        let (code, output) = run(&kontiki()?, &server.endpoint.kubeconfig, &format!("dev {verb}"))?;
        assert!(code == 2 && output.contains("only `kontiki dev` can"), "{output}");
    }

    Ok(())
}
