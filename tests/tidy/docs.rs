//! Files, links, headings, variables, packages and tests that the documentation names exist, and every page is listed.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use regex::Regex;

use crate::{EDGES, files, package_name, read, root, shown};

/// Lines that cite the sources of other projects begin with this.
const CITATION: &str = "Read: ";

/// Extensions of source files. Only these may be named by their last components (`pod/phase.rs`). Other names without a
/// folder may be files of a user.
const SOURCES: &str = "rs|toml|py|go|tsv";

/// The page that is generated from the help of the program. Most of its variables are derived from the names of flags.
const GENERATED: &str = "docs/reference/commands.md";

#[test]
fn documents_name_files_that_exist() {
    let tree = Tree::read();
    check(&|page, line| tree.missing_files(page, line.text));
}

#[test]
fn documents_name_variables_that_are_read() {
    let variable = Regex::new(r"\bKONTIKI_[A-Z_]+\b").expect("a valid expression");

    let sources: Vec<String> = files(&root(), &|file| {
        file.extension()
            .is_none_or(|extension| extension == "rs" || extension == "py")
    })
    .iter()
    .chain(&files(&root().join(".ci"), &|_| true))
    .filter_map(|file| std::fs::read_to_string(file).ok())
    .collect();

    check(&|page, line| {
        if page == Path::new(GENERATED) {
            return Vec::new();
        }

        let named = variable.find_iter(line.text).map(|found| found.as_str());

        named
            .filter(|name| !sources.iter().any(|text| text.contains(name)))
            .map(str::to_owned)
            .collect()
    });
}

#[test]
fn documents_name_packages_and_tests_that_exist() {
    let packages: Vec<String> = EDGES.iter().map(|(folder, _)| package_name(folder)).collect();
    let tests: Vec<String> = EDGES.iter().flat_map(|(folder, _)| tests_of(folder)).collect();
    let option = Regex::new(r"\s(-p|--test) ([a-z0-9_-]+)").expect("a valid expression");

    check(&|_, line| {
        let commands = line.code().into_iter().filter(|span| span.contains("cargo "));
        let mut missing = Vec::new();

        for found in commands.flat_map(|span| option.captures_iter(span)) {
            let known = if &found[1] == "-p" { &packages } else { &tests };

            if !known.iter().any(|name| *name == found[2]) {
                missing.push(format!("{} {}", &found[1], &found[2]));
            }
        }

        missing
    });
}

#[test]
fn links_lead_to_headings_that_exist() {
    let mut wrong = Vec::new();

    for page in files(&root(), &|file| file.extension().is_some_and(|kind| kind == "md")) {
        for (target, anchor) in links(&page) {
            let has = |anchor: &String| anchors(&read(&target)).contains(anchor);

            if !target.exists() || anchor.as_ref().is_some_and(|anchor| !has(anchor)) {
                wrong.push(format!(
                    "{}: {}#{}",
                    shown(&page),
                    shown(&target),
                    anchor.unwrap_or_default()
                ));
            }
        }
    }

    assert!(
        wrong.is_empty(),
        "these links lead nowhere:\n{}",
        wrong.join("\n")
    );
}

/// The index links to each page or to its folder.
#[test]
fn every_page_is_listed() {
    let index = root().join("docs/README.md");
    let listed: Vec<_> = links(&index).into_iter().map(|(target, _)| target).collect();
    let mut missing = pages();

    missing.retain(|page| {
        let page = root().join(page);
        let folder = page.parent().expect("a file in a folder");
        !page.ends_with("README.md") && !listed.iter().any(|target| *target == page || target == folder)
    });

    assert!(
        missing.is_empty(),
        "add these pages to docs/README.md: {missing:?}"
    );
}

#[test]
fn derives_anchors_from_headings() {
    let text = "# crun and NVIDIA's runtimes\n```sh\n# a comment\n```\n### With `--cni none`\n#no heading";
    assert_eq!(anchors(text), ["crun-and-nvidias-runtimes", "with---cni-none"]);
}

