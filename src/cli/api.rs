//! The connection of the commands that act as the user of a kubeconfig, as kubectl does.

use std::path::PathBuf;

use clap::Args;
use netproxy::views::{items, text};
use serde_json::Value;

use super::table::safe;
use crate::compose::run;
use crate::failure::{Code, Failure, Step, with_causes};

pub(super) const JSON: &str = "application/json";
const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

#[derive(Debug, Args)]
pub(super) struct ApiFlags {
    /// Kubeconfig; by default the first file of KUBECONFIG, ~/.kube/config and /etc/kontiki/kubeconfig that exists.
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Context in the kubeconfig; by default its current one.
    #[arg(long)]
    context: Option<String>,
}

pub(super) struct Api(apiserver::Client);

/// A resource in its preferred version.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Resource {
    pub(super) group: String,
    pub(super) version: String,
    pub(super) plural: String,
    pub(super) namespaced: bool,
    /// The other words for it: singular, kind and short names.
    names: Vec<String>,
}

/// The objects that the words of a command name.
#[derive(Debug, Args)]
pub(super) struct Named {
    /// Resource, such as deployment or deploy; or RESOURCE/NAME.
    pub(super) resource: String,
    /// Name of the object.
    pub(super) name: Option<String>,
    /// Namespace; by default that of the context.
    #[arg(short, long)]
    pub(super) namespace: Option<String>,
}

/// A resource with a namespace, which is empty for all or none, and a name, which is empty for a list.
pub(super) struct Target {
    pub(super) resource: Resource,
    pub(super) namespace: String,
    pub(super) name: String,
}

impl ApiFlags {
    pub(super) fn connect(&self) -> Result<Api, Failure> {
        let listed = std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty());
        let usual = || {
            std::env::home_dir()
                .map(|home| home.join(".kube/config"))
                .into_iter()
                .chain(["/etc/kontiki/kubeconfig".into()])
        };
        let candidates: Vec<PathBuf> =
            listed.map_or_else(|| usual().collect(), |list| std::env::split_paths(&list).collect());
        let path = self
            .kubeconfig
            .as_ref()
            .or(candidates.iter().find(|path| path.exists()))
            .unwrap_or(&candidates[0]);
        read(path, self.context.as_deref()).map(Api)
    }

    /// Runs a command with the connection.
    pub(super) fn run(&self, command: impl AsyncFnOnce(&Api) -> Result<(), Failure>) -> Result<(), Failure> {
        let api = self.connect()?;
        let running: std::pin::Pin<Box<dyn Future<Output = Result<(), Failure>>>> = Box::pin(command(&api));
        run(running)
    }
}

impl Api {
    /// The administrator of the server whose data is in a directory.
    pub(super) fn administrator(url: &str, dir: &std::path::Path) -> Result<Self, Failure> {
        let read =
            |name| crate::compose::read_key(dir, name).map(|pem| String::from_utf8_lossy(&pem).into_owned());
        let client = apiserver::Client::new(
            url,
            &read("pki/ca.crt")?,
            (&read("pki/admin.crt")?, &read("pki/admin.key")?),
        );
        client.map(Self).step("cannot use the keys of the administrator")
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
        parse(&self.send(path, query, JSON, Some(body.to_string().into_bytes())).await?)
    }

    /// Returns the body of a successful answer. Warnings go to stderr.
    pub(super) async fn send(
        &self,
        path: &str,
        query: &[(&str, &str)],
        accept: &'static str,
        body: Option<Vec<u8>>,
    ) -> Result<Vec<u8>, Failure> {
        let (warnings, body) = self.exchange(path, query, accept, body).await?;
        warnings.iter().for_each(|warning| eprintln!("warning: {}", safe(warning)));
        Ok(body)
    }

    /// Gets a document that the user has not asked for, and drops the warnings.
    pub(super) async fn quietly(
        &self,
        path: &str,
        query: &[(&str, &str)],
        accept: &'static str,
    ) -> Result<Value, Failure> {
        parse(&self.exchange(path, query, accept, None).await?.1)
    }

    async fn exchange(
        &self,
        path: &str,
        query: &[(&str, &str)],
        accept: &'static str,
        body: Option<Vec<u8>>,
    ) -> Result<(Vec<String>, Vec<u8>), Failure> {
        let (code, warnings, body) = self.0.send(path, query, accept, body).await.map_err(|why| {
            Failure::new(Code::Unavailable, format!("{} does not answer", self.server()))
                .why(why)
                .fix("see `kontiki status` on a server")
        })?;
        if (200..300).contains(&code) { Ok((warnings, body.into())) } else { Err(refusal(code, &body)) }
    }

    /// Servers of other versions ignore the parameters of the history, and would answer with the present.
    pub(super) async fn need_history(&self) -> Result<(), Failure> {
        let asked = self.get("/kontiki/v1/changes", &[("limit", "1"), ("from", "latest")]).await;
        asked.map(drop).map_err(|failure| match failure.code() == Code::NotFound as u8 {
            true => Failure::new(Code::Skew, format!("{} keeps no history", self.server()))
                .fix("upgrade the server"),
            false => failure,
        })
    }

