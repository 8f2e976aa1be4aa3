//! Compares what a process reads only at its start with the present state of the host.
//!
//! Contents are compared, not times, so a file that was written again without a change causes no report, and a change that is
//! undone ends it.

use std::collections::BTreeMap;
use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use node_problems::{NodeProblem, NodeProblems};

use super::trial::{StartTrial, stamp};

const SAMPLE_EVERY: Duration = Duration::from_secs(10);
/// Of a longer file, such as a program, the beginning and the length are compared.
const COMPARED_BYTES_MAX: u64 = 1 << 20;
/// The problems that only this module records. The first one hides the others.
const PROBLEMS: [NodeProblem; 3] = [
    NodeProblem::HostUnfit,
    NodeProblem::HostChanged,
    NodeProblem::HostShrunk,
];

/// The things that a process has read at its start.
#[derive(Default)]
pub struct StartInputs {
    compared: Vec<StartInput>,
    /// Checks the files among them.
    pub trial: Option<StartTrial>,
}

struct StartInput {
    /// As users know it, such as `the MTU` or the path of a file.
    name: String,
    /// Reads the input again, and returns the problem if it differs.
    compare: Box<dyn FnMut() -> Option<NodeProblem> + Send>,
    /// The result of the last comparison.
    last: Option<NodeProblem>,
}

impl StartInputs {
    /// Adds a value that takes effect at the next start.
    pub fn value<T: PartialEq + Send + 'static>(
        &mut self,
        name: &str,
        mut read: impl FnMut() -> T + Send + 'static,
    ) {
        let first = read();

        self.add(name, move || {
            (read() != first).then_some(NodeProblem::HostChanged)
        });
    }

    /// Adds a file, or a folder with the names and lengths of its files. It may be missing.
    pub fn file(&mut self, path: impl Into<PathBuf>) {
        let path: PathBuf = path.into();
        let name = path.display().to_string();

        if self.compared.iter().any(|known| known.name == name) {
            return;
        }

        let mut known_stamp = None;
        let mut known_digest = None;

        self.value(&name, move || {
            let stamp = stamp(&path);

            if stamp != known_stamp || path.is_dir() {
                known_stamp = stamp;
                known_digest = digest(&path);
            }

            known_digest
        });
    }

    /// Adds an amount that the node relies on. A difference of up to `tolerance_percent` is no change, and neither is an
    /// amount that cannot be read.
    pub fn amount(
        &mut self,
        name: &str,
        tolerance_percent: u64,
        read: impl Fn() -> Option<u64> + Send + 'static,
    ) {
        let Some(first) = read() else { return };
        let tolerance = first / 100 * tolerance_percent;

        self.add(name, move || match read()? {
            now if now.abs_diff(first) <= tolerance => None,
            now if now < first => Some(NodeProblem::HostShrunk),
            _ => Some(NodeProblem::HostChanged),
        });
    }

    /// Adds a condition without which a start is refused. `violation` describes the opposite.
    pub fn requirement(&mut self, violation: &str, holds: impl Fn() -> bool + Send + 'static) {
        self.add(violation, move || (!holds()).then_some(NodeProblem::HostUnfit));
    }

    fn add(&mut self, name: &str, compare: impl FnMut() -> Option<NodeProblem> + Send + 'static) {
        self.compared.push(StartInput {
            name: name.to_owned(),
            compare: Box::new(compare),
            last: None,
        });
    }

    /// Records the changes for as long as it is polled.
    pub async fn watch(mut self, problems: NodeProblems) {
        loop {
            tokio::time::sleep(SAMPLE_EVERY).await;
            let problems = problems.clone();

            // A file may be on a disk that hangs.
            let sampling = tasks::spawn_blocking(move || {
                let mut changes = self.sample();

                for problem in PROBLEMS {
                    problems.set_and_log(problem, &changes.remove(&problem).unwrap_or_default());
                }

                self
            });

            match sampling.await {
                Ok(inputs) => self = inputs,
                Err(error) => {
                    return tracing::error!(%error, "cannot compare this host with its state at the start");
                }
            }
        }
    }

    /// The names of the inputs that have differed twice in a row. A package that is upgraded lacks its files for a moment.
    fn sample(&mut self) -> BTreeMap<NodeProblem, Vec<String>> {
        let mut changes = BTreeMap::<_, Vec<_>>::new();

        for input in &mut self.compared {
            let found = (input.compare)();
            let earlier = std::mem::replace(&mut input.last, found);

            if let Some(problem) = found
                && found == earlier
            {
                changes.entry(problem).or_default().push(input.name.clone());
            }
        }

        let has_changed = self.compared.iter().any(|input| input.last.is_some());

        if let Some(trial) = &mut self.trial
            && let Some(error) = trial.lasting_error(has_changed)
        {
            changes.entry(NodeProblem::HostUnfit).or_default().push(error);
        }

        changes
    }
}

