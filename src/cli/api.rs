//! The requests of commands in the JSON of the API, and the objects that their words name.

use std::path::Path;
use std::time::Duration;

use clap::Args;
use command::failure::{Failure, FailureCode, FailureContext};
use http::{Method, Request, header};
use hyper::body::Bytes;
use json_tree::Value;
use kontiki_cluster::administration::read_key;
use kontiki_cluster::kubeconfig::{ANSWER_MAX, KubeconfigClient, StreamedBody};
use netproxy::views::{items, text};

use super::table::safe;

pub(super) const JSON: &str = "application/json";
const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

pub(super) struct UserClient(KubeconfigClient);

/// A resource in its preferred version.
#[derive(Debug, Default, PartialEq)]
pub(super) struct PreferredResource {
    pub(super) group: String,
    pub(super) version: String,
    pub(super) plural: String,
    pub(super) namespaced: bool,
    /// The other words for it: singular, kind and short names.
    names: Vec<String>,
}

/// The objects that the words of a command name.
#[derive(Debug, Args)]
pub(super) struct ObjectArgs {
    /// Resource, such as deployment or deploy; or RESOURCE/NAME.
    pub(super) resource: String,
    /// Name of the object.
    pub(super) name: Option<String>,
    /// Namespace; by default that of the context.
    #[arg(short, long)]
    pub(super) namespace: Option<String>,
}

/// A resource with a namespace, which is empty for all or none, and a name, which is empty for a list.
pub(super) struct ObjectRef {
    pub(super) resource: PreferredResource,
    pub(super) namespace: String,
    pub(super) name: String,
}

impl UserClient {
    pub(super) fn of(remote: KubeconfigClient) -> Self {
        Self(remote)
    }

    pub(super) fn server(&self) -> &str {
        self.0.server()
    }

    pub(super) fn namespace(&self) -> &str {
        self.0.namespace()
    }

    pub(super) async fn get(&self, path: &str, query: &[(&str, &str)]) -> Result<Value, Failure> {
        parse(&self.send(path, query, JSON, None).await?)
    }

    pub(super) async fn post(
        &self,
        path: &str,
        query: &[(&str, &str)],
        body: &Value,
    ) -> Result<Value, Failure> {
        parse(
            &self
                .send(path, query, JSON, Some(body.to_string().into_bytes()))
                .await?,
        )
    }

    /// As [`Self::post`] without a body, for a request that the server gives this much more time than others.
    pub(super) async fn post_slow(
        &self,
        path: &str,
        query: &[(&str, &str)],
        more: Duration,
    ) -> Result<Value, Failure> {
        let answer = self.exchange((path, query), JSON, Some(b"{}".to_vec()), ANSWER_MAX + more);
        parse(&warned(answer.await?))
    }

    /// Returns the body of a successful answer. Warnings go to stderr.
    pub(super) async fn send(
        &self,
        path: &str,
        query: &[(&str, &str)],
        accept: &'static str,
        body: Option<Vec<u8>>,
    ) -> Result<Vec<u8>, Failure> {
        self.exchange((path, query), accept, body, ANSWER_MAX)
            .await
            .map(warned)
    }

    /// As [`Self::send`] without a time limit, for a body that is produced while it is sent. That of a PUT is not JSON.
    pub(super) async fn upload(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        body: StreamedBody,
    ) -> Result<Bytes, Failure> {
        let content_type = if method == Method::PUT {
            "application/octet-stream"
        } else {
            JSON
        };

        let request = Request::builder()
            .method(method)
            .uri(apiserver::RemoteApiClient::target(path, query));

        let request = request
            .header(header::ACCEPT, JSON)
            .header(header::CONTENT_TYPE, content_type);

        let (head, body) = self
            .0
            .upload(request.body(body).step("cannot encode the request")?)
            .await?
            .into_parts();

        if !head.status.is_success() {
            return Err(refusal(head.status.as_u16(), &body));
        }

        for warning in apiserver::RemoteApiClient::warnings(&head.headers) {
            eprintln!("warning: {}", safe(&warning));
        }

        Ok(body)
    }

