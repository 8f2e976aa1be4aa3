//! Creates one object of every served kind, reads it in every encoding, updates,
//! patches, applies and deletes it, each step in JSON, YAML and protobuf where
//! they differ. The objects come from recorded requests that upstream accepted, so
//! new kinds are tested without a change here.

use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use apiserver::{ApiServer, ApiServerConfig, LoopbackClient};
use axum::body::Body;
use bytes::Bytes;
use http::Request;
use http_body_util::BodyExt;
use json_tree::{Value, json};
use kinds::{ResourceDescriptor, Strategy};
use raft_store::{Env, Store, StoreOptions};
use schema::protobuf::ProtobufEncoder;
use schema::{ApiRelease, Schema};
use tests::recorded::{self, Collection, RecordedCreate};
use tower::ServiceExt;

const JSON: &str = "application/json";
const YAML: &str = "application/yaml";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";
const PARTIAL: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
/// Number of recorded objects that are tried for each kind, because some need other objects that do not exist here.
const TRIES_MAX: usize = 8;

/// A response.
struct Reply {
    code: u16,
    media: String,
    bytes: Bytes,
}

impl Reply {
    fn json(&self) -> Value {
        serde_json::from_slice(&self.bytes).unwrap_or_default()
    }
}

/// One object and its path.
struct Specimen<'a> {
    client: &'a LoopbackClient,
    kind: &'static dyn Strategy,
    schema: &'static Schema,
    collection: String,
    name: String,
}

/// The description of a failure.
type CheckResult<T> = Result<T, String>;