/// `None` for what is missing or empty. A pipe is not opened, because its content belongs to the first reader.
fn digest(path: &Path) -> Option<u64> {
    let file = path.metadata().ok()?;
    let mut hasher = DefaultHasher::new();

    if file.is_file() {
        let mut content = Vec::new();
        File::open(path)
            .ok()?
            .take(COMPARED_BYTES_MAX)
            .read_to_end(&mut content)
            .ok()?;
        (file.len(), content).hash(&mut hasher);

        return Some(hasher.finish());
    }

    let lengths: BTreeMap<_, _> = path
        .read_dir()
        .ok()?
        .flatten()
        .filter_map(|entry| Some((entry.file_name(), entry.path().metadata().ok()?.len())))
        .collect();

    lengths.hash(&mut hasher);
    (!lengths.is_empty()).then(|| hasher.finish())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::AtomicU64;
    use std::sync::atomic::Ordering::Relaxed;

    use super::*;

    /// The problems after a state has lasted.
    fn lasting(inputs: &mut StartInputs) -> Vec<NodeProblem> {
        inputs.sample();
        inputs.sample().into_keys().collect()
    }

    #[test]
    fn a_file_has_changed_only_while_its_content_differs() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("tokens.csv");
        let replace = |content: &str| command::private_file::write_private(&file, content).unwrap();
        replace("first");

        let mut inputs = StartInputs::default();
        inputs.file(&file);

        std::fs::remove_file(&file).unwrap();
        assert!(inputs.sample().is_empty(), "one sample is not enough");
        replace("first");
        assert_eq!(lasting(&mut inputs), []);

        replace("the second");
        assert_eq!(lasting(&mut inputs), [NodeProblem::HostChanged]);
        assert_eq!(
            inputs.sample()[&NodeProblem::HostChanged],
            [file.display().to_string()]
        );

        replace("first");
        assert_eq!(lasting(&mut inputs), []);
    }

    #[test]
    fn a_folder_changes_with_its_first_file() {
        let folder = tempfile::tempdir().unwrap();
        let images = folder.path().join("images");
        let mut inputs = StartInputs::default();
        inputs.file(&images);

        std::fs::create_dir(&images).unwrap();
        assert_eq!(lasting(&mut inputs), []);

        std::fs::write(images.join("shop.tar"), "").unwrap();
        assert_eq!(lasting(&mut inputs), [NodeProblem::HostChanged]);
    }

    #[test]
    fn less_of_a_resource_is_worse_than_more() {
        let amount = Arc::new(AtomicU64::new(1000));
        let read = amount.clone();
        let mut inputs = StartInputs::default();
        inputs.amount("memory", 10, move || Some(read.load(Relaxed)));

        for (now, expected) in [
            (900, None),
            (1100, None),
            (899, Some(NodeProblem::HostShrunk)),
            (2000, Some(NodeProblem::HostChanged)),
        ] {
            amount.store(now, Relaxed);
            assert_eq!(lasting(&mut inputs).pop(), expected, "{now}");
        }
    }
}
