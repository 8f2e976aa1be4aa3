//! The history names the person who asked for a deletion. Several people delete random objects in random ways, and a model of
//! owners and namespaces says who is behind each object that has gone. `KONTIKI_SEED` repeats a run.

use std::collections::BTreeMap;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use http::{Request, StatusCode};
use http_body_util::Full;
use serde_json::{Value, json};
use tests::api::{ApiAccess, ApiConnection};
use tests::cluster::{DevServer, kontiki};
use tests::random::{Random, seed};
use tests::server::succeed;
use tests::wait::Wait;

const PEOPLE: [&str; 3] = ["ann", "bob", "eve"];
/// The person who creates everything, removes finalizers, and completes the deletions of pods.
const JANITOR: &str = "janitor";
const ROBOT: &str = "system:serviceaccount:default:robot";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const NAMESPACES: &str = "/api/v1/namespaces";
const HOLD: &str = "example.com/hold";

struct Cluster {
    dev: DevServer,
    api: ApiConnection,
}

#[derive(Default)]
struct Object {
    resource: String,
    namespace: String,
    name: String,
    collection: String,
    uid: Value,
    /// The places of the objects with which it goes.
    owner: Option<usize>,
    containers: Vec<usize>,
    /// Who asked for its deletion, and the place of the object that the request named.
    asked: Option<(&'static str, usize)>,
}

impl Cluster {
    async fn start() -> Result<Self> {
        let dev = DevServer::start(&[])?;

        Ok(Self {
            api: ApiAccess::read(&dev.kubeconfig)?.connect().await?,
            dev,
        })
    }

    async fn send(
        &mut self,
        user: &str,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Result<(StatusCode, Value)> {
        let media = if method == "PATCH" {
            "application/merge-patch+json"
        } else {
            "application/json"
        };

        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", media);

        let request = request.header("impersonate-user", user);

        let request = if user == "reader" {
            request
        } else {
            request.header("impersonate-group", "system:masters")
        };

        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };

        let answer = self.api.exchange(request.body(Full::from(body))?).await?;

        Ok((
            answer.status(),
            serde_json::from_slice(answer.body()).unwrap_or_default(),
        ))
    }

    /// Repeats a request until it succeeds. New definitions, accounts and bindings take a moment.
    async fn must(&mut self, user: &str, method: &str, path: &str, body: &Value) -> Result<Value> {
        let mut last = Value::Null;

        let succeeds = async || {
            let status;
            (status, last) = self.send(user, method, path, body).await?;
            Ok(status.is_success())
        };

        let waited = Wait::MINUTE.every_ms(50).until(path, succeeds).await;
        waited.with_context(|| last.to_string()).map(|()| last)
    }

    async fn create(&mut self, mut object: Object, mut content: Value) -> Result<Object> {
        content["metadata"]["name"] = json!(object.name);
        content["metadata"]["labels"] = json!({"id": object.name});

        object.uid =
            self.must(JANITOR, "POST", &object.collection, &content).await?["metadata"]["uid"].take();

        Ok(object)
    }

    /// Does what a node or an operator would do for an object that is being deleted. Returns whether it is gone.
    async fn release(&mut self, object: &Object) -> Result<bool> {
        let path = format!("{}/{}", object.collection, object.name);
        let (status, found) = self.send(JANITOR, "GET", &path, &Value::Null).await?;
        let metadata = &found["metadata"];
        let mut finalizers = metadata["finalizers"].as_array().cloned().unwrap_or_default();

        if metadata["deletionTimestamp"].is_string() && finalizers.contains(&json!(HOLD)) {
            finalizers.retain(|name| name != HOLD);
            let patch = json!({"metadata": {"resourceVersion": metadata["resourceVersion"], "finalizers": finalizers}});
            self.send(JANITOR, "PATCH", &path, &patch).await?;
        } else if metadata["deletionGracePeriodSeconds"]
            .as_u64()
            .is_some_and(|seconds| seconds > 0)
        {
            self.send(JANITOR, "DELETE", &path, &json!({"gracePeriodSeconds": 0}))
                .await?;
        }

        Ok(status == StatusCode::NOT_FOUND)
    }

