//! Plays every story with every supported kubectl (on a node with the oldest and the newest version), and checks that
//! docs/internals/testing.md lists every story. No write of a component may be refused meanwhile.
//!
//! Without `KONTIKI_FULL`, the older versions share the stories, and the newest plays all of them.
//!
//! `STORY=get` plays one story, `KUBECTL=1.27` uses one version, and `UPDATE=1` rewrites the transcripts.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tests::audit;
use tests::cluster::{DevServer, KUBECTLS, KUBECTLS_ON_A_NODE, kubectl};
use tests::local::{LocalCluster, free_port};
use tests::transcript::{Shell, Story};
use tests::upstream::{self, UpstreamControlPlane};

/// The stories on a node in which kubectl's versions speak different protocols.
const STREAMING: [&str; 6] = ["cp", "debug", "exec", "logs", "port-forward", "run"];

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("nodes/stories")
}

fn stories(on: &str) -> Vec<(PathBuf, Story)> {
    let only = std::env::var("STORY").ok();

    let mut files: Vec<PathBuf> = std::fs::read_dir(folder())
        .expect("tests/nodes/stories")
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();

    files.sort();

    files
        .into_iter()
        .map(|file| {
            let story = Story::parse(&std::fs::read_to_string(&file).expect("a readable story"));
            (file, story)
        })
        .filter(|(_, story)| story.on == on && only.as_ref().is_none_or(|only| *only == story.name))
        .collect()
}