impl Specimen<'_> {
    fn resource(&self) -> &'static ResourceDescriptor {
        self.kind.resource()
    }

    fn has(&self, verb: &str) -> bool {
        self.resource().verbs.iter().any(|known| known == verb)
    }

    fn path(&self) -> String {
        format!("{}/{}", self.collection, self.name)
    }

    async fn ask(&self, method: &str, path: &str, headers: (&str, &str), body: Vec<u8>) -> Reply {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("accept", headers.0)
            .header("content-type", headers.1)
            .body(Body::from(body))
            .expect("a request");

        let reply = self
            .client
            .clone()
            .oneshot(request)
            .await
            .expect("the service never fails");

        let code = reply.status().as_u16();

        let media = reply
            .headers()
            .get("content-type")
            .and_then(|media| media.to_str().ok());

        let media = media.unwrap_or_default().to_owned();

        let bytes = reply
            .into_body()
            .collect()
            .await
            .expect("a whole body")
            .to_bytes();

        Reply { code, media, bytes }
    }

    /// Sends a request that must be answered with a code.
    async fn must(
        &self,
        code: u16,
        method: &str,
        path: &str,
        headers: (&str, &str),
        body: Vec<u8>,
    ) -> CheckResult<Reply> {
        let reply = self.ask(method, path, headers, body).await;

        if reply.code == code {
            return Ok(reply);
        }

        let text = String::from_utf8_lossy(&reply.bytes);
        Err(format!("{method} {path} as {}: {} {text}", headers.1, reply.code))
    }

    async fn read(&self) -> CheckResult<Value> {
        Ok(self
            .must(200, "GET", &self.path(), (JSON, JSON), Vec::new())
            .await?
            .json())
    }

    /// Encodes like the server, which has the preview.
    fn as_protobuf(&self, tree: &Value) -> CheckResult<Vec<u8>> {
        let mut raw = Vec::new();

        ProtobufEncoder::of_release(ApiRelease::Preview, &self.schema.name)
            .and_then(|encoder| encoder.encode(tree.to_string().as_bytes(), &mut raw))
            .map_err(|error| error.to_string())?;

        Ok(schema::protobuf::wrap(
            &self.resource().api_version(),
            &self.resource().kind,
            &raw,
        ))
    }

    fn read_protobuf(&self, reply: &Reply) -> CheckResult<Value> {
        same("media type", &json!(reply.media), &json!(PROTOBUF))?;
        let envelope = schema::protobuf::unwrap(&reply.bytes).map_err(|error| error.to_string())?;

        let mut tree =
            schema::protobuf::decode(&self.schema.name, envelope.raw).map_err(|error| error.to_string())?;

        tree["apiVersion"] = envelope.api_version.into();
        tree["kind"] = envelope.kind.into();

        // A protobuf message contains empty strings and zeros that JSON omits.
        schema::decode::conform(self.schema, &mut tree).map_err(|error| error.to_string())?;
        Ok(tree)
    }

    async fn live(&self, body: &Value) -> CheckResult<()> {
        self.create(body).await?;
        self.is_settled().await?;
        self.read_in_every_encoding().await?;

        if self.has("update") {
            self.update().await?;
        }

        if self.has("patch") {
            self.patch().await?;
            self.apply().await?;
        }

        if self.has("delete") {
            let reply = self.ask("DELETE", &self.path(), (JSON, JSON), Vec::new()).await;

            if !matches!(reply.code, 200 | 202) {
                return Err(format!("DELETE: {} {}", reply.code, reply.json()));
            }
        }

        Ok(())
    }

    /// Creates the object in protobuf as a dry run and in JSON. Both answers must contain the same object.
    async fn create(&self, body: &Value) -> CheckResult<()> {
        let dry = format!("{}?dryRun=All", self.collection);

        let reply = self
            .must(201, "POST", &dry, (PROTOBUF, PROTOBUF), self.as_protobuf(body)?)
            .await?;

        let dry = self.read_protobuf(&reply)?;

        let reply = self
            .must(201, "POST", &self.collection, (JSON, JSON), encoded(body))
            .await?;

        let mut created = reply.json();

        // Random values and counters differ.
        let mut dry = dry;

        for tree in [&mut dry, &mut created] {
            let metadata = tree["metadata"].as_object_mut().ok_or("no metadata")?;

            for drawn in ["uid", "resourceVersion", "creationTimestamp", "managedFields"] {
                metadata.remove(drawn);
            }

            strip_drawn(tree);
        }

        same("protobuf and JSON create", &dry, &created)
    }

    /// Waits until the server has written the status of a new object, which would conflict with an update.
    async fn is_settled(&self) -> CheckResult<()> {
        for _ in 0..3000 {
            let object = self.read().await?;
            let conditions = kinds::tree::list_at(&object, "status.conditions");
            let has = |awaited: &str| conditions.iter().any(|condition| condition["type"] == awaited);

            let is_written = match self.resource().kind.as_str() {
                "CustomResourceDefinition" => has("Established"),
                "APIService" => has("Available"),
                "FlowSchema" => has("Dangling"),
                "ValidatingAdmissionPolicy" => object["status"]["observedGeneration"] == 1,
                _ => true,
            };

            if is_written {
                return Ok(());
            }

            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }

        Err("the server has written no status".to_owned())
    }

    /// Reads again if the server has changed the object in the meantime, as it does to report a status.
    async fn read_in_every_encoding(&self) -> CheckResult<()> {
        loop {
            let plain = self.read().await?;
            let result = self.compare_encodings(&plain).await;

            if result.is_ok() || self.read().await? == plain {
                return result;
            }
        }
    }

    async fn compare_encodings(&self, plain: &Value) -> CheckResult<()> {
        let reply = self
            .must(200, "GET", &self.path(), (PROTOBUF, JSON), Vec::new())
            .await?;

        let message = self.read_protobuf(&reply)?;
        same("protobuf", &message, plain)?;
        let again = self.as_protobuf(&message)?;

        let ours = schema::protobuf::unwrap(&again)
            .map_err(|error| error.to_string())?
            .raw;

        let theirs = schema::protobuf::unwrap(&reply.bytes)
            .map_err(|error| error.to_string())?
            .raw;

        if ours != theirs {
            return Err("protobuf is encoded otherwise the second time".to_owned());
        }

        let reply = self
            .must(200, "GET", &self.path(), (YAML, JSON), Vec::new())
            .await?;

        let (document, duplicates) = schema::decode::yaml(&reply.bytes).map_err(|error| error.to_string())?;
        same("YAML", &document, plain)?;
        same("keys that stand twice", &json!(duplicates), &json!([]))?;

        let table = self
            .must(200, "GET", &self.path(), (TABLE, JSON), Vec::new())
            .await?
            .json();

        let columns = &table["columnDefinitions"];
        let cells = &table["rows"][0]["cells"];
        same("rows", &json!(table["rows"].as_array().map(Vec::len)), &json!(1))?;

        // Upstream has an age cell for addresses that has no column.
        let unnamed = usize::from(self.resource().kind == "IPAddress");
        let named = columns.as_array().map(|columns| columns.len() + unnamed);
        same("cells", &json!(cells.as_array().map(Vec::len)), &json!(named))?;

        same(
            "the row's object",
            &table["rows"][0]["object"]["metadata"],
            &plain["metadata"],
        )?;

        let partial = self
            .must(200, "GET", &self.path(), (PARTIAL, JSON), Vec::new())
            .await?
            .json();

        let wanted = json!({
            "kind": "PartialObjectMetadata",
            "apiVersion": "meta.k8s.io/v1",
            "metadata": plain["metadata"],
        });

        same("metadata alone", &partial, &wanted)?;
        self.list(plain).await
    }

    async fn list(&self, plain: &Value) -> CheckResult<()> {
        if !self.has("list") {
            return Ok(());
        }

        let selected = format!("{}?fieldSelector=metadata.name%3D{}", self.collection, self.name);

        let list = self
            .must(200, "GET", &selected, (JSON, JSON), Vec::new())
            .await?
            .json();

        let mut item = list["items"][0].clone();
        item["kind"] = plain["kind"].clone();
        item["apiVersion"] = plain["apiVersion"].clone();
        same("the list's item", &item, plain)?;

        let reply = self
            .must(200, "GET", &selected, (PROTOBUF, JSON), Vec::new())
            .await?;

        let resource = self.resource();
        let name = format!("{}List", resource.kind);
        let definition = schema::kind(&resource.group, &resource.version, &name).ok_or("no list kind")?;

        let raw = schema::protobuf::unwrap(&reply.bytes)
            .map_err(|error| error.to_string())?
            .raw;

        let mut message =
            schema::protobuf::decode(&definition.name, raw).map_err(|error| error.to_string())?;

        schema::decode::conform(definition, &mut message).map_err(|error| error.to_string())?;
        same("the protobuf list's items", &message["items"], &list["items"])
    }

    /// Sets a label in each encoding. A patch without a change must keep the revision.
    async fn update(&self) -> CheckResult<()> {
        for media in [JSON, YAML, PROTOBUF] {
            let mut tree = self.read().await?;
            tree["metadata"]["labels"]["life/update"] = media.rsplit(['/', '.']).next().into();

            let body = if media == PROTOBUF {
                self.as_protobuf(&tree)?
            } else {
                encoded(&tree)
            };

            self.must(200, "PUT", &self.path(), (JSON, media), body).await?;
            let changed = self.read().await?;

            same(
                "label",
                &changed["metadata"]["labels"],
                &tree["metadata"]["labels"],
            )?;

            let body = if media == PROTOBUF {
                self.as_protobuf(&changed)?
            } else {
                encoded(&changed)
            };

            let kept = self
                .must(200, "PUT", &self.path(), (JSON, media), body)
                .await?
                .json();

            let at = |tree: &Value| tree["metadata"]["resourceVersion"].clone();
            same("revision after no change", &at(&kept), &at(&changed))?;
        }

        Ok(())
    }

    async fn patch(&self) -> CheckResult<()> {
        let annotate = |key: &str| json!({"metadata": {"annotations": {key: "1"}}});

        let patches = [
            (
                "application/merge-patch+json",
                "life/merge",
                annotate("life/merge"),
            ),
            (
                "application/strategic-merge-patch+json",
                "life/strategic",
                annotate("life/strategic"),
            ),
            (
                "application/json-patch+json",
                "life/json",
                json!([{"op": "add", "path": "/metadata/annotations/life~1json", "value": "1"}]),
            ),
        ];

        for (media, key, patch) in patches {
            self.must(200, "PATCH", &self.path(), (JSON, media), encoded(&patch))
                .await?;

            let changed = self.read().await?;
            same(media, &changed["metadata"]["annotations"][key], &json!("1"))?;
        }

        Ok(())
    }

    async fn apply(&self) -> CheckResult<()> {
        let path = format!("{}?fieldManager=life", self.path());

        let configuration = json!({
            "apiVersion": self.resource().api_version(),
            "kind": self.resource().kind,
            "metadata": {"name": self.name, "labels": {"life/applied": "1"}},
        });

        let media = "application/apply-patch+yaml";

        self.must(200, "PATCH", &path, (JSON, media), encoded(&configuration))
            .await?;

        let applied = self.read().await?;

        same(
            "applied label",
            &applied["metadata"]["labels"]["life/applied"],
            &json!("1"),
        )?;

        let managers = applied["metadata"]["managedFields"]
            .as_array()
            .cloned()
            .unwrap_or_default();

        let is_owner = |entry: &Value| entry["manager"] == "life" && entry["operation"] == "Apply";

        same(
            "owner by apply",
            &json!(managers.iter().any(is_owner)),
            &json!(true),
        )?;

        // Applied again without the label, which no other manager owns.
        let mut less = configuration;
        less["metadata"]["labels"] = json!({});

        self.must(200, "PATCH", &path, (JSON, media), encoded(&less))
            .await?;

        let given_up = self.read().await?;

        same(
            "label given up",
            &given_up["metadata"]["labels"]["life/applied"],
            &Value::Null,
        )
    }
}