    fn run(&self, words: &str) -> Result<String> {
        succeed(
            Command::new(kontiki()?)
                .args(words.split(' '))
                .env("KUBECONFIG", &self.dev.kubeconfig),
        )
    }
}

fn widgets(group: &str) -> Value {
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let names = json!({"kind": "Widget", "plural": "widgets"});
    json!({"spec": {"group": group, "scope": "Namespaced", "names": names, "versions": [version]}})
}

/// A namespace and a definition, and trees of ConfigMaps with pods and custom objects as their leaves.
async fn populate(cluster: &mut Cluster, random: &mut Random, namespace: &str) -> Result<Vec<Object>> {
    let group = format!("{namespace}.example.com");
    let definition = widgets(&group);
    let mut objects = Vec::new();

    for (resource, name, collection, content) in [
        ("namespaces", namespace.to_owned(), NAMESPACES, json!({})),
        (
            "customresourcedefinitions.apiextensions.k8s.io",
            format!("widgets.{group}"),
            DEFINITIONS,
            definition,
        ),
    ] {
        let object = Object {
            resource: resource.into(),
            name,
            collection: collection.into(),
            ..Object::default()
        };

        objects.push(cluster.create(object, content).await?);
    }

    for number in 0..14 {
        let pod = json!({"spec": {"nodeName": "node", "containers": [{"name": "c", "image": "c"}]}});

        let (resource, base, containers, mut content) = match random.below(4) {
            0 => ("pods".to_owned(), "/api/v1".to_owned(), vec![0], pod),
            1 => {
                let widget = json!({"apiVersion": format!("{group}/v1"), "kind": "Widget"});

                (
                    format!("widgets.{group}"),
                    format!("/apis/{group}/v1"),
                    vec![0, 1],
                    widget,
                )
            }
            _ => ("configmaps".to_owned(), "/api/v1".to_owned(), vec![0], json!({})),
        };

        let owner = Some(random.below(objects.len() as u64) as usize)
            .filter(|at| objects[*at].resource == "configmaps");

        if let Some(Object { name, uid, .. }) = owner.map(|at| &objects[at]) {
            let reference = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": uid, "blockOwnerDeletion": true});
            content["metadata"]["ownerReferences"] = json!([reference]);
        }

        if random.below(3) == 0 {
            content["metadata"]["finalizers"] = json!([HOLD]);
        }

        let collection = format!(
            "{base}/namespaces/{namespace}/{}",
            resource.split('.').next().unwrap_or_default()
        );

        let namespace = namespace.to_owned();
        let name = format!("o{number}");

        let object = Object {
            resource,
            namespace,
            name,
            collection,
            owner,
            containers,
            ..Object::default()
        };

        objects.push(cluster.create(object, content).await?);
    }

    Ok(objects)
}

/// Deletes one object in some way, and waits until all that goes with it has gone.
async fn delete(cluster: &mut Cluster, random: &mut Random, objects: &mut [Object], at: usize) -> Result<()> {
    let person = PEOPLE[random.below(3) as usize];

    let policy = if at < 2 {
        "Background"
    } else {
        ["Background", "Foreground", "Orphan"][random.below(3) as usize]
    };

    let Object {
        collection,
        name,
        resource,
        ..
    } = &objects[at];

    let options = json!({"propagationPolicy": policy});
    let path = format!("{collection}/{name}");

    match random.below(3) {
        0 if resource == "pods" => {
            let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});

            cluster
                .must(person, "POST", &format!("{path}/eviction"), &eviction)
                .await?
        }
        1 if at > 0 => {
            cluster
                .must(
                    person,
                    "DELETE",
                    &format!("{collection}?labelSelector=id%3D{name}"),
                    &options,
                )
                .await?
        }
        _ => cluster.must(person, "DELETE", &path, &options).await?,
    };

    // A second request does not take the place of the first.
    cluster.send(JANITOR, "DELETE", &path, &options).await?;
    objects[at].asked = Some((person, at));

    for other in at + 1..objects.len() {
        objects[other]
            .owner
            .take_if(|owner| *owner == at && policy == "Orphan");

        let mut causes = objects[other].containers.iter().chain(&objects[other].owner);

        if causes.any(|cause| objects[*cause].asked == Some((person, at))) {
            objects[other].asked.get_or_insert((person, at));
        }
    }

    let all_gone = async || {
        let mut are_gone = true;

        for object in objects.iter().filter(|object| object.asked == Some((person, at))) {
            are_gone &= cluster.release(object).await?;
        }

        Ok(are_gone)
    };

    Wait::MINUTE
        .every_ms(50)
        .until(&format!("{path} has gone with its dependents"), all_gone)
        .await
}

