//! `kontiki image`: pushes images to a cluster without a registry, and lists and removes them.

use std::collections::BTreeSet;

use api_objects::images::{PATH, PushedImage, PushedImageList};
use clap::{Args, Subcommand, ValueEnum};
use command::failure::{Failure, FailureCode, FailureContext as _};
use command::process::run;
use command::progress::ProgressReporter;
use http::Method;
use hyper::body::Bytes;
use json_tree::json;
use kontiki_cluster::kubeconfig::ANSWER_MAX;
use kontiki_images::upload::{self, PushReport, PushStage, PushTransport, UploadBody};
use kontiki_images::{ContainerEngine, ImageArchive};
use netproxy::views::items;

use super::api::{JSON, UserClient};
use super::connection::ApiFlags;
use super::member::OutputFormat;
use super::table::{cell, safe, size, table, time};

#[derive(Debug, Subcommand)]
pub(super) enum ImageVerb {
    /// Send images to the cluster, so that the pods of a namespace can run them without a registry.
    Push(ImagePushArgs),
    /// List the pushed images that the pods of a namespace get.
    #[command(visible_alias = "ls")]
    List {
        /// List the images of every namespace.
        #[arg(short = 'A', long, conflicts_with = "namespace")]
        all_namespaces: bool,
        #[command(flatten)]
        common: ImageCommonFlags,
    },
    /// Remove pushed images. Running containers continue; new ones pull the name from its registry.
    #[command(visible_alias = "rm")]
    Remove {
        /// Names of images.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Remove the images that were pushed for all namespaces.
        #[arg(short = 'A', long, conflicts_with = "namespace")]
        all_namespaces: bool,
        #[command(flatten)]
        common: ImageCommonFlags,
    },
}

#[derive(Debug, Args)]
pub(super) struct ImagePushArgs {
    /// Archives or directories of `docker save`, `podman save` or in OCI layout, - for standard input, or names of images that
    /// Docker, Podman or containerd on this machine has.
    #[arg(required = true, value_name = "SOURCE")]
    sources: Vec<String>,
    /// Name for the image of the source, instead of its own. Of an archive with several images, it selects one.
    #[arg(long)]
    name: Option<String>,
    /// Take the images from this program; by default from the first one that has them.
    #[arg(long, value_enum, value_name = "PROGRAM")]
    from: Option<EngineFlag>,
    /// Push the images for the pods of all namespaces.
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    all_namespaces: bool,
    /// How often to try again in a row if a server or a node fails.
    #[arg(long, value_name = "COUNT", default_value_t = 6)]
    retries: u32,
    #[command(flatten)]
    common: ImageCommonFlags,
}