fn encoded(tree: &Value) -> Vec<u8> {
    tree.to_string().into_bytes()
}

/// Removes fields that differ between two objects with the same body: addresses, ports, the token volume of a pod, the uid.
fn strip_drawn(tree: &mut Value) {
    if tree["kind"] == "Service" {
        for drawn in ["clusterIP", "clusterIPs", "healthCheckNodePort"] {
            tree["spec"][drawn].take();
        }

        for port in tree["spec"]["ports"].as_array_mut().into_iter().flatten() {
            port["nodePort"].take();
        }
    }

    let Value::String(text) = tree else {
        match tree {
            Value::Array(items) => items.iter_mut().for_each(strip_drawn),
            Value::Object(fields) => fields.values_mut().for_each(strip_drawn),
            _ => {}
        }

        return;
    };

    let is_volume = text.starts_with("kube-api-access-");
    let is_time = text.parse::<jiff::Timestamp>().is_ok();
    let is_uid = text.len() == 36 && text.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit());

    if is_volume || is_time || is_uid {
        "<drawn>".clone_into(text);
    }
}

/// Whether two objects are equal if empty values count as absent: protobuf has no empty lists, and Go prints many as null.
fn same(what: &str, got: &Value, wanted: &Value) -> CheckResult<()> {
    let got = bare(got);
    let wanted = bare(wanted);

    if got == wanted {
        Ok(())
    } else {
        Err(format!("{what}: {got}\n  not {wanted}"))
    }
}

