//! Reads all objects from an API server. Each list asks for the same revision, so the objects are those of one moment.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api_objects::tree::{at, list_at, str_at, strings_at};
use command::failure::{Failure, FailureCode, FailureContext};
use http::{Request, StatusCode, header};
use json_tree::Value;
use kontiki_cluster::kubeconfig::{ANSWER_MAX, KubeconfigClient};

use super::entries::{NO_VERSION, RUNNING};
use super::objects::ObjectCollector;

const JSON: &str = "application/json";
const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
/// Objects in one response. Even the largest ones stay below the limit of the client.
const PAGE: &str = "250";
/// A busy server is asked this often, once a second.
const ATTEMPTS_MAX: usize = 30;

/// A resource in the version in which it is read.
struct SourceResource {
    api_version: String,
    plural: String,
    kind: String,
}

/// Reads the cluster. Returns the revision of its state.
pub(super) async fn read(remote: &KubeconfigClient, objects: &mut ObjectCollector) -> Result<u64, Failure> {
    let version = get(remote, "/version", &[], JSON).await?;
    objects.survey.server_version = str_at(&version, "gitVersion").to_owned();
    objects.survey.release()?;

    // The document is optional, and a role may forbid it.
    let issuer = get(remote, "/.well-known/openid-configuration", &[], JSON)
        .await
        .unwrap_or_default();

    objects.survey.issuer = str_at(&issuer, "issuer").to_owned();
    let first = get(remote, "/api/v1/namespaces", &[("limit", "1")], JSON).await?;
    let revision = str_at(&first, "metadata.resourceVersion");
    let mut custom = Vec::new();
    let mut skipped = BTreeSet::from(["events.k8s.io/v1".to_owned()]);
    let mut known = BTreeSet::new();

    let definitions = SourceResource::new(
        "apiextensions.k8s.io/v1",
        "customresourcedefinitions",
        "CustomResourceDefinition",
    );

    let services = SourceResource::new("apiregistration.k8s.io/v1", "apiservices", "APIService");

    let mut define = |definition: Value| {
        known.insert(str_at(&definition, "metadata.name").to_owned());
        custom.extend(SourceResource::of_definition(&definition, objects));
        objects.add_listed(definition);
    };

    definitions.list(remote, revision, &mut define).await?;

    // An aggregated API server keeps its objects itself.
    let mut register = |service: Value| {
        let served = format!(
            "{}/{}",
            str_at(&service, "spec.group"),
            str_at(&service, "spec.version")
        );

        skipped.extend(at(&service, "spec.service").map(|_| served));
        objects.add_listed(service);
    };

    services.list(remote, revision, &mut register).await?;
    let mut built_in = discover(remote, &skipped).await?;

    built_in.retain(|name, one| {
        !known.contains(name) && ![&definitions.kind, &services.kind].contains(&&one.kind)
    });

    for collection in built_in.into_values().chain(custom) {
        // Events may be in an etcd of their own, which has other revisions.
        let exact = if collection.plural == "events" && collection.api_version == "v1" {
            ""
        } else {
            revision
        };

        collection
            .list(remote, exact, &mut |object| objects.add_listed(object))
            .await?;
    }

    objects.findings.add(RUNNING, &[revision], None);
    revision.parse().step("cannot read the revision of the source")
}

impl SourceResource {
    fn new(api_version: &str, plural: &str, kind: &str) -> Self {
        Self {
            api_version: api_version.to_owned(),
            plural: plural.to_owned(),
            kind: kind.to_owned(),
        }
    }

    /// Prefers the stored version, because a conversion may lose fields.
    fn of_definition(definition: &Value, objects: &mut ObjectCollector) -> Option<Self> {
        let conditions = list_at(definition, "status.conditions");

        conditions
            .iter()
            .find(|one| one["type"] == "Established" && one["status"] == "True")?;

        let served = list_at(definition, "spec.versions")
            .iter()
            .filter(|version| version["served"] == true);

        let Some(version) = served.max_by_key(|version| version["storage"] == true) else {
            objects
                .findings
                .add(NO_VERSION, &[], Some(str_at(definition, "metadata.name")));

            return None;
        };

        let api_version = format!("{}/{}", str_at(definition, "spec.group"), str_at(version, "name"));
        let names = &definition["status"]["acceptedNames"];

        Some(Self::new(
            &api_version,
            str_at(names, "plural"),
            str_at(names, "kind"),
        ))
    }