    /// All resources that can be listed, in the order of their priority.
    pub(super) async fn resources(&self) -> Result<Vec<Resource>, Failure> {
        let mut all: Vec<Resource> = Vec::new();
        for root in ["/api", "/apis"] {
            for group in items(&self.quietly(root, &[], DISCOVERY).await?["items"]) {
                let first = all.len();
                for version in items(&group["versions"]) {
                    let listed = items(&version["resources"])
                        .iter()
                        .filter(|one| items(&one["verbs"]).contains(&"list".into()));
                    for one in
                        listed.map(|one| Resource::of(&group["metadata"]["name"], &version["version"], one))
                    {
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

/// Reads a kubeconfig.
pub(super) fn read(path: &std::path::Path, context: Option<&str>) -> Result<apiserver::Client, Failure> {
    apiserver::Client::read(path, context).map_err(|error| {
        Failure::new(Code::Usage, "cannot use the kubeconfig")
            .why(with_causes(&error))
            .fix("name one with a client certificate or a token: --kubeconfig FILE")
    })
}

pub(super) fn parse(body: &[u8]) -> Result<Value, Failure> {
    serde_json::from_slice(body).step("cannot read the answer of the server")
}

fn refusal(code: u16, body: &[u8]) -> Failure {
    let (text, status) = (
        String::from_utf8_lossy(body),
        apiserver::documents(&String::from_utf8_lossy(body)).unwrap_or_default(),
    );
    let message = status.first().and_then(|status| status["message"].as_str()).unwrap_or(text.trim());
    let message = message.lines().map(safe).collect::<Vec<_>>().join("\n");
    match code {
        400 | 413 | 422 => Failure::new(Code::Usage, message),
        401 | 403 => Failure::new(Code::Permission, message),
        404 => Failure::new(Code::NotFound, message),
        410 => Failure::new(Code::NotFound, message)
            .fix("ask another server, or see `kontiki restore --dry-run` for a backup"),
        409 | 507 => Failure::new(Code::Conflict, message),
        429 | 503 => Failure::new(Code::Unavailable, message),
        504 => Failure::new(Code::TimedOut, message)
            .fix("the request may still take effect; look before you repeat it"),
        _ => Failure::new(Code::Other, message),
    }
}

impl Resource {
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
        format!("{}.{}", self.plural, self.group).trim_end_matches('.').to_owned()
    }

    /// The path of the objects in a namespace, or of all.
    pub(super) fn path(&self, namespace: &str) -> String {
        let root = if self.group.is_empty() { "/api".to_owned() } else { format!("/apis/{}", self.group) };
        let within = if namespace.is_empty() { String::new() } else { format!("/namespaces/{namespace}") };
        format!("{root}/{}{within}/{}", self.version, self.plural)
    }

    fn is_called(&self, word: &str) -> bool {
        let (name, group) = word.split_once('.').map_or((word, None), |(name, group)| (name, Some(group)));
        (self.plural == name || self.names.iter().any(|own| own == name))
            && group.is_none_or(|group| group == self.group)
    }
}

impl Named {
    /// Finds the resource on a server that keeps a history.
    pub(super) async fn find(&self, api: &Api) -> Result<Target, Failure> {
        let (word, name) = match (self.resource.split_once('/'), &self.name) {
            (Some(both), None) => both,
            (_, name) => (&*self.resource, name.as_deref().unwrap_or_default()),
        };
        if [word, name, self.namespace.as_deref().unwrap_or_default()].iter().any(|part| part.contains('/')) {
            return Err(Failure::new(Code::Usage, "a name contains a slash")
                .fix("write RESOURCE NAME or RESOURCE/NAME"));
        }
        api.need_history().await?;
        let resource =
            api.resources().await?.into_iter().find(|resource| resource.is_called(&word.to_lowercase()));
        let resource = resource.ok_or_else(|| {
            Failure::new(Code::NotFound, format!("the cluster has no resource {word}"))
                .fix("list them with: kubectl api-resources")
        })?;
        let namespace =
            if resource.namespaced { self.namespace.as_deref().unwrap_or(api.namespace()) } else { "" };
        Ok(Target { resource, namespace: namespace.to_owned(), name: name.to_owned() })
    }

    /// As [`Self::find`], for a command that needs a name.
    pub(super) async fn find_one(&self, api: &Api) -> Result<Target, Failure> {
        let missing = || {
            Failure::new(Code::Usage, "the name of the object is missing")
                .fix("write RESOURCE NAME, such as: deployment web")
        };
        Some(self.find(api).await?).filter(|target| !target.name.is_empty()).ok_or_else(missing)
    }
}

impl Target {
    pub(super) fn path(&self) -> String {
        format!("{}/{}", self.resource.path(&self.namespace), self.name).trim_end_matches('/').to_owned()
    }
}