fn bare(tree: &Value) -> Value {
    let is_empty = |tree: &Value| match tree {
        Value::Null => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
        _ => false,
    };

    match tree {
        Value::Array(items) => items.iter().map(bare).collect(),
        Value::Object(fields) => {
            let kept = fields.iter().map(|(key, value)| (key.clone(), bare(value)));

            kept.filter(|(_, value)| !is_empty(value))
                .collect::<json_tree::Map>()
                .into()
        }
        other => other.clone(),
    }
}

/// Runs all steps with the first body that can be created. Returns the last failure if none can.
async fn live(
    client: &LoopbackClient,
    kind: &'static dyn Strategy,
    collection: &Collection,
    bodies: &[RecordedCreate],
) -> CheckResult<()> {
    let resource = kind.resource();
    let schema = schema::kind(&resource.group, &resource.version, &resource.kind).ok_or("no schema")?;
    let mut last = "no recorded request creates one".to_owned();

    for RecordedCreate { namespace, body } in bodies.iter().take(TRIES_MAX) {
        let collection = collection.path(if resource.namespaced { namespace } else { "" });
        let mut body = Value::of(body);
        body["apiVersion"] = resource.api_version().into();
        body["kind"] = resource.kind.as_str().into();
        let name = body["metadata"]["name"].as_str().unwrap_or_default().to_owned();

        let specimen = Specimen {
            client,
            kind,
            schema,
            collection,
            name,
        };

        if resource.namespaced {
            settle(&specimen, namespace).await;
        }

        let dry = format!("{}?dryRun=All", specimen.collection);

        match specimen
            .must(201, "POST", &dry, (JSON, JSON), encoded(&body))
            .await
        {
            Err(why) => last = why,
            Ok(_) if specimen.name.is_empty() => "its name is generated".clone_into(&mut last),
            Ok(_) => return specimen.live(&body).await,
        }
    }

    Err(format!("nothing of this kind can be created: {last}"))
}

