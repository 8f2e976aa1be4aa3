//! Plays the commands of the README and of each page in docs/, in their order, as a user types them.
//!
//! Each page is played as root on a separate machine (see `machine`) with an empty home directory, in a clone of the
//! repository. `page` describes how a page marks commands and their output. `PAGE=README.md` plays one page.

mod images;
mod machine;
mod outside;
mod page;
mod profiles;
mod runtime;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use tests::hosts::Hosts;
use tests::local::Local;

use crate::machine::Machine;
use crate::page::Step;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("tests/ is in the root")
}

/// The pages relative to the root.
fn pages() -> Vec<PathBuf> {
    let mut pages = Vec::new();
    for folder in ["docs", "docs/start", "docs/operate", "docs/reference", "docs/internals"] {
        let entries = std::fs::read_dir(root().join(folder)).expect(folder).flatten();
        pages.extend(entries.map(|entry| Path::new(folder).join(entry.file_name())));
    }
    pages.retain(|page| page.extension().is_some_and(|extension| extension == "md"));
    pages.push("README.md".into());
    pages.sort();
    if let Ok(only) = std::env::var("PAGE") {
        pages.retain(|page| *page == Path::new(&only));
        assert!(!pages.is_empty(), "there is no page {only}");
    }
    pages
}

#[test]
fn commands_of_the_documentation_work() {
    let pages: Vec<(PathBuf, Vec<Step>)> = pages()
        .into_iter()
        .map(|page| {
            let steps = page::read(&root().join(&page)).unwrap_or_else(|error| panic!("{error:#}"));
            (page, steps)
        })
        .collect();
    if let Some(reason) = Local::unfit().or_else(Hosts::unfit) {
        skipped::report!("commands of the documentation ({reason})");
        return;
    }
    let mut failed = Vec::new();
    for (page, steps) in pages.iter().filter(|(_, steps)| !steps.is_empty()) {
        if let Err(error) = play(page, steps) {
            failed.push(format!("{}: {error:#}", page.display()));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
}

/// Plays the steps of a page until one fails.
fn play(page: &Path, steps: &[Step]) -> Result<()> {
    let mut names: Vec<String> = Vec::new();
    for step in steps {
        if !names.contains(&step.machine) {
            names.push(step.machine.clone());
        }
    }
    let folder = tempfile::tempdir()?;
    let hosts = Hosts::make(names.len())?;
    let mut machines = BTreeMap::new();
    for (host, name) in names.into_iter().enumerate() {
        let shown = if name.is_empty() { "server" } else { &*name };
        let machine = Machine::start(&hosts, host, shown, &folder.path().join(shown))?;
        machines.insert(name, machine);
    }
    for step in steps {
        if let Some(reason) = &step.skipped {
            eprintln!("{}:{}: not played: {reason}", page.display(), step.line);
            continue;
        }
        if step.is_lost {
            machines.remove(&step.machine);
            continue;
        }
        let machine = machines.get_mut(&step.machine).context("a machine for each name")?;
        machine.play(step).with_context(|| format!("line {}:\n{}\n", step.line, step.script))?;
    }
    Ok(())
}
