//! Applies the manifests of all projects to Kontiki and to upstream's API server, and compares the objects in their answers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use regex::Regex;
use serde_json::Value;
use tests::upstream::UpstreamControlPlane;

use super::accepted::entries;
use super::stage::OperatorCluster;

/// What other objects need.
const FIRST: [&str; 2] = ["Namespace", "CustomResourceDefinition"];

/// What would refuse other objects as long as the pods of its project do not run. It is sent as a dry run.
const GUARDS: [&str; 5] = [
    "ValidatingWebhookConfiguration",
    "MutatingWebhookConfiguration",
    "ValidatingAdmissionPolicyBinding",
    "MutatingAdmissionPolicyBinding",
    "APIService",
];

/// Values that each server chooses anew, as JSON pointers. Only their presence is compared.
const CHOSEN: &str = r"^/metadata/(uid|resourceVersion|creationTimestamp|managedFields/\d+/time)$|controller-uid$|^/spec/(clusterIP|clusterIPs/\d+|ports/\d+/nodePort)$";

pub(crate) fn results(stage: &OperatorCluster, manifests: &Path, binaries: &Path) -> Result<()> {
    stage.enter()?;

    // Upstream takes its address from the default route. This one leads to a switch without other hosts.
    let route = Command::new("ip")
        .args(["route", "add", "default", "dev", "eth0"])
        .status()?;

    ensure!(route.success(), "cannot add a route");
    let upstream = UpstreamControlPlane::serve(binaries)?;
    let peer = format!("--kubeconfig={}", upstream.kubeconfig.display());

    let both = |flags: &[&str], text: &str| -> Result<[Vec<Value>; 2]> {
        let file = stage.folder.path().join("part.yaml");
        std::fs::write(&file, text)?;
        let file = file.display().to_string();

        let apply = [
            "apply",
            "--server-side",
            "--force-conflicts",
            "-o",
            "json",
            "--show-managed-fields",
            "-f",
            &file,
        ];

        let answer = |server: &[&str]| -> Result<Vec<Value>> {
            let mut answer: Value = serde_json::from_str(&stage.kubectl(&[&apply, flags, server].concat())?)?;

            let items = answer
                .get_mut("items")
                .and_then(Value::as_array_mut)
                .map(std::mem::take);

            Ok(items.unwrap_or_else(|| vec![answer]))
        };

        Ok([
            answer(&[]).context("Kontiki")?,
            answer(&[&peer]).context("upstream")?,
        ])
    };

    let chosen = Regex::new(CHOSEN)?;
    let mut differences = Vec::new();
    let mut count = 0;
    let files = entries(&manifests.to_owned())?;

    let texts = files
        .iter()
        .map(std::fs::read_to_string)
        .collect::<Result<Vec<_>, _>>()?;

    let [first, others, guards] = split(&texts)?;
    both(&[], &namespaces(&others)?)?;

    for (flags, text) in [(&[][..], first), (&[], others), (&["--dry-run=server"], guards)] {
        let [ours, theirs] = both(flags, &text)?;

        ensure!(
            ours.len() == theirs.len(),
            "{} objects, but upstream answers with {}",
            ours.len(),
            theirs.len()
        );

        count += ours.len();
        differences.extend(ours.iter().zip(&theirs).flat_map(|pair| compare(pair, &chosen)));

        stage.wait(&[
            "--for=condition=Established",
            "customresourcedefinitions",
            "--all",
            &peer,
        ])?;
    }

    eprintln!(
        "{count} objects of {} projects, {} differences",
        files.len(),
        differences.len()
    );

    ensure!(differences.is_empty(), "{}", differences.join("\n"));
    Ok(())
}

/// The documents in the order in which they are applied: [`FIRST`], the others, and [`GUARDS`].
fn split(texts: &[String]) -> Result<[String; 3]> {
    let border = Regex::new(r"(?m)^---.*$")?;
    let kind = Regex::new(r#"(?m)^kind: "?(\w+)"#)?;
    let mut parts = [const { String::new() }; 3];

    for document in texts.iter().flat_map(|text| border.split(text)) {
        let Some(found) = kind.captures(document) else {
            continue;
        };

        let part = if FIRST.contains(&&found[1]) {
            0
        } else {
            1 + usize::from(GUARDS.contains(&&found[1]))
        };

        parts[part].extend(["\n---\n", document]);
    }

    Ok(parts)
}

/// The namespaces that the documents expect.
fn namespaces(text: &str) -> Result<String> {
    let named = Regex::new(r#"(?m)^  namespace: "?([a-z-]+)"?$"#)?;

    let names: BTreeSet<String> = named
        .captures_iter(text)
        .map(|found| found[1].to_owned())
        .collect();

    Ok(names
        .iter()
        .map(|name| format!("---\n{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}}}}}\n"))
        .collect())
}

fn compare((ours, theirs): (&Value, &Value), chosen: &Regex) -> Vec<String> {
    let [own, other] = [ours, theirs].map(|object| {
        let mut found = BTreeMap::new();
        leaves(object, String::new(), &mut found);
        found
    });

    let paths: BTreeSet<&String> = own.keys().chain(other.keys()).collect();

    let differs = |path: &&String| match (own.get(*path), other.get(*path)) {
        (Some(own), Some(other)) => own != other && !chosen.is_match(path),
        _ => true,
    };

    let line = |path: &String| {
        let [own, other] =
            [&own, &other].map(|side| side.get(path).map_or("nothing".to_owned(), ToString::to_string));

        format!(
            "{} {} {path}: {own}, upstream {other}",
            ours["kind"], ours["metadata"]["name"]
        )
    };

    paths.into_iter().filter(differs).map(line).collect()
}

/// Adds the scalars and the empty collections of a tree, by their JSON pointers.
fn leaves<'a>(tree: &'a Value, path: String, found: &mut BTreeMap<String, &'a Value>) {
    match tree {
        Value::Object(fields) if !fields.is_empty() => {
            fields
                .iter()
                .for_each(|(name, value)| leaves(value, format!("{path}/{name}"), found));
        }
        Value::Array(items) if !items.is_empty() => {
            items
                .iter()
                .enumerate()
                .for_each(|(at, value)| leaves(value, format!("{path}/{at}"), found));
        }
        _ => drop(found.insert(path, tree)),
    }
}