#[tokio::test]
async fn each_deletion_is_attributed_to_the_person_who_asked() -> Result<()> {
    let seed = seed();
    let mut cluster = Cluster::start().await?;
    let mut random = Random(seed);
    let mut completed = 0;

    cluster
        .must(
            JANITOR,
            "POST",
            "/api/v1/nodes",
            &json!({"metadata": {"name": "node"}}),
        )
        .await?;

    for round in 0..if std::env::var_os("KONTIKI_FULL").is_some() {
        40
    } else {
        3
    } {
        let namespace = format!("n{round}");
        let mut objects = populate(&mut cluster, &mut random, &namespace).await?;

        let chosen: Vec<usize> = (0..6)
            .map(|_| 1 + random.below(objects.len() as u64 - 1) as usize)
            .collect();

        for at in chosen.into_iter().chain([0]) {
            if objects[at].asked.is_none() {
                delete(&mut cluster, &mut random, &mut objects, at)
                    .await
                    .with_context(|| format!("seed {seed}"))?;
            }
        }

        let path = format!("/kontiki/v1/changes?limit=5000&namespace={namespace}");
        let report = cluster.must(JANITOR, "GET", &path, &Value::Null).await?;
        let changes = report["changes"].as_array().context("changes")?.iter();
        let mut ends = BTreeMap::<_, Vec<_>>::new();

        for change in changes.filter(|change| change["change"] == "deleted" || change["change"] == "deleting")
        {
            ends.entry(change["name"].as_str()).or_default().push(change);
            completed += usize::from(change["writtenBy"].is_object());
        }

        for object in objects
            .iter()
            .filter(|object| object.resource == "namespaces" || !object.namespace.is_empty())
        {
            let (person, named) = object.asked.context("the namespace was deleted")?;

            let with = if objects[named].name == object.name {
                Value::Null
            } else {
                json!(objects[named].name)
            };

            let own = ends
                .get(&Some(&*object.name))
                .with_context(|| format!("seed {seed}: no end of {}", object.name))?;

            let is_right = |change: &&Value| change["user"] == person && change["with"]["name"] == with;

            ensure!(
                own.len() <= 2 && own.iter().all(is_right),
                "seed {seed}: expected {person} with {with}: {own:#?}"
            );
        }
    }

    ensure!(
        completed > 0,
        "seed {seed}: no deletion was completed by another writer"
    );

    Ok(())
}

#[tokio::test]
async fn an_owner_goes_only_after_its_dependent_of_a_new_kind_is_orphaned_or_deleted() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let none = &Value::Null;
    let maps = "/api/v1/namespaces/default/configmaps";

    // The garbage collector may not have started before the first deletion.
    for (number, policy) in ["Orphan", "Foreground", "Orphan"].into_iter().enumerate() {
        let group = format!("g{number}.example.com");
        let mut definition = widgets(&group);
        definition["metadata"]["name"] = json!(format!("widgets.{group}"));
        cluster.must(JANITOR, "POST", DEFINITIONS, &definition).await?;

        let owner = cluster
            .must(JANITOR, "POST", maps, &json!({"metadata": {"name": "owner"}}))
            .await?;

        let uid = &owner["metadata"]["uid"];
        let reference = json!({"apiVersion": "v1", "kind": "ConfigMap", "name": "owner", "uid": uid, "blockOwnerDeletion": true});
        let metadata = json!({"name": "widget", "ownerReferences": [reference]});
        let widget = json!({"apiVersion": format!("{group}/v1"), "kind": "Widget", "metadata": metadata});
        let collection = format!("/apis/{group}/v1/namespaces/default/widgets");
        cluster.must(JANITOR, "POST", &collection, &widget).await?;

        let path = format!("{maps}/owner");

        cluster
            .must(JANITOR, "DELETE", &path, &json!({"propagationPolicy": policy}))
            .await?;

        let is_gone =
            async || Ok(cluster.send(JANITOR, "GET", &path, none).await?.0 == StatusCode::NOT_FOUND);

        Wait::MINUTE.until(&path, is_gone).await?;

        let (status, widget) = cluster
            .send(JANITOR, "GET", &format!("{collection}/widget"), none)
            .await?;

        let expected = if policy == "Orphan" {
            StatusCode::OK
        } else {
            StatusCode::NOT_FOUND
        };

        ensure!(
            status == expected && widget["metadata"]["ownerReferences"][0].is_null(),
            "{policy}: {widget}"
        );
    }

    Ok(())
}

