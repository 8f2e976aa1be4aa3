//! Upstream's recorded answers in `answers/`, and the accepted differences with their reasons in `accepted.tsv`.
//!
//! There is one gzip file for each resource, with lines of JSON in the form `[CASE, ANSWER]`. For an accepted object,
//! only the hash is recorded. To see the objects, run the program with upstream.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;

use anyhow::{Context as _, Result};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use regex::Regex;

use crate::bases::Suite;
use crate::round::Answered;

/// A row of `accepted.tsv`: a pattern of cases that may differ, and the reason.
pub struct Accepted {
    cases: Regex,
    pub reason: String,
    /// The first column of the row.
    pub pattern: String,
}

impl Accepted {
    /// Whether the pattern matches a case.
    pub fn covers(&self, id: &str) -> bool {
        self.cases.is_match(id)
    }
}

pub fn accepted(suite: Suite) -> Result<Vec<Accepted>> {
    let text = std::fs::read_to_string(suite.folder().join("accepted.tsv"))?;

    let rows = text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));

    rows.map(|row| {
        let (pattern, reason) = row
            .split_once('\t')
            .with_context(|| format!("two columns in {row}"))?;

        let cases = Regex::new(&format!("^(?:{pattern})$"))?;

        Ok(Accepted {
            cases,
            reason: reason.to_owned(),
            pattern: pattern.to_owned(),
        })
    })
    .collect()
}

/// Records upstream's answers without the objects, and removes the files of resources that are no longer served.
pub fn keep(suite: Suite, answers: &[Answered]) -> Result<()> {
    let folder = suite.folder().join("answers");
    std::fs::create_dir_all(&folder)?;

    for entry in std::fs::read_dir(&folder)? {
        std::fs::remove_file(entry?.path())?;
    }

    let mut files: BTreeMap<String, Vec<Answered>> = BTreeMap::new();

    for (id, answer) in answers {
        let resource = id.split(['/', ' ']).next().unwrap_or_default().to_owned();
        let mut answer = answer.clone();
        answer.object = None;
        files.entry(resource).or_default().push((id.clone(), answer));
    }

    for (resource, answers) in files {
        write(&folder.join(format!("{resource}.jsonl.gz")), &answers)?;
    }

    Ok(())
}

/// Returns upstream's recorded answers for the selected cases.
pub fn kept(suite: Suite, wanted: &dyn Fn(&str) -> bool) -> Result<Vec<Answered>> {
    let mut answers = Vec::new();

    for entry in std::fs::read_dir(suite.folder().join("answers"))? {
        answers.extend(read(&entry?.path())?);
    }

    answers.retain(|(id, _)| wanted(id));
    Ok(answers)
}

pub fn write(file: &Path, answers: &[Answered]) -> Result<()> {
    let mut gzip = GzEncoder::new(File::create(file)?, Compression::best());

    for answer in answers {
        serde_json::to_writer(&mut gzip, answer)?;
        gzip.write_all(b"\n")?;
    }

    gzip.finish()?;
    Ok(())
}

pub fn read(file: &Path) -> Result<Vec<Answered>> {
    let lines = BufReader::new(GzDecoder::new(File::open(file)?)).lines();

    lines
        .map(|line| Ok(serde_json::from_str(&line?)?))
        .collect::<Result<_>>()
        .with_context(|| file.display().to_string())
}