    /// Gets a document that the user has not asked for, and drops the warnings.
    pub(super) async fn quietly(
        &self,
        path: &str,
        query: &[(&str, &str)],
        accept: &'static str,
    ) -> Result<Value, Failure> {
        parse(&self.exchange((path, query), accept, None, ANSWER_MAX).await?.1)
    }

    async fn exchange(
        &self,
        (path, query): (&str, &[(&str, &str)]),
        accept: &'static str,
        body: Option<Vec<u8>>,
        within: Duration,
    ) -> Result<(Vec<String>, Vec<u8>), Failure> {
        let request = Request::builder()
            .uri(apiserver::RemoteApiClient::target(path, query))
            .header(header::ACCEPT, accept);

        let request = match body {
            Some(body) => request
                .method(Method::POST)
                .header(header::CONTENT_TYPE, JSON)
                .body(body.into()),
            None => request.body(kube::client::Body::empty()),
        };

        let (head, body) = self
            .0
            .ask(request.step("cannot encode the request")?, Some(within))
            .await?
            .into_parts();

        if !head.status.is_success() {
            return Err(refusal(head.status.as_u16(), &body));
        }

        Ok((apiserver::RemoteApiClient::warnings(&head.headers), body.into()))
    }

    /// Another Kubernetes ignores the parameters of the history, and would answer with the present.
    async fn need_history(&self) -> Result<(), Failure> {
        let asked = self
            .get("/kontiki/v1/changes", &[("limit", "1"), ("from", "latest")])
            .await;

        match asked {
            Err(failure) if failure.is(FailureCode::NotFound) => {
                let what = format!("{} keeps no history", self.server());
                let fix = "select a cluster of Kontiki with --local, --context or --kubeconfig";
                Err(Failure::new(FailureCode::Skew, what).fix(fix))
            }
            asked => asked.map(drop),
        }
    }

    /// All resources that can be listed, in the order of their priority.
    pub(super) async fn resources(&self) -> Result<Vec<PreferredResource>, Failure> {
        let mut all: Vec<PreferredResource> = Vec::new();

        for root in ["/api", "/apis"] {
            for group in items(&self.quietly(root, &[], DISCOVERY).await?["items"]) {
                let first = all.len();

                for version in items(&group["versions"]) {
                    let listed = items(&version["resources"])
                        .iter()
                        .filter(|one| items(&one["verbs"]).contains(&"list".into()));

                    for one in listed.map(|one| {
                        PreferredResource::of(&group["metadata"]["name"], &version["version"], one)
                    }) {
                        if all[first..].iter().all(|known| known.plural != one.plural) {
                            all.push(one);
                        }
                    }
                }
            }
        }

        Ok(all)
    }
}

/// The client of the administrator, with the keys in the data directory of a server.
pub(super) fn administrator(url: &str, data_dir: &Path) -> Result<KubeconfigClient, Failure> {
    let read = |name| read_key(&data_dir.join("server"), name);
    let certificate = read("pki/admin.crt")?;
    let key = read("pki/admin.key")?;
    let authority = read("pki/ca.crt")?;

    KubeconfigClient::with_keys(url, [&authority, &certificate, &key])
        .step("cannot use the keys of the administrator")
}

pub(super) fn parse(body: &[u8]) -> Result<Value, Failure> {
    serde_json::from_slice(body).step("cannot read the answer of the server")
}

/// Prints the warnings of an answer, and returns its body.
fn warned((warnings, body): (Vec<String>, Vec<u8>)) -> Vec<u8> {
    for warning in &warnings {
        eprintln!("warning: {}", safe(warning));
    }

    body
}