    /// Passes on the objects at a revision, or the present ones if it is empty.
    async fn list(
        &self,
        remote: &KubeconfigClient,
        revision: &str,
        receive: &mut dyn FnMut(Value),
    ) -> Result<(), Failure> {
        let root = if self.api_version.contains('/') {
            "apis"
        } else {
            "api"
        };

        let path = format!("/{root}/{}/{}", self.api_version, self.plural);
        let mut token = String::new();

        loop {
            let query = match (token.as_str(), revision) {
                ("", "") => vec![("limit", PAGE)],
                ("", _) => {
                    vec![
                        ("limit", PAGE),
                        ("resourceVersion", revision),
                        ("resourceVersionMatch", "Exact"),
                    ]
                }
                (token, _) => vec![("limit", PAGE), ("continue", token)],
            };

            let page = get(remote, &path, &query, JSON).await?;

            for mut object in list_at(&page, "items")
                .iter()
                .filter(|item| item.is_object())
                .cloned()
            {
                object["apiVersion"] = self.api_version.as_str().into();
                object["kind"] = self.kind.as_str().into();
                receive(object);
            }

            token = str_at(&page, "metadata.continue").to_owned();

            if token.is_empty() {
                return Ok(());
            }
        }
    }
}

/// The stored resources by their qualified names, each in a version of Kontiki if the source serves one.
async fn discover(
    remote: &KubeconfigClient,
    skipped: &BTreeSet<String>,
) -> Result<BTreeMap<String, SourceResource>, Failure> {
    let mut found: BTreeMap<String, (bool, SourceResource)> = BTreeMap::new();

    for root in ["/api", "/apis"] {
        let document = get(remote, root, &[], DISCOVERY).await?;

        if document["kind"] != "APIGroupDiscoveryList" {
            return Err(
                Failure::new(FailureCode::Skew, "the source has no aggregated discovery")
                    .fix("import a snapshot"),
            );
        }

        let groups = list_at(&document, "items").iter();

        for (group, version) in
            groups.flat_map(|group| list_at(group, "versions").iter().map(move |one| (group, one)))
        {
            let group = str_at(group, "metadata.name");
            let name = str_at(version, "version");
            let api_version = format!("{group}/{name}").trim_start_matches('/').to_owned();

            for resource in list_at(version, "resources")
                .iter()
                .filter(|_| !skipped.contains(&api_version))
            {
                let plural = str_at(resource, "resource");
                let verbs = strings_at(resource, "verbs");
                let qualified = format!("{plural}.{group}");
                let is_ours = apiserver::has_resource(group, name, Some(plural));

                let is_better = found
                    .get(&qualified)
                    .is_none_or(|(was_ours, _)| is_ours && !was_ours);

                if is_better && verbs.contains(&"list") && verbs.contains(&"create") {
                    let collection =
                        SourceResource::new(&api_version, plural, str_at(&resource["responseKind"], "kind"));

                    found.insert(qualified, (is_ours, collection));
                }
            }
        }
    }

    Ok(found
        .into_iter()
        .map(|(name, (_, collection))| (name, collection))
        .collect())
}

async fn get(
    remote: &KubeconfigClient,
    path: &str,
    query: &[(&str, &str)],
    accept: &str,
) -> Result<Value, Failure> {
    let mut attempts = 1..ATTEMPTS_MAX;

    let (status, body) = loop {
        let request =
            Request::get(apiserver::RemoteApiClient::target(path, query)).header(header::ACCEPT, accept);

        let request = request
            .body(kube::client::Body::empty())
            .step("cannot encode the request")?;

        let asked = remote.ask(request, Some(ANSWER_MAX)).await;

        let answer =
            asked.map_err(|failure| failure.fix("check the source with: kubectl get --raw /readyz"))?;

        if answer.status() != StatusCode::TOO_MANY_REQUESTS || attempts.next().is_none() {
            break (answer.status(), json_tree::parse(answer.body()));
        }

        tokio::time::sleep(Duration::from_secs(1)).await;
    };

    let (code, fix) = match status.as_u16() {
        200 => return body.step(&format!("cannot read the answer to {path}")),
        401 | 403 => (FailureCode::Permission, "use the kubeconfig of an administrator"),
        410 => (
            FailureCode::Conflict,
            "the source has compacted the revision meanwhile; repeat the command, or import a snapshot",
        ),
        _ => (
            FailureCode::Unavailable,
            "repair the source until kubectl can list this resource, or import a snapshot",
        ),
    };

    let body = body.unwrap_or_default();
    let why = body["message"].as_str().unwrap_or(status.as_str());

    Err(
        Failure::new(code, format!("cannot read {path} from {}", remote.server()))
            .why(why)
            .fix(fix),
    )
}