/// Returns whether transcripts are rewritten, and the kubectl versions to use: the given ones or that of `KUBECTL`.
fn plan(given: &[&'static str]) -> (bool, Vec<&'static str>) {
    let mut versions = match std::env::var("KUBECTL") {
        Ok(only) => KUBECTLS.into_iter().filter(|version| *version == only).collect(),
        Err(_) => given.to_vec(),
    };

    assert!(!versions.is_empty(), "KUBECTL must be one of {KUBECTLS:?}");

    // The newest first, because its output is the expected one.
    versions.reverse();
    (std::env::var_os("UPDATE").is_some(), versions)
}

/// The stories of one version. The start of kubectl is most of their cost, so only the long form plays all combinations.
fn stories_of(version: &str, on: &str) -> Vec<(PathBuf, Story)> {
    let mut all = stories(on);
    let older = &KUBECTLS[..KUBECTLS.len() - 1];
    let is_whole = ["KONTIKI_FULL", "KUBECTL", "STORY", "UPDATE"]
        .iter()
        .any(|name| std::env::var_os(name).is_some());

    let Some(turn) = older.iter().position(|other| *other == version) else {
        return all;
    };

    if is_whole {
        return all;
    }

    if on == "node" {
        all.retain(|(_, story)| STREAMING.contains(&story.name.as_str()));
        return all;
    }

    all.into_iter().skip(turn).step_by(older.len()).collect()
}

/// Plays the stories with one kubectl. Each story begins with a cluster in its initial state and removes its objects.
fn play(
    version: &str,
    kubeconfig: &Path,
    stories: Vec<(PathBuf, Story)>,
    environment: &[(&str, String)],
    update: bool,
) -> Result<Vec<String>> {
    let scratch = tempfile::tempdir()?;
    let tools = kubectl(version, scratch.path())?;
    let newest = KUBECTLS.last() == Some(&version);
    let mut differences = Vec::new();

    for (file, mut story) in stories {
        let folder = scratch.path().join(&story.name);
        std::fs::create_dir_all(&folder)?;

        let shell = Shell {
            tools: &tools,
            version,
            kubeconfig,
            folder: &folder,
            environment,
        };

        let found = story.play(&shell, update, newest);

        if update && !found.is_empty() {
            std::fs::write(&file, story.print()).context("rewriting a story")?;
        }

        differences.extend(
            found
                .into_iter()
                .map(|difference| format!("{} with kubectl {version}\n{difference}", story.name)),
        );
    }

    Ok(differences)
}

/// Plays the stories with all versions at the same time, because they mostly wait. Transcripts are rewritten one by one.
fn with_each(versions: &[&str], update: bool, play: impl Fn(&str) -> Vec<String> + Sync) -> Vec<String> {
    if update {
        return versions.iter().flat_map(|version| play(version)).collect();
    }

    let play = &play;

    std::thread::scope(|scope| {
        let played: Vec<_> = versions
            .iter()
            .map(|version| scope.spawn(move || play(version)))
            .collect();

        played
            .into_iter()
            .flat_map(|version| version.join().expect("a version plays"))
            .collect()
    })
}

/// With the newest kubectl. An update takes all versions, because it compares the others with the newest.
#[test]
fn stories_without_a_node() {
    let first = if std::env::var_os("UPDATE").is_some() {
        0
    } else {
        KUBECTLS.len() - 1
    };

    play_without_a_node(&KUBECTLS[first..]);
}

#[test]
fn stories_with_older_kubectls() {
    if ["UPDATE", "KUBECTL"]
        .iter()
        .any(|name| std::env::var_os(name).is_some())
    {
        return skipped::report!("UPDATE and KUBECTL apply to stories_without_a_node");
    }

    play_without_a_node(&KUBECTLS[..KUBECTLS.len() - 1]);
}

fn play_without_a_node(versions: &[&'static str]) {
    let (update, versions) = plan(versions);

    let with = |version: &str| {
        let logs = tempfile::tempdir().expect("a folder");
        let log = logs.path().join("audit.log");
        let dev = DevServer::start(&["--audit-log-path", &log.display().to_string()]).expect("kontiki dev");
        let mut found =
            play(version, &dev.kubeconfig, stories_of(version, "dev"), &[], update).expect("stories play");

        // The log is complete once the server has ended.
        drop(dev);
        found.extend(audit::refused_writes(logs.path()).expect("an audit log"));
        found
    };

    let differences = with_each(&versions, update, with);
    assert!(update || differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn next_kubectl_plays_the_stories_with_and_without_the_preview() {
    const NEXT: &str = "1.37";

    let with = |preview: &str| {
        let dev = DevServer::start(&[]).expect("kontiki dev");
        let scratch = tempfile::tempdir().expect("a folder");

        if !preview.is_empty() {
            let mut create =
                std::process::Command::new(kubectl(NEXT, scratch.path()).expect("kubectl").join("kubectl"));

            create.args([
                "create",
                "-n",
                "kube-system",
                "configmap",
                "kontiki-settings",
                &format!("--from-literal=preview={preview}"),
            ]);

            assert!(
                create
                    .env("KUBECONFIG", &dev.kubeconfig)
                    .status()
                    .expect("kubectl runs")
                    .success()
            );
        }

        let found = play(NEXT, &dev.kubeconfig, stories("dev"), &[], false).expect("stories play");

        found
            .iter()
            .map(|difference| format!("preview={preview}: {difference}"))
            .collect()
    };

    let differences = with_each(&["", NEXT], false, with);

    // The stories are recorded without the field `protocol` of 1.37, and without the default of MaxUnavailableStatefulSet.
    let additions = [
        (
            "explain",
            "      scheme\t",
            "      protocol\t<string>\n      enum: HTTP1, HTTP2\n",
        ),
        ("statefulset", r#""partition""#, r#""maxUnavailable":1,"#),
    ];

    assert_eq!(differences.len(), additions.len(), "{}", differences.join("\n"));

    for (difference, (story, place, added)) in differences.iter().zip(additions) {
        assert!(
            difference.starts_with(&format!("preview={NEXT}: {story} ")),
            "{difference}"
        );

        let (_, outputs) = difference.split_once("--- want\n").expect("the recorded output");
        let (recorded, got) = outputs.split_once("--- got\n").expect("the present output");

        assert_eq!(
            got.trim(),
            recorded.replace(place, &format!("{added}{place}")).trim()
        );
    }
}

#[test]
fn stories_on_upstream() {
    let Some(binaries) = upstream::folder() else {
        skipped::report!("stories on upstream (the variable UPSTREAM is not set)");
        return;
    };

    let peer = UpstreamControlPlane::start(&binaries).expect("upstream's control plane");
    let differences = play("1.36", &peer.kubeconfig, stories("dev"), &[], false).expect("stories play");
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// The first tier of `./x test` has only this story with a node.
#[test]
fn the_example_runs_on_a_node() {
    play_on_a_node("example", &["1.36"], |story| story.name == "web");
}

#[test]
fn stories_on_a_node() {
    play_on_a_node("stories", &KUBECTLS_ON_A_NODE, |_| true);
}

fn play_on_a_node(purpose: &str, versions: &[&'static str], is_wanted: fn(&Story) -> bool) {
    if let Some(reason) = LocalCluster::unfit() {
        skipped::report!("stories on a node ({reason})");
        return;
    }

    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples");
    let (update, versions) = plan(versions);

    // A cluster for each version: Events remain after their objects, so the next version would list them.
    let with = |version: &str| {
        let local = LocalCluster::create(&format!("{purpose}-{}", version.replace('.', "-")))
            .expect("kontiki local create");

        let environment = [
            ("OUTSIDE", local.outside()),
            // A free port, because each version forwards one.
            ("LOCAL", free_port().expect("a free port").to_string()),
            ("PUBLISHED", format!("http://127.0.0.1:{}", local.published)),
            ("EXAMPLES", examples.display().to_string()),
        ];

        let wanted = stories_of(version, "node")
            .into_iter()
            .filter(|(_, story)| is_wanted(story))
            .collect();

        let played = play(version, &local.kubeconfig, wanted, &environment, update);
        let refused = audit::refused_writes(&local.folder()).expect("an audit log");
        let left = local.delete().expect("kontiki local delete");

        assert!(
            left.is_empty(),
            "left after the deletion of the cluster:\n{}",
            left.join("\n")
        );

        played.expect("stories play").into_iter().chain(refused).collect()
    };

    let differences = with_each(&versions, update, with);
    assert!(update || differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn the_page_on_testing_lists_every_story() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/internals/testing.md");
    let page = std::fs::read_to_string(page).expect("docs/internals/testing.md");
    let mut missing = Vec::new();

    for (_, story) in ["dev", "node"].into_iter().flat_map(stories) {
        let row = format!("| {} | {} |", story.name, story.title);

        if !page.contains(&row) {
            missing.push(row);
        }
    }

    assert!(
        missing.is_empty(),
        "docs/internals/testing.md lacks these rows:\n{}",
        missing.join("\n")
    );
}
