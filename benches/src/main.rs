//! Measures the cost of operations and the time to start a cluster. Runs the real `kontiki` as a process, sends
//! requests over TLS, and prints each result beside upstream's result and the target.
//!
//! The result to compare is the CPU time of the server process per operation, because it depends little on other load
//! on the machine. Rates and delays are printed for orientation. Only with `--check` does a result make the
//! program fail.

mod builds;
mod cases;
mod client;
mod kubeconfig;
mod load;
mod objects;
mod process;
mod reference;
mod scale;
mod servers;
mod table;
mod turn;

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::Parser;

#[derive(Debug, Clone, Parser)]
#[command(about = "Measures the cost of operations and compares it with upstream")]
pub(crate) struct BenchArgs {
    /// Run only the cases whose name contains one of these words, and the earlier cases whose objects they use.
    /// `kinds:pods` selects one resource of the case `kinds`. `scale` runs the scale test instead of the cases.
    #[arg(value_delimiter = ',')]
    filter: Vec<String>,
    /// Run a tenth of the load with short waits, to see that every case works. The results are not comparable.
    #[arg(long)]
    quick: bool,
    /// Measure the server of this kubeconfig instead of starting kontiki, for example an upstream API server.
    #[arg(long, requires = "pids")]
    kubeconfig: Option<PathBuf>,
    /// Processes of that server, such as kube-apiserver and etcd. Their CPU time and memory are added up.
    #[arg(long, value_delimiter = ',')]
    pids: Vec<u32>,
    /// The kontiki program to measure.
    #[arg(long, env = "KONTIKI", default_value = "target/release/kontiki")]
    kontiki: PathBuf,
    /// A folder with upstream's etcd, kube-apiserver, kube-controller-manager and kube-scheduler. They get the same
    /// load in the same run, and their results replace the recorded ones.
    #[arg(long, env = "UPSTREAM", conflicts_with = "kubeconfig")]
    upstream: Option<PathBuf>,
    /// An older build of kontiki. Both builds run in turn, and their medians are printed.
    #[arg(long, conflicts_with = "kubeconfig")]
    old: Option<PathBuf>,
    /// Number of runs of both builds.
    #[arg(long, requires = "old", default_value = "5")]
    runs: NonZeroUsize,
    /// Size of the volumes of the cases `backup`, in percent of 2 GB and of 200,000 files.
    #[arg(long, env = "VOLUME_PERCENT", default_value = "100")]
    volume_percent: usize,
    /// Fail if a count of the case `instructions` is more than 5 % above the recorded one, or 25 % below it.
    #[arg(long, conflicts_with_all = ["quick", "old", "kubeconfig"])]
    check: bool,
    /// A directory in which the case `instructions` keeps the profile of each row, for `callgrind_annotate`.
    #[arg(long, conflicts_with = "old")]
    profiles: Option<PathBuf>,
    #[command(flatten)]
    size: scale::ClusterSize,
    #[arg(skip)]
    turn: turn::BuildTurn,
}

impl BenchArgs {
    /// The same options without a filter.
    fn all(&self) -> Self {
        Self {
            filter: Vec::new(),
            ..self.clone()
        }
    }

    fn wants(&self, case: &str) -> bool {
        self.filter.is_empty()
            || self
                .filter
                .iter()
                .any(|part| case.contains(part.split_once(':').map_or(&**part, |(case, _)| case)))
    }

    /// Whether the case `kinds` measures a resource.
    fn wants_kind(&self, plural: &str) -> bool {
        let mut named = self
            .filter
            .iter()
            .filter_map(|part| part.strip_prefix("kinds:"))
            .peekable();

        named.peek().is_none() || named.any(|name| name == plural)
    }
}

fn main() -> anyhow::Result<()> {
    let options = BenchArgs::parse();

    if options.filter == ["scale"] {
        anyhow::ensure!(
            options.kubeconfig.is_none() && options.old.is_none() && !options.quick,
            "the scale test does not take --kubeconfig, --old or --quick; select a program with --kontiki, and a size with --nodes"
        );

        return scale::run(&options.size, &options.kontiki, options.upstream.as_deref());
    }

    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;

    if options.kubeconfig.is_none() {
        options
            .old
            .iter()
            .chain([&options.kontiki])
            .try_for_each(|program| process::uncache(program))?;
    }

    if let Some(old) = &options.old {
        return runtime.block_on(builds::compare(&options, old));
    }

    let peer = match &options.upstream {
        None => table::ResultTable::silent(),
        Some(folder) => runtime.block_on(cases::run_upstream(&options, folder))?,
    };

    let mut table = table::ResultTable::beside(peer);
    runtime.block_on(cases::run(&options, &mut table))?;
    table.finish()
}
