//! Every object of the published manifests and charts is accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};

use super::stage::OperatorCluster;

/// What a project may install that refuses the objects of others as long as its pods do not run.
const GUARDS: &str = "validatingwebhookconfigurations,mutatingwebhookconfigurations,\
                      validatingadmissionpolicybindings,mutatingadmissionpolicybindings";

/// Projects whose definitions others use. They are applied first.
const COMMON: [&str; 3] = ["cert-manager", "gateway-api", "prometheus-operator"];

/// Applies the manifests of all projects with kubectl. Some need the definitions of other projects: they are applied
/// again until nothing changes.
pub(crate) fn manifests(stage: &mut OperatorCluster) -> Result<()> {
    let only = std::env::var("PROJECT").ok();
    let files = entries(&stage.projects.join("manifests"))?;

    let names = files
        .iter()
        .filter_map(|file| Some(file.file_stem()?.to_str()?.to_owned()));

    let mut left: Vec<String> = names
        .filter(|name| only.as_ref().is_none_or(|only| only == name))
        .collect();

    left.sort_by_key(|project| !COMMON.contains(&project.as_str()));
    create_namespaces(stage, &left)?;
    let mut refused = BTreeMap::new();

    loop {
        let again = left
            .iter()
            .filter_map(|project| match accepted(stage, |stage| stage.install(project)) {
                Ok(()) => None,
                Err(error) => Some((project.clone(), error.to_string())),
            });

        let again: BTreeMap<String, String> = again.collect();

        if again.is_empty() {
            return Ok(());
        }

        let text: Vec<String> = again
            .iter()
            .map(|(project, why)| format!("{project}: {why}"))
            .collect();

        ensure!(again != refused, "refused:\n{}", text.join("\n"));
        left = again.keys().cloned().collect();
        refused = again;
    }
}

/// Creates the namespaces that the objects of the manifests name. Many manifests expect them to exist.
fn create_namespaces(stage: &OperatorCluster, projects: &[String]) -> Result<()> {
    let mut names = BTreeSet::new();

    for project in projects {
        let text = std::fs::read_to_string(stage.manifest(project))?;

        let named = text
            .lines()
            .filter_map(|line| line.trim().strip_prefix("namespace: "));

        let named = named.map(|name| name.trim_matches(['\'', '"']));

        // Texts in a ConfigMap can contain variables instead of names.
        let is_name = |name: &&str| {
            name.chars()
                .all(|letter| letter.is_ascii_lowercase() || letter == '-')
        };

        names.extend(named.filter(is_name).map(str::to_owned));
    }

    if names.is_empty() {
        return Ok(());
    }

    let list = names
        .iter()
        .map(|name| format!("---\napiVersion: v1\nkind: Namespace\nmetadata: {{name: {name}}}\n"));

    stage.apply(&list.collect::<String>()).map(drop)
}

/// Installs something, and creates the namespaces that it expects.
fn accepted(stage: &OperatorCluster, install: impl Fn(&OperatorCluster) -> Result<String>) -> Result<()> {
    let mut installed = install(stage);

    if let Err(error) = &installed {
        let words = error.to_string();

        let names = words
            .lines()
            .filter_map(|line| line.split_once("namespaces \"")?.1.split_once("\" not found"));

        let missing: BTreeSet<&str> = names.map(|(namespace, _)| namespace).collect();

        for namespace in &missing {
            // The manifest itself may have created it after the objects that need it.
            let _ = stage.kubectl(&["create", "namespace", namespace]);
        }

        if !missing.is_empty() {
            installed = install(stage);
        }
    }

    stage.kubectl(&["delete", GUARDS, "--all"])?;
    installed.map(drop)
}

/// Installs all charts with helm.
pub(crate) fn charts(stage: &mut OperatorCluster) -> Result<()> {
    let mut refused = Vec::new();

    for chart in entries(&stage.projects.join("charts"))? {
        let name = chart
            .file_name()
            .and_then(|name| name.to_str())
            .context("a name")?
            .to_owned();

        let path = chart.display().to_string();

        // Hooks run pods, and this cluster has no node.
        let install = [
            "upgrade",
            "--install",
            &name,
            &path,
            "-n",
            &name,
            "--create-namespace",
            "--no-hooks",
        ];

        if let Err(error) = accepted(stage, |stage| stage.helm(&install)) {
            refused.push(format!("{error:#}"));
        }
    }

    ensure!(refused.is_empty(), "refused:\n{}", refused.join("\n"));
    Ok(())
}

pub(crate) fn entries(folder: &PathBuf) -> Result<Vec<PathBuf>> {
    let read = std::fs::read_dir(folder).with_context(|| format!("reading {}", folder.display()))?;
    let mut paths = read.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    paths.sort();
    ensure!(!paths.is_empty(), "{} is empty", folder.display());
    Ok(paths)
}