#[derive(Debug, Args)]
pub(super) struct ImageCommonFlags {
    /// Namespace; by default that of the context.
    #[arg(short, long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    namespace: Option<String>,
    #[command(flatten)]
    api: ApiFlags,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum EngineFlag {
    Docker,
    Podman,
    Containerd,
}

/// The images of one namespace of a cluster, or with an empty namespace those for all.
struct PushedImagesClient {
    api: UserClient,
    namespace: String,
}

impl ImageVerb {
    pub(super) fn run(self, progress: &ProgressReporter) -> Result<(), Failure> {
        match self {
            Self::Push(push) => push.run(progress),
            Self::List {
                all_namespaces,
                common,
            } => {
                let scope = common.connect(all_namespaces)?;
                let list: PushedImageList = parse(&run(scope.list(&scope.namespace))?)?;
                common.output.print(&json!(list), &listed(&list.items, &scope))
            }
            Self::Remove {
                names,
                all_namespaces,
                common,
            } => {
                let scope = common.connect(all_namespaces)?;
                let mut removed = Vec::new();
                let ended = run(scope.remove(&names, &mut removed));

                let line =
                    |image: &PushedImage| format!("{} removed from {}", safe(&image.name), scope.name());

                common.print_done(&removed, line, |image| json!(image), ended)
            }
        }
    }
}

impl ImagePushArgs {
    fn run(&self, progress: &ProgressReporter) -> Result<(), Failure> {
        if self.sources.len() > 1 && self.name.is_some() {
            return Err(
                Failure::new(FailureCode::Usage, "--name needs a single source").fix("push them one by one")
            );
        }

        if let Some(name) = self
            .name
            .as_ref()
            .filter(|name| name.is_empty() || name.contains('@'))
        {
            return Err(
                Failure::new(FailureCode::Usage, format!("cannot push under the name {name:?}"))
                    .fix("write --name REPOSITORY:TAG"),
            );
        }

        // Other commands take the name of a local cluster in this flag.
        let is_cluster = |name: &&String| {
            !name.contains([':', '/']) && kontiki_local::ExistingCluster::named(name).is_ok()
        };

        if self.common.api.local.is_none()
            && let Some(name) = self.name.as_ref().filter(is_cluster)
        {
            return Err(Failure::new(
                FailureCode::Usage,
                format!("--name names the image, but {name} is a local cluster"),
            )
            .fix(format!(
                "select the cluster with --local {name}, or name the image with --name {name}:latest"
            )));
        }

        let scope = self.common.connect(self.all_namespaces)?;
        let mut pushed = Vec::new();

        let ended = run(Box::pin(async {
            // An export can take minutes, so a cluster that cannot take images is noticed first. A user may push
            // without the permission to list.
            if let Err(failure) = scope.list(&scope.namespace).await
                && !failure.is(FailureCode::Permission)
            {
                return Err(scope.with_fix_for_namespace(failure));
            }

            for source in &self.sources {
                // The temporary copy of a source is removed with its images, before the next one is read.
                for image in self.read(source, progress)? {
                    let done = self.send(&scope, &image, progress).await?;
                    scope.warn(&done.image).await;
                    pushed.push((done, image.omitted));
                }
            }

            Ok(())
        }));

        let fields = |(done, omitted): &(PushReport, Vec<String>)| {
            let mut fields = json!(done.image);
            fields["layers"] = json!(done.layers);
            fields["sentLayers"] = json!(done.sent_layers);
            fields["sentBytes"] = json!(done.sent_bytes);
            fields["omittedPlatforms"] = json!(omitted);
            fields
        };

        self.common
            .print_done(&pushed, |(done, _)| summary(done, &scope), fields, ended)
    }

    fn read(
        &self,
        source: &str,
        progress: &ProgressReporter,
    ) -> Result<Vec<kontiki_images::VerifiedImage>, Failure> {
        let engine = self.from.map(|flag| match flag {
            EngineFlag::Docker => ContainerEngine::Docker,
            EngineFlag::Podman => ContainerEngine::Podman,
            EngineFlag::Containerd => ContainerEngine::Containerd,
        });

        let what = if source == "-" { "standard input" } else { source };
        let mut step = progress.step(&format!("reading {what}"));

        let mut show =
            |verb: &str, bytes: u64| step.update(&format!("{verb} {what}: {}", size(&bytes.into())));

        let read =
            ImageArchive::open(source, engine, &mut |bytes| show("reading", bytes)).and_then(|archive| {
                Ok((
                    archive.images(self.name.as_deref(), &mut |bytes| show("verifying", bytes))?,
                    archive,
                ))
            });

        let ((images, warnings), archive) = match read {
            Ok(read) => read,
            Err(failure) => {
                step.failed();
                return Err(failure);
            }
        };

        step.done(&format!("read and verified {}", archive.origin()));

        warnings
            .iter()
            .for_each(|warning| warn(&format!("{}: {warning}", archive.origin())));

        for image in images.iter().filter(|image| !image.omitted.is_empty()) {
            warn(&format!(
                "{} is pushed without its platforms {}",
                image.name,
                image.omitted.join(", ")
            ));
        }

        Ok(images)
    }