#[tokio::test]
async fn people_come_first_and_a_reader_learns_only_of_objects_that_it_may_read() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let none = &Value::Null;
    let maps = "/api/v1/namespaces/default/configmaps";
    let secrets = "/api/v1/namespaces/default/secrets";

    let binding = json!({
        "metadata": {"name": "reader"}, "subjects": [{"kind": "User", "name": "reader"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"},
    });

    cluster
        .must(
            JANITOR,
            "POST",
            "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings",
            &binding,
        )
        .await?;

    let secret = cluster
        .must("zoe", "POST", secrets, &json!({"metadata": {"name": "key"}}))
        .await?;

    let owner =
        json!({"apiVersion": "v1", "kind": "Secret", "name": "key", "uid": secret["metadata"]["uid"]});

    cluster
        .must(
            ROBOT,
            "POST",
            maps,
            &json!({"metadata": {"name": "owned", "ownerReferences": [owner]}}),
        )
        .await?;

    cluster
        .must("zoe", "POST", NAMESPACES, &json!({"metadata": {"name": "shop"}}))
        .await?;

    for path in [format!("{secrets}/key"), format!("{NAMESPACES}/shop")] {
        cluster.must("zoe", "DELETE", &path, none).await?;
    }

    for path in [format!("{maps}/owned"), format!("{NAMESPACES}/shop")] {
        let is_gone =
            async || Ok(cluster.send(JANITOR, "GET", &path, none).await?.0 == StatusCode::NOT_FOUND);

        Wait::MINUTE.until(&path, is_gone).await?;
    }

    let from = secret["metadata"]["resourceVersion"]
        .as_str()
        .context("a revision")?;

    let table = cluster.run(&format!("diff --all --from rev:{from}"))?;
    let rows: Vec<&str> = table.lines().skip(1).take_while(|row| !row.is_empty()).collect();
    let rank = |row: &&str| (!row.starts_with("zoe"), !row.starts_with(ROBOT));

    ensure!(
        rows.is_sorted_by_key(rank) && rows.last().map(rank) == Some((true, true)),
        "{table}"
    );

    for (object, change) in [
        ("namespaces/shop", "created, deleted"),
        ("configmaps/owned", "deleted with secrets/key"),
    ] {
        ensure!(
            rows.iter()
                .any(|row| row.starts_with("zoe") && row.contains(object) && row.ends_with(change)),
            "{table}"
        );
    }

    let versions = cluster.run("history namespace/shop")?;

    let of_zoe = |text: &str| {
        versions
            .lines()
            .any(|row| row.contains(" zoe ") && row.contains(text))
    };

    ensure!(
        of_zoe("deleted, completed by system:") && of_zoe("deletion requested"),
        "{versions}"
    );

    // The owner was gone before, so its deletion is not the cause.
    let late = json!({"metadata": {"name": "late", "ownerReferences": [owner]}});
    cluster.must(ROBOT, "POST", maps, &late).await?;

    let is_collected = || {
        Ok(cluster
            .run("history configmap/late")?
            .contains("garbage-collector"))
    };

    Wait::MINUTE.block_until("the ConfigMap is collected", is_collected)?;
    ensure!(!cluster.run("history configmap/late")?.contains("zoe"));

    let seen = cluster
        .must("reader", "GET", &format!("{maps}/owned?history=versions"), none)
        .await?
        .to_string();

    ensure!(
        seen.contains("garbage-collector") && !seen.contains("zoe") && !seen.contains("secrets"),
        "{seen}"
    );

    Ok(())
}
