//! Plays the commands of the README and of each page in docs/, in their order, as a user types them.
//!
//! Each page is played as root on a separate machine (see `machine`) with an empty home directory, in a clone of the
//! repository. `page` describes how a page marks commands and their output, and how it continues on the machines of
//! another page. `PAGE=README.md` plays one page, after those that it continues. The pages in `stories` are no part of the
//! manual: they use its commands under load, or with servers that a reader does not need.

mod hidden;
mod images;
mod machine;
mod outside;
mod page;
mod profiles;
mod runbook;
mod runtime;
mod sample;
mod upgrade;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tests::hosts::Hosts;
use tests::local::LocalCluster;

use self::hidden::HiddenFunctions;
use self::machine::Machine;
use self::page::DocsPage;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .expect("tests/ is in the root")
}

/// The pages, in the order of their paths.
fn pages() -> Vec<DocsPage> {
    let mut paths = Vec::new();

    for folder in [
        "docs",
        "docs/start",
        "docs/operate",
        "docs/reference",
        "docs/internals",
        "tests/nodes/docs/stories",
    ] {
        let entries = std::fs::read_dir(root().join(folder)).expect(folder).flatten();
        paths.extend(entries.map(|entry| Path::new(folder).join(entry.file_name())));
    }

    paths.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    paths.push("README.md".into());
    paths.sort();

    paths
        .iter()
        .flat_map(|path| page::read(root(), path).unwrap_or_else(|error| panic!("{error:#}")))
        .collect()
}

/// Groups the pages that share their machines, each group in the order in which it is played.
fn sequences(pages: &[DocsPage]) -> Vec<Vec<&DocsPage>> {
    let next = |previous: &DocsPage| {
        pages
            .iter()
            .find(|page| page.after.as_ref() == Some(&previous.path))
    };

    let firsts = pages.iter().filter(|page| page.after.is_none());

    let sequences: Vec<Vec<&DocsPage>> = firsts
        .map(|first| std::iter::successors(Some(first), |page| next(page)).collect())
        .collect();

    for page in pages {
        let is_played = sequences.iter().flatten().any(|played| played.path == page.path);

        assert!(
            is_played,
            "{} follows a missing page, or one that another page follows",
            page.path.display()
        );
    }

    sequences
}

/// Without root, and before any machine starts.
#[test]
fn pages_can_be_played() {
    assert!(!sequences(&pages()).is_empty());
}

#[test]
fn no_hidden_step_does_the_work_of_the_reader() {
    let script = std::fs::read_to_string(root().join("tests/nodes/docs/prepare.sh")).expect("prepare.sh");
    let functions = HiddenFunctions::of(&script);

    let pages = pages();
    let errors = pages.iter().filter_map(|page| functions.check(page).err());
    let wrong: Vec<String> = errors.map(|error| error.to_string()).collect();

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn commands_of_the_documentation_work() {
    let pages = pages();
    let mut sequences = sequences(&pages);

    if let Some(only) = std::env::var_os("PAGE").map(PathBuf::from) {
        for sequence in &mut sequences {
            let position = sequence.iter().position(|page| page.path == only);
            sequence.truncate(position.map_or(0, |position| position + 1));
        }

        assert!(
            sequences.iter().any(|sequence| !sequence.is_empty()),
            "there is no page {}",
            only.display()
        );
    } else {
        for sequence in &mut sequences {
            let short = sequence.iter().take_while(|page| !page.is_long).count();
            sequence.truncate(short);
        }
    }

    if let Some(reason) = LocalCluster::unfit().or_else(Hosts::unfit) {
        skipped::report!("commands of the documentation ({reason})");
        return;
    }

    sequences.retain(|sequence| sequence.iter().any(|page| !page.steps.is_empty()));
    let errors = sequences.iter().filter_map(|sequence| play(sequence).err());
    let failed: Vec<String> = errors.map(|error| format!("{error:#}")).collect();
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
}

/// Plays the steps of the pages until one fails.
fn play(pages: &[&DocsPage]) -> Result<()> {
    let steps = || {
        pages
            .iter()
            .flat_map(|page| page.steps.iter().map(move |step| (page.path.display(), step)))
    };

    let mut names: Vec<String> = Vec::new();

    for (_, step) in steps() {
        if !names.contains(&step.machine) {
            names.push(step.machine.clone());
        }
    }

    let folder = tempfile::tempdir()?;
    let hosts = Hosts::make(names.len())?;
    let mut machines = BTreeMap::new();

    for (host, name) in names.into_iter().enumerate() {
        let machine = Machine::start(&hosts, host, &name, &folder.path().join(&name))?;
        machines.insert(name, machine);
    }

    for (page, step) in steps() {
        if let Some(reason) = &step.skipped {
            eprintln!("{page}:{}: not played: {reason}", step.line);
            continue;
        }

        if step.is_lost {
            machines.remove(&step.machine);
            continue;
        }

        let machine = machines
            .get_mut(&step.machine)
            .context("a machine for each name")?;

        machine
            .play(step)
            .with_context(|| format!("{page}:{}:\n{}\n", step.line, step.script))?;
    }

    Ok(())
}
