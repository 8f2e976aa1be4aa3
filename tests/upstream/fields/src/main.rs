//! Sends every changed field to both servers and prints the differences: `UPSTREAM=DIR cargo run -p fields`.
//!
//! Upstream's etcd and kube-apiserver come from the folder in the variable `UPSTREAM`. Without it, the answers are
//! compared with upstream's recorded answers, as in the test.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use anyhow::Result;
use clap::Parser;
use fields::bases::{self, Base, Suite};
use fields::compare::{self, ComparisonResult};
use fields::peer::ComparedServer;
use fields::record::{self, Accepted};
use fields::round::{self, Answered};
use regex::Regex;
use tests::upstream;

/// Compare the answers to changed fields with those of upstream.
#[derive(Parser)]
struct Options {
    /// Use only bases whose name (`RESOURCE/NAME`) matches this regular expression.
    #[arg(long)]
    bases: Option<Regex>,
    /// Use the bases in the folder `gated`, and enable the feature gates of the preview in both servers.
    #[arg(long)]
    gated: bool,
    /// Record upstream's answers for the test.
    #[arg(long)]
    record: bool,
    /// Write upstream's answers with the accepted objects into this file.
    #[arg(long)]
    save: Option<PathBuf>,
    /// Compare with the answers in such a file instead of running upstream.
    #[arg(long)]
    against: Option<PathBuf>,
}

impl Options {
    fn suite(&self) -> Suite {
        if self.gated { Suite::Gated } else { Suite::Plain }
    }
}

#[tokio::main]
async fn main() -> Result<ExitCode> {
    let options = Options::parse();
    let mut bases = bases::all(options.suite())?;
    let is_chosen = |id: &str| options.bases.as_ref().is_none_or(|wanted| wanted.is_match(id));
    bases.retain(|base| is_chosen(&base.id));
    let theirs = theirs(&options, &bases).await?;
    let began = Instant::now();
    let peer = ComparedServer::ours(options.suite()).await?;
    let ours = round::play(&peer, &bases).await?;
    peer.stop().await;

    println!(
        "ours: {} requests in {:.1} s",
        ours.len(),
        began.elapsed().as_secs_f64()
    );

    let accepted = record::accepted(options.suite())?;
    Ok(report(&compare::compare(&ours, &theirs, &accepted), &accepted))
}

async fn theirs(options: &Options, bases: &[Base]) -> Result<Vec<Answered>> {
    let of_chosen = |id: &str| {
        bases.iter().any(|base| {
            id.strip_prefix(&*base.id)
                .is_some_and(|rest| rest.starts_with(' '))
        })
    };

    if let Some(file) = &options.against {
        let mut answers = record::read(file)?;
        answers.retain(|(id, _)| of_chosen(id));
        return Ok(answers);
    }

    let Some(binaries) = upstream::folder() else {
        return record::kept(options.suite(), &of_chosen);
    };

    let peer = ComparedServer::upstream(options.suite(), &binaries)?;
    let began = Instant::now();
    let answers = round::play(&peer, bases).await?;

    println!(
        "upstream: {} requests in {:.1} s",
        answers.len(),
        began.elapsed().as_secs_f64()
    );

    peer.stop().await;

    if let Some(file) = &options.save {
        record::write(file, &answers)?;
    }

    if options.record {
        record::keep(options.suite(), &answers)?;
    }

    Ok(answers)
}

fn report(outcome: &ComparisonResult, accepted: &[Accepted]) -> ExitCode {
    for case in &outcome.different {
        println!("{case}");
    }

    for (row, count) in accepted.iter().zip(&outcome.accepted) {
        println!("{count:6} accepted: {} ({})", row.pattern, row.reason);
    }

    let total = outcome.total;
    let equal = outcome.equal;
    let different = outcome.different.len();

    println!(
        "{total} cases, {equal} equal, {} accepted, {different} different",
        total - equal - different
    );

    if different == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
