//! `kontiki import`: the data of a first server from a cluster of kubeadm, k3s, RKE2 or k0s.

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use command::failure::{Failure, FailureCode};
use command::progress::ProgressReporter;
use json_tree::json;
use kontiki_cluster::config::cluster::ClusterFlags;
use kontiki_cluster::config::k3s::{self, K3sOptions};
use kontiki_cluster::config::own_url;
use kontiki_cluster::kubeconfig::{KubeconfigClient, KubeconfigOverrides};
use kontiki_migrate::etcd::encryption::EncryptionConfiguration;
use kontiki_migrate::import::{
    self, ImportFinding, ImportReport, ImportRequest, ImportSeverity, ImportSource, SourcePki,
};
use values::command_line;
use values::shell::{CommandLine, quoted};

use super::member::OutputFormat;
use super::table::{safe, table};

const K3S_CONFIG: &str = "/etc/rancher/k3s/config.yaml";

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("source").required(true).args(["file", "kubeconfig"])))]
pub(super) struct ImportArgs {
    /// A snapshot of etcd, or the SQLite file of k3s (server/db/state.db).
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Read the running cluster of this kubeconfig instead of a file.
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// Context in the kubeconfig; by default its current one.
    #[arg(long, conflicts_with = "file")]
    context: Option<String>,
    /// Directory with the CAs of the source and its service account signing key, so that kubeconfigs, kubelets and pods keep
    /// their access.
    #[arg(long, value_name = "DIR")]
    pki: Option<PathBuf>,
    /// The EncryptionConfiguration of the source.
    #[arg(long, value_name = "FILE")]
    encryption_config: Option<PathBuf>,
    /// Only read the source, and report what would not carry over.
    #[arg(long)]
    check: bool,
    /// Import although the report lists losses.
    #[arg(long)]
    accept_losses: bool,
    /// A setting of the running cluster, in place of what the source shows. May be given more than once.
    #[arg(long, value_name = "NAME=VALUE", value_parser = setting)]
    set: Vec<(String, String)>,
    /// The config.yaml of a server of k3s, for flags that the source does not show. --check also translates it, by default
    /// from /etc/rancher/k3s if the source is k3s.
    #[arg(long, value_name = "FILE")]
    k3s_config: Option<PathBuf>,
    /// Directory in which the data of the first server is created; by default the configured one, or /var/lib/kontiki.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
    #[command(flatten)]
    cluster: ClusterFlags,
}

fn setting(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    apiserver::check_setting(name, value).map(|()| (name.to_owned(), value.to_owned()))
}

impl ImportArgs {
    pub(super) fn run(self, progress: &ProgressReporter) -> Result<(), Failure> {
        let data_dir = own_url::data_dir(self.data_dir.as_deref())?;

        if !self.check {
            import::check_vacant(&data_dir)?;
        }

        let read = import::ImportedCluster::read(self.request()?, progress)?;
        let mut json = json!(read.report);
        let mut text = described(&read.report);

        if let Some(translated) = self.translated(&read.report)? {
            text += &format!(
                "\n\n# The configuration of k3s as /etc/kontiki/config.yaml:\n{}",
                translated.trim_end()
            );

            json["configuration"] = translated.into();
        }

        let losses = read
            .report
            .findings
            .iter()
            .filter(|finding| finding.level == ImportSeverity::Loss)
            .count();

        if losses > 0 && !self.accept_losses {
            self.output.print(&json, &text)?;

            return Err(Failure::new(
                FailureCode::Conflict,
                "the import would lose data; nothing was changed",
            )
            .why(format!("the report has {losses} entries with LOSS"))
            .fix("resolve them on the source, or pass --accept-losses"));
        }

        if self.check {
            progress
                .step("checking")
                .done("the source can be imported; nothing was changed");

            return self.output.print(&json, &text);
        }

        let flags: Vec<CommandLine> = read
            .report
            .server_flags
            .iter()
            .map(String::as_str)
            .map(for_shell)
            .collect();

        let step = progress.step("writing the store");

        let revision = match read.write(&data_dir) {
            Ok(revision) => revision,
            Err(failure) => {
                step.failed();
                return Err(failure);
            }
        };

        step.done("wrote the store and read it back");
        json["revision"] = revision.into();
        let dir = quoted(data_dir.display());

        let server = command_line!("kontiki server --no-agent --data-dir {}", dir);
        let command = safe(CommandLine::of_words([server].into_iter().chain(flags)).as_str());

        text += &format!(
            "\n\nimported to {dir}/server at revision {revision}\n\
             next: stop the old control plane, and start at its address: {command}\n\
             undo: stop this server, and start the old control plane"
        );

        self.output.print(&json, &text)
    }