#[test]
fn finds_missing_files() {
    let files = ["docs/cli.md", "src/cli.rs", "src/cli/dev.rs"];
    let tree = Tree::of(files.into_iter().map(PathBuf::from));
    let page = Path::new("docs/cli.md");

    let check =
        |line: &str, expected: &[&str]| assert_eq!(tree.missing_files(page, line), expected, "{line}");

    check(
        "See `src/cli.rs`, src/cli/*.rs and [this page](cli.md#flags).",
        &[],
    );

    check("See src/gone.rs.", &["src/gone.rs"]);
    check("See `src/cli/{dev,gone}.rs`.", &["src/cli/gone.rs"]);
    check("See `cli/dev.rs` and `cli/gone.rs`.", &["cli/gone.rs"]);

    check(
        "See [another](../src/gone.md) and [a site](https://example.org/docs/x).",
        &["../src/gone.md"],
    );

    check("The file is /usr/src/linux, ~/docs/notes or `token`.", &[]);
    check("Read: another project `src/gone.rs`", &[]);
}

/// A line of a page.
pub(super) struct Line<'a> {
    text: &'a str,
    /// Whether it is part of a code block.
    in_block: bool,
}

impl<'a> Line<'a> {
    /// The commands and names that are written as code.
    pub(super) fn code(&self) -> Vec<&'a str> {
        if self.in_block {
            vec![self.text]
        } else {
            self.text.split('`').skip(1).step_by(2).collect()
        }
    }
}

/// Runs a check on each line of the documentation; it returns the names that do not exist.
pub(super) fn check(missing: &dyn Fn(&Path, &Line<'_>) -> Vec<String>) {
    let mut wrong = Vec::new();

    for page in pages() {
        let mut in_block = false;

        for (number, text) in read(&root().join(&page)).lines().enumerate() {
            if text.starts_with("```") {
                in_block = !in_block;
            } else {
                let names = missing(&page, &Line { text, in_block });

                wrong.extend(
                    names
                        .iter()
                        .map(|name| format!("{}:{}: {name}", page.display(), number + 1)),
                );
            }
        }
    }

    assert!(
        wrong.is_empty(),
        "the documentation names what does not exist:\n{}",
        wrong.join("\n")
    );
}

fn pages() -> Vec<PathBuf> {
    let mut pages = files(&root().join("docs"), &|file| {
        file.extension().is_some_and(|kind| kind == "md")
    });

    pages.push(root().join("README.md"));
    pages.iter().map(|page| PathBuf::from(shown(page))).collect()
}

/// The lines of a page outside of code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut in_block = false;

    text.lines().filter(move |line| {
        in_block ^= line.trim_start().starts_with("```");
        !in_block
    })
}

/// The links of a page within the repository, each as an absolute path and perhaps an anchor.
fn links(page: &Path) -> Vec<(PathBuf, Option<String>)> {
    static LINK: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"\]\(([^)#\s:]*)(?:#([^)\s]+))?\)").expect("a valid expression"));

    let text = read(page);
    let found = prose(&text).flat_map(|line| LINK.captures_iter(line));

    found
        .map(|link| {
            let target = if link[1].is_empty() {
                page.to_owned()
            } else {
                page.with_file_name(&link[1])
            };

            (
                resolved(&target),
                link.get(2).map(|anchor| anchor.as_str().to_owned()),
            )
        })
        .collect()
}

/// The anchors that GitHub gives to the headings of a page.
fn anchors(text: &str) -> Vec<String> {
    let headings =
        prose(text).filter_map(|line| line.strip_prefix('#')?.trim_start_matches('#').strip_prefix(' '));

    let is_removed = |letter: char| !letter.is_alphanumeric() && !" -_".contains(letter);

    headings
        .map(|heading| heading.to_lowercase().replace(is_removed, "").replace(' ', "-"))
        .collect()
}

/// The test targets of a crate; the manifest of `tests` gives them names of its own.
fn tests_of(folder: &str) -> Vec<String> {
    let manifest = read(&root().join(folder).join("Cargo.toml"));

    let targets = manifest
        .split("[[test]]\n")
        .skip(1)
        .filter_map(|target| target.split('"').nth(1));

    let mut found: Vec<String> = targets.map(str::to_owned).collect();

    for entry in std::fs::read_dir(root().join(folder).join("tests"))
        .into_iter()
        .flatten()
        .flatten()
    {
        let stem = entry
            .path()
            .file_stem()
            .map(|stem| stem.to_string_lossy().into_owned());

        found.extend(stem);
    }

    found
}

