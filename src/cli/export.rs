//! `kontiki export`: the whole cluster for upstream's control plane, or namespaces as manifests.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::PathBuf;

use api_objects::tree::{at, list_at, str_at};
use clap::Subcommand;
use command::failure::{Failure, FailureCode, FailureContext};
use json_tree::{Value, json};
use kontiki_cluster::config::own_url;
use kontiki_migrate::etcd::client::EtcdFlags;
use kontiki_migrate::etcd::encryption::EncryptionConfiguration;
use kontiki_migrate::export::{self, ExportReport, manifests};
use values::command_line;
use values::shell::{CommandLine, quoted};

use super::api::{PreferredResource, UserClient};
use super::connection::ApiFlags;
use super::member::OutputFormat;
use super::table::safe;

#[derive(Debug, Subcommand)]
pub(super) enum ExportVerb {
    /// Write the data of a stopped server as a snapshot of etcd, with the CAs and keys.
    Etcd {
        /// Directory to create. It grants full control of the cluster.
        dir: PathBuf,
        /// Data directory of the stopped server; by default the configured one, or /var/lib/kontiki.
        #[arg(long)]
        data_dir: Option<PathBuf>,
        /// The EncryptionConfiguration that kube-apiserver will have. Without it, Secrets are not encrypted.
        #[arg(long, value_name = "FILE")]
        encryption_config: Option<PathBuf>,
        #[command(flatten)]
        running: EtcdFlags,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
        output: OutputFormat,
    },
    /// Print the objects of namespaces, with their Secrets, as YAML that another cluster accepts.
    Manifests {
        /// Namespace to export. May be given more than once.
        #[arg(short, long, required = true, value_delimiter = ',', value_parser = namespace)]
        namespace: Vec<String>,
        #[command(flatten)]
        api: ApiFlags,
    },
}

pub(super) fn namespace(text: &str) -> Result<String, String> {
    apiserver::label_names::subdomain_problems(text)
        .into_iter()
        .next()
        .map_or(Ok(text.to_owned()), Err)
}

impl ExportVerb {
    pub(super) fn run(self) -> Result<(), Failure> {
        match self {
            Self::Etcd {
                dir,
                data_dir,
                encryption_config,
                running,
                output,
            } => {
                let data_dir = own_url::data_dir(data_dir.as_deref())?;

                let encryption = encryption_config
                    .as_deref()
                    .map(EncryptionConfiguration::read)
                    .transpose()?
                    .unwrap_or_default();

                let dir: PathBuf = dir.components().collect();

                let report = command::process::run(async {
                    export::to_etcd(
                        &data_dir.join("server"),
                        &dir,
                        &encryption,
                        running.connect().await?,
                    )
                    .await
                })?;

                output.print(&json!(report), &described(&report, &quoted(dir.display())))
            }
            Self::Manifests { namespace, api } => api.run(async |api| {
                let text = documents(api, namespace.into_iter().collect::<BTreeSet<_>>()).await?;

                // The encoder has escaped what could control a terminal, and the text must not change.
                std::io::stdout()
                    .write_all(text.as_bytes())
                    .step("cannot write to stdout")
            }),
        }
    }
}

fn described(report: &ExportReport, dir: &CommandLine) -> String {
    let ExportReport {
        objects,
        revision,
        endpoint,
        api_server_flags,
        controller_manager_flags,
        warnings,
    } = report;

    let warnings: String = warnings.iter().map(|warning| format!("! {warning}\n")).collect();

    let first = match endpoint {
        Some(url) => format!("use the etcd that has them: --etcd-servers={url}"),
        None => command_line!(
            "etcdutl snapshot restore {}/{} --data-dir /var/lib/etcd",
            dir,
            export::SNAPSHOT
        )
        .into(),
    };

    format!(
        "wrote {objects} objects of revision {revision} to {dir}\n{warnings}next:\n  \
         {first}\n  \
         give kube-apiserver the keys in {dir}/pki, and: {}\n  \
         give kube-controller-manager: {}",
        api_server_flags.join(" "),
        controller_manager_flags.join(" "),
    )
}

/// Reports on stderr what is left out.
async fn documents(api: &UserClient, namespaces: BTreeSet<String>) -> Result<String, Failure> {
    let mut resources = api.resources().await?;

    resources.retain(|resource| {
        resource.namespaced && resource.plural != "events" && resource.group != "metrics.k8s.io"
    });

    let mut objects = Vec::new();
    let mut custom = BTreeSet::<String>::new();

    for namespace in &namespaces {
        let found = api
            .quietly(&format!("/api/v1/namespaces/{namespace}"), &[], super::api::JSON)
            .await;

        let is_missing = |failure: &Failure| failure.is(FailureCode::NotFound);

        objects.push(found.map_err(|failure| match is_missing(&failure) {
            true => failure.fix("list them with: kubectl get namespaces"),
            false => failure,
        })?);

        for resource in &resources {
            let listed = list(api, resource, namespace).await?;

            let is_custom =
                !listed.is_empty() && !apiserver::has_resource(&resource.group, &resource.version, None);

            custom.extend(is_custom.then(|| resource.qualified()));
            objects.extend(listed);
        }
    }

    let selecting = objects
        .iter()
        .filter(|object| object["kind"] == "Service" && at(object, "spec.selector").is_some());

    let selecting: BTreeSet<(String, String)> = selecting.map(name).collect();

    // Older controllers do not label the Endpoints that they write.
    objects.retain(|object| object["kind"] != "Endpoints" || !selecting.contains(&name(object)));
    let mut omitted: BTreeMap<&str, usize> = BTreeMap::new();

    objects.retain(|object| {
        manifests::omission(object)
            .inspect(|reason| *omitted.entry(*reason).or_default() += 1)
            .is_none()
    });

    omitted
        .iter()
        .for_each(|(reason, count)| eprintln!("left out {count} objects: {reason}"));

    custom.iter().for_each(|name| {
        eprintln!(
            "warning: the other cluster needs the definition of {}",
            safe(name)
        )
    });

    if objects
        .iter()
        .any(|object| object["kind"] == "PersistentVolumeClaim")
    {
        eprintln!("warning: claims get new, empty volumes on the other cluster");
    }

    super::apply::sort(&mut objects);
    objects.iter_mut().for_each(manifests::clean);

    Ok(objects
        .iter()
        .map(|object| format!("---\n{}", apiserver::transfer::yaml(object)))
        .collect())
}

fn name(object: &Value) -> (String, String) {
    (
        str_at(object, "metadata.namespace").to_owned(),
        str_at(object, "metadata.name").to_owned(),
    )
}

/// The objects of a resource, each with its API version and kind.
async fn list(
    api: &UserClient,
    resource: &PreferredResource,
    namespace: &str,
) -> Result<Vec<Value>, Failure> {
    let mut objects = Vec::new();
    let mut token = String::new();

    loop {
        let query = [("limit", "250"), ("continue", token.as_str())];

        let page = api
            .quietly(&resource.path(namespace), &query, super::api::JSON)
            .await?;

        for mut object in list_at(&page, "items")
            .iter()
            .filter(|item| item.is_object())
            .cloned()
        {
            if object["kind"].is_null() {
                object["apiVersion"] = page["apiVersion"].clone();

                object["kind"] = str_at(&page, "kind")
                    .strip_suffix("List")
                    .unwrap_or_default()
                    .into();
            }

            objects.push(object);
        }

        token = str_at(&page, "metadata.continue").to_owned();

        if token.is_empty() {
            return Ok(objects);
        }
    }
}