    async fn send(
        &self,
        scope: &PushedImagesClient,
        image: &kontiki_images::VerifiedImage,
        progress: &ProgressReporter,
    ) -> Result<PushReport, Failure> {
        let name = format!("sending {}", image.name);
        let mut step = progress.step(&name);

        let mut report = |stage: PushStage<'_>| match stage {
            PushStage::Sending { bytes, total } => {
                step.update(&format!(
                    "{name}: {} of {}",
                    size(&bytes.into()),
                    size(&total.into())
                ));
            }
            PushStage::Replicating => step.update(&format!("copying {} to a second node", image.name)),
            PushStage::Retrying(failure) => {
                let next = progress.step(&name);
                std::mem::replace(&mut step, next).failed();
                warn(&format!("{}; trying again", failure.summary()));
            }
        };

        let pushed = upload::push(scope, image, self.retries, &mut report).await;

        match &pushed {
            Ok(_) => step.done(&format!("sent {}", image.name)),
            Err(_) => step.failed(),
        }

        pushed
    }
}

impl ImageCommonFlags {
    fn connect(&self, all_namespaces: bool) -> Result<PushedImagesClient, Failure> {
        let api = self.api.connect()?;

        let namespace = if all_namespaces {
            ""
        } else {
            self.namespace.as_deref().unwrap_or(api.namespace())
        };

        Ok(PushedImagesClient {
            namespace: namespace.to_owned(),
            api,
        })
    }

    /// Prints what a command has done, also if it has failed afterwards.
    fn print_done<T>(
        &self,
        done: &[T],
        text: impl Fn(&T) -> String,
        fields: impl Fn(&T) -> json_tree::Value,
        ended: Result<(), Failure>,
    ) -> Result<(), Failure> {
        if !done.is_empty() {
            let all: Vec<_> = done.iter().map(fields).collect();

            self.output.print(
                &json!({"items": all}),
                &done.iter().map(text).collect::<Vec<_>>().join("\n"),
            )?;
        }

        ended
    }
}

impl PushedImagesClient {
    fn name(&self) -> String {
        match &*self.namespace {
            "" => "all namespaces".to_owned(),
            namespace => format!("the namespace {}", safe(namespace)),
        }
    }

    async fn list(&self, namespace: &str) -> Result<Vec<u8>, Failure> {
        let listed = self.api.send(PATH, &[("namespace", namespace)], JSON, None).await;
        let is_not_found = |failure: &Failure| failure.is(FailureCode::NotFound);

        // Without a namespace, only the endpoint can be missing.
        if listed.as_ref().is_err_and(is_not_found)
            && self.api.get(PATH, &[]).await.as_ref().is_err_and(is_not_found)
        {
            return Err(Failure::new(
                FailureCode::Skew,
                format!("{} takes no images", self.api.server()),
            )
            .why("it is another Kubernetes")
            .fix("select a cluster of Kontiki with --local, --context or --kubeconfig"));
        }

        listed
    }

    /// A list of images is not found only if its namespace is missing.
    fn with_fix_for_namespace(&self, failure: Failure) -> Failure {
        if !failure.is(FailureCode::NotFound) {
            return failure;
        }

        let create = values::command_line!("kubectl create namespace {}", self.namespace);

        failure.fix(format!(
            "create it first, or push for all namespaces with --all-namespaces: {create}"
        ))
    }

    async fn remove(&self, names: &[String], removed: &mut Vec<PushedImage>) -> Result<(), Failure> {
        let mut missing = None;

        for name in names {
            let query = [("name", name.as_str())];
            let body = upload::whole(Vec::new());

            let answer =
                tokio::time::timeout(ANSWER_MAX, self.send(Method::DELETE, PATH, &query, body)).await;

            let silent = |_| {
                Failure::new(
                    FailureCode::TimedOut,
                    format!("{} does not answer", self.api.server()),
                )
            };

            match answer.map_err(silent)? {
                Ok(image) => removed.push(parse(&image)?),
                Err(failure) if failure.is(FailureCode::NotFound) => {
                    if let Some(earlier) = missing.replace(failure) {
                        warn(&earlier.summary());
                    }
                }
                Err(failure) => return Err(failure),
            }
        }

        let Some(missing) = missing else { return Ok(()) };

        match self.list(&self.namespace).await {
            Err(skew) if skew.is(FailureCode::Skew) => Err(skew),
            _ => Err(missing
                .or_fix("see `kontiki image list`; an image for all namespaces needs --all-namespaces")),
        }
    }