/// The files and folders of the repository, relative to its root.
struct Tree {
    paths: BTreeSet<PathBuf>,
    /// A word that may be a path, and its first component.
    word: Regex,
    source: Regex,
    link: Regex,
}

impl Tree {
    fn read() -> Self {
        let files = files(&root(), &|_| true)
            .into_iter()
            .chain(files(&root().join(".ci"), &|_| true));

        Self::of(files.map(|file| PathBuf::from(shown(&file))))
    }

    fn of(files: impl Iterator<Item = PathBuf>) -> Self {
        let expression = |text: &str| Regex::new(text).expect("a valid expression");

        Self {
            paths: files
                .flat_map(|file| file.ancestors().map(Path::to_owned).collect::<Vec<_>>())
                .collect(),
            word: expression(r"(?:^|[^\w/.~$:-])((\.?[a-z][\w-]*)/[\w./{},*-]*)"),
            source: expression(&format!(r"^([\w-]+/)*[\w-]+\.({SOURCES})$")),
            link: expression(r"\]\(([^)#\s]+)[^)]*\)"),
        }
    }

    fn missing_files(&self, page: &Path, line: &str) -> Vec<String> {
        if line.starts_with(CITATION) {
            return Vec::new();
        }

        let mut missing = self.missing_paths(line);
        missing.extend(self.missing_sources(line));
        missing.extend(self.missing_links(page, line));
        missing
    }

    /// Words that begin with a folder of the root.
    fn missing_paths(&self, line: &str) -> Vec<String> {
        self.word
            .captures_iter(line)
            .filter(|found| self.paths.contains(Path::new(&found[2])))
            .flat_map(|found| alternatives(found[1].trim_end_matches(['.', ',', '/'])))
            .filter(|path| !self.exists(path))
            .collect()
    }

    /// Source files that are named by their last components.
    fn missing_sources(&self, line: &str) -> Vec<String> {
        let spans = line
            .split('`')
            .skip(1)
            .step_by(2)
            .filter(|span| self.source.is_match(span));

        let is_below_root = |span: &str| {
            span.split_once('/')
                .is_some_and(|(first, _)| self.paths.contains(Path::new(first)))
        };

        spans
            .filter(|span| !is_below_root(span) && !self.exists(span))
            .map(str::to_owned)
            .collect()
    }

    /// Targets of links, relative to the page.
    fn missing_links(&self, page: &Path, line: &str) -> Vec<String> {
        let targets = self.link.captures_iter(line).map(|found| found[1].to_owned());
        let folder = page.parent().unwrap_or(Path::new(""));

        targets
            .filter(|target| !target.contains("://") && !self.paths.contains(&resolved(&folder.join(target))))
            .collect()
    }

    /// Whether there is such a path. Source files may be named by their last components, and `*` is any part of a name.
    fn exists(&self, path: &str) -> bool {
        if path.contains('*') {
            let expression = format!("^{}$", regex::escape(path).replace(r"\*", "[^/]*"));
            let expression = Regex::new(&expression).expect("an escaped path is a valid expression");

            return self
                .paths
                .iter()
                .any(|known| expression.is_match(&known.to_string_lossy()));
        }

        self.paths.contains(Path::new(path))
            || (self.source.is_match(path) && self.paths.iter().any(|known| known.ends_with(path)))
    }
}

/// Replaces `..` by removing the folder before it.
fn resolved(path: &Path) -> PathBuf {
    let mut result = PathBuf::new();

    for part in path.components() {
        match part {
            std::path::Component::ParentDir => {
                result.pop();
            }
            std::path::Component::CurDir => {}
            part => result.push(part),
        }
    }

    result
}

/// `a/{b,c}.rs` names `a/b.rs` and `a/c.rs`.
fn alternatives(path: &str) -> Vec<String> {
    let Some((before, rest)) = path.split_once('{') else {
        return vec![path.to_owned()];
    };

    let Some((names, after)) = rest.split_once('}') else {
        return vec![path.to_owned()];
    };

    names
        .split(',')
        .map(|name| format!("{before}{name}{after}"))
        .collect()
}