fn refusal(code: u16, body: &[u8]) -> Failure {
    let text = String::from_utf8_lossy(body);
    let status = apiserver::documents(&text).unwrap_or_default();

    let message = status
        .first()
        .and_then(|status| status["message"].as_str())
        .unwrap_or(text.trim());

    let message = message.lines().map(safe).collect::<Vec<_>>().join("\n");

    match code {
        400 | 413 | 422 => Failure::new(FailureCode::Usage, message),
        401 => Failure::new(FailureCode::Permission, message)
            .why("the credential in the kubeconfig is revoked, has expired, or is of another cluster")
            .fix("ask an administrator for a new one; root on a server has /etc/kontiki/kubeconfig"),
        403 => Failure::new(FailureCode::Permission, message),
        404 => Failure::new(FailureCode::NotFound, message),
        410 => Failure::new(FailureCode::NotFound, message)
            .fix("name that revision as rev:NUMBER, ask another server, or see `kontiki restore --dry-run` for a backup"),
        409 | 507 => Failure::new(FailureCode::Conflict, message),
        429 | 502 | 503 => Failure::new(FailureCode::Unavailable, message),
        504 => Failure::new(FailureCode::TimedOut, message)
            .fix("the request may still take effect; look before you repeat it"),
        _ => Failure::new(FailureCode::Other, message),
    }
}

impl PreferredResource {
    fn of(group: &Value, version: &Value, listed: &Value) -> Self {
        let names = [&listed["singularResource"], &listed["responseKind"]["kind"]]
            .into_iter()
            .chain(items(&listed["shortNames"]));

        Self {
            group: text(group).to_owned(),
            version: text(version).to_owned(),
            plural: text(&listed["resource"]).to_owned(),
            namespaced: listed["scope"] == "Namespaced",
            names: names.map(|name| text(name).to_lowercase()).collect(),
        }
    }

    /// `deployments.apps`
    pub(super) fn qualified(&self) -> String {
        format!("{}.{}", self.plural, self.group)
            .trim_end_matches('.')
            .to_owned()
    }

    /// The path of the objects in a namespace, or of all.
    pub(super) fn path(&self, namespace: &str) -> String {
        let root = if self.group.is_empty() {
            "/api".to_owned()
        } else {
            format!("/apis/{}", self.group)
        };

        let within = if namespace.is_empty() {
            String::new()
        } else {
            format!("/namespaces/{namespace}")
        };

        format!("{root}/{}{within}/{}", self.version, self.plural)
    }

    pub(super) fn is_called(&self, word: &str) -> bool {
        let (name, group) = word
            .split_once('.')
            .map_or((word, None), |(name, group)| (name, Some(group)));

        (self.plural == name || self.names.iter().any(|own| own == name))
            && group.is_none_or(|group| group == self.group)
    }
}

impl ObjectArgs {
    /// Finds the resource on a server that keeps a history.
    pub(super) async fn find(&self, api: &UserClient) -> Result<ObjectRef, Failure> {
        let (word, name) = match (self.resource.split_once('/'), &self.name) {
            (Some(both), None) => both,
            (_, name) => (&*self.resource, name.as_deref().unwrap_or_default()),
        };

        if [word, name, self.namespace.as_deref().unwrap_or_default()]
            .iter()
            .any(|part| part.contains('/'))
        {
            return Err(Failure::new(FailureCode::Usage, "a name contains a slash")
                .fix("write RESOURCE NAME or RESOURCE/NAME"));
        }

        api.need_history().await?;

        let resource = api
            .resources()
            .await?
            .into_iter()
            .find(|resource| resource.is_called(&word.to_lowercase()));

        let resource = resource.ok_or_else(|| {
            Failure::new(
                FailureCode::NotFound,
                format!("the cluster has no resource {word}"),
            )
            .fix("list them with: kubectl api-resources")
        })?;

        let namespace = if resource.namespaced {
            self.namespace.as_deref().unwrap_or(api.namespace())
        } else {
            ""
        };

        Ok(ObjectRef {
            resource,
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        })
    }

    /// As [`Self::find`], for a command that needs a name.
    pub(super) async fn find_one(&self, api: &UserClient) -> Result<ObjectRef, Failure> {
        let missing = || {
            Failure::new(FailureCode::Usage, "the name of the object is missing")
                .fix("write RESOURCE NAME, such as: deployment web")
        };

        Some(self.find(api).await?)
            .filter(|target| !target.name.is_empty())
            .ok_or_else(missing)
    }
}

impl ObjectRef {
    pub(super) fn path(&self) -> String {
        format!("{}/{}", self.resource.path(&self.namespace), self.name)
            .trim_end_matches('/')
            .to_owned()
    }
}