/// Creates a namespace with the objects that controllers would create in it, unless they exist.
async fn settle(specimen: &Specimen<'_>, namespace: &str) {
    let body = json!({"metadata": {"name": namespace}});

    specimen
        .ask("POST", "/api/v1/namespaces", (JSON, JSON), encoded(&body))
        .await;

    let account = json!({"metadata": {"name": "default"}});
    let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts");
    specimen.ask("POST", &path, (JSON, JSON), encoded(&account)).await;
}

/// Enables the feature gates that add kinds.
async fn enable_gates(client: &LoopbackClient) {
    let send = async |request: http::request::Builder, body: Body| {
        let request = request
            .header("content-type", JSON)
            .body(body)
            .expect("a request");

        client
            .clone()
            .oneshot(request)
            .await
            .expect("never fails")
            .status()
    };

    let gates = "GenericWorkload=true,GangScheduling=true,StorageVersionMigrator=true";
    let settings = json!({"metadata": {"name": "kontiki-settings"}, "data": {"feature-gates": gates, "preview": "1.37"}});
    let path = "/api/v1/namespaces/kube-system/configmaps";
    assert_eq!(send(Request::post(path), settings.to_string().into()).await, 201);

    while send(
        Request::get("/apis/storagemigration.k8s.io/v1beta1"),
        Body::empty(),
    )
    .await
        != 200
    {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kind_supports_every_operation_in_every_encoding() {
    let store = Store::open(StoreOptions::in_memory(), Env::system())
        .await
        .expect("a memory store opens");

    let api = ApiServer::new(
        ApiServerConfig::new(ServiceAccountSigner::generate()),
        store.clone(),
    );

    api.bootstrap().await;
    let client = api.local(UserInfo::authenticated("admin", &[groups::MASTERS]), "life/1");
    let mut corpus = recorded::created();
    corpus.extend(recorded::gated());
    enable_gates(&client).await;
    let mut faults = Vec::new();
    let mut lived = 0;
    let has = |kind: &&dyn Strategy, verb: &str| kind.resource().verbs.iter().any(|known| known == verb);

    // Reviews are not stored, and ComponentStatuses are read-only.
    let kept = kinds::all()
        .iter()
        .copied()
        .filter(|kind| has(kind, "create") && has(kind, "get"));

    for kind in kept {
        let resource = kind.resource();
        let group = resource.group.clone();
        let version = resource.version.clone();

        let collection = Collection {
            group,
            version,
            plural: resource.plural.clone(),
        };

        let bodies = corpus.get(&collection).map(Vec::as_slice).unwrap_or_default();

        match live(&client, kind, &collection, bodies).await {
            Ok(()) => lived += 1,
            Err(fault) => faults.push(format!("{} {}: {fault}", resource.api_version(), resource.kind)),
        }
    }

    println!("{lived} kinds");
    assert!(faults.is_empty(), "{}", faults.join("\n"));
    api.stop();
    store.shutdown().await;
}