    fn request(&self) -> Result<ImportRequest, Failure> {
        let source = match (&self.file, &self.kubeconfig) {
            (Some(file), _) => ImportSource::File(file.clone()),
            (None, kubeconfig) => {
                let overrides = KubeconfigOverrides {
                    context: self.context.as_deref(),
                    server: None,
                };

                ImportSource::Api(Box::new(KubeconfigClient::read(
                    kubeconfig.as_slice(),
                    overrides,
                )?))
            }
        };

        Ok(ImportRequest {
            source,
            encryption: self
                .encryption_config
                .as_deref()
                .map(EncryptionConfiguration::read)
                .transpose()?
                .unwrap_or_default(),
            pki: self.pki.as_deref().map(SourcePki::read).transpose()?,
            k3s: match &self.k3s_config {
                Some(file) => Some((file.display().to_string(), K3sOptions::read(file)?)),
                None => None,
            },
            cluster: self.cluster.clone(),
            settings: self.set.iter().cloned().collect(),
        })
    }

    /// The configuration of k3s, with the files of its folder `.d`, as one of Kontiki.
    fn translated(&self, report: &ImportReport) -> Result<Option<String>, Failure> {
        let is_present = |path: &&Path| path.exists() || path.with_added_extension("d").exists();

        let usual = report.is_k3s.then_some(Path::new(K3S_CONFIG)).filter(is_present);

        let Some(path) = self.k3s_config.as_deref().or(usual).filter(|_| self.check) else {
            return Ok(None);
        };

        Ok(Some(k3s::translate(&K3sOptions::read(path)?).to_string()))
    }
}

/// A flag whose value comes from the source.
fn for_shell(flag: &str) -> CommandLine {
    match flag.split_once('=') {
        Some((name, value)) => command_line!("{}={}", name, value),
        None => quoted(flag),
    }
}

fn described(report: &ImportReport) -> String {
    let ImportReport {
        release,
        source_revision,
        resources,
        cluster,
        settings,
        findings,
        ..
    } = report;

    let objects: usize = resources.values().sum();

    let head = format!(
        "Kubernetes {release} at revision {source_revision}: {objects} objects of {} resources",
        resources.len()
    );

    let fixed = cluster
        .named()
        .into_iter()
        .map(|(name, value)| vec![name.to_owned(), value]);

    let rows = fixed.chain(
        settings
            .iter()
            .map(|(name, value)| vec![name.clone(), value.clone()]),
    );

    let parts = [safe(&head), table(&["SETTING", "VALUE"], rows)];

    parts
        .into_iter()
        .chain(findings.iter().map(finding))
        .collect::<Vec<_>>()
        .join("\n\n")
}

/// Texts and names contain what users wrote.
fn finding(
    ImportFinding {
        level,
        topic,
        text,
        count,
        objects,
        ..
    }: &ImportFinding,
) -> String {
    let level = match level {
        ImportSeverity::Loss => "LOSS",
        ImportSeverity::Action => "ACTION",
        ImportSeverity::Note => "note",
    };

    let more = (*count > objects.len()).then(|| format!("and {} more", count - objects.len()));

    let names = objects
        .iter()
        .cloned()
        .chain(more)
        .map(|name| format!("\n          {}", safe(&name)));

    format!(
        "{level:<7} {topic}: {}{}",
        safe(text),
        names.into_iter().collect::<String>()
    )
}