    /// Says why a pushed image may be of less use than its user expects.
    async fn warn(&self, image: &PushedImage) {
        if let [only] = &image.nodes[..] {
            warn(&format!(
                "only {only} keeps {}; it is copied as soon as a second node can take it",
                image.name
            ));
        }

        let architectures: BTreeSet<_> = image
            .platforms
            .iter()
            .filter_map(|name| name.split('/').nth(1))
            .collect();

        let others = format!(
            "kubernetes.io/arch,kubernetes.io/arch notin ({})",
            architectures.into_iter().collect::<Vec<_>>().join(",")
        );

        // Many users may not list nodes.
        let nodes = self
            .api
            .quietly(
                "/api/v1/nodes",
                &[("labelSelector", &others), ("limit", "1")],
                JSON,
            )
            .await;

        if let Some(node) = nodes
            .as_ref()
            .ok()
            .and_then(|nodes| items(&nodes["items"]).first())
        {
            let architecture = cell(&node["metadata"]["labels"]["kubernetes.io/arch"]);
            let node = cell(&node["metadata"]["name"]);
            let platforms = image.platforms.join(", ");

            warn(&format!(
                "{} is for {platforms}, and cannot run on nodes with {architecture} such as {node}",
                image.name
            ));
        }
    }
}

impl PushTransport for PushedImagesClient {
    async fn send(
        &self,
        method: Method,
        path: &str,
        query: &[(&str, &str)],
        body: UploadBody,
    ) -> Result<Bytes, Failure> {
        let scope = if self.namespace.is_empty() {
            ("allNamespaces", "true")
        } else {
            ("namespace", &*self.namespace)
        };

        self.api
            .upload(method, path, &[&[scope], query].concat(), body)
            .await
    }
}

fn summary(
    PushReport {
        image,
        layers,
        sent_layers,
        sent_bytes,
    }: &PushReport,
    scope: &PushedImagesClient,
) -> String {
    let [sent, whole] = [*sent_bytes, image.size].map(|bytes| size(&bytes.into()));

    let lines = [
        format!("{} pushed to {}", image.name, scope.name()),
        format!("  digest      {}", image.digest),
        format!("  platforms   {}", image.platforms.join(", ")),
        format!(
            "  sent        {} of {layers} layers, {sent} of {whole}",
            sent_layers.len()
        ),
        format!("  kept on     {}", image.nodes.join(", ")),
    ];

    lines.map(|line| safe(&line)).join("\n")
}

fn listed(images: &[PushedImage], scope: &PushedImagesClient) -> String {
    if images.is_empty() {
        return format!(
            "no pushed images in {}",
            if scope.namespace.is_empty() {
                "the cluster".to_owned()
            } else {
                scope.name()
            }
        );
    }

    let rows = images.iter().map(|image| {
        vec![
            if image.namespace.is_empty() {
                "(all)".to_owned()
            } else {
                image.namespace.clone()
            },
            image.name.clone(),
            image
                .digest
                .trim_start_matches("sha256:")
                .chars()
                .take(12)
                .collect(),
            size(&image.size.into()),
            image.platforms.join(","),
            if image.nodes.is_empty() {
                "none".to_owned()
            } else {
                image.nodes.join(",")
            },
            time(&json!(image.pushed)),
            image.pushed_by.clone(),
        ]
    });

    table(
        &[
            "NAMESPACE",
            "NAME",
            "DIGEST",
            "SIZE",
            "PLATFORMS",
            "NODES",
            "PUSHED",
            "BY",
        ],
        rows,
    )
}

fn parse<T: serde::de::DeserializeOwned>(answer: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(answer).step("cannot read the answer of the server")
}

fn warn(text: &str) {
    eprintln!("warning: {}", safe(text));
}
