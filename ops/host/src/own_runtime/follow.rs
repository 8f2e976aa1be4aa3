//! Follows the runtime's programs and settings while a node runs. A package restarts only the service that it has installed, and an
//! old containerd cannot use the shim of a later series.
//!
//! Both threads run as long as the process, and start no program while nothing changes.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use node_problems::{NodeProblem, NodeProblems};
use nodeagent::runtime::report::{PLUGINS, SHARED_PLUGIN_DIR};

use super::apply::{Unresolved, apply};
use super::daemon::{self, RuntimeDaemon, SHIM};
use super::review::{self, stamp};
use super::{SERVICE, is_installed};
use crate::containerd;

/// Time between two looks at the files. A change counts when they have stayed the same for that long.
const LOOK_EVERY: Duration = Duration::from_secs(3);
/// Time between two attempts while something is unresolved. Its remedy need not change a file.
const RETRY_EVERY: Duration = Duration::from_secs(20);
/// Time in which a package restarts its own service.
const RESTART_GRACE: Duration = Duration::from_secs(15);

/// Applies the state of the host once, and later changes in a thread.
pub(super) fn own(problems: NodeProblems, has_own_network: bool) {
    let mut applied = fingerprint();
    let mut last = LastAttempt::make(&problems, has_own_network, None);

    std::thread::spawn(move || {
        let mut seen = applied;

        loop {
            std::thread::sleep(LOOK_EVERY);
            let earlier = std::mem::replace(&mut seen, fingerprint());
            let is_due = seen != applied || last.retry_at.is_some_and(|at| at <= Instant::now());

            if seen == earlier && is_due && is_installed() {
                applied = seen;
                last = LastAttempt::make(&problems, has_own_network, last.unresolved);
            }
        }
    });
}

/// Reports a runtime whose program was replaced. Its restart is left to the administrator who runs it.
pub(super) fn foreign(problems: NodeProblems, socket: PathBuf) {
    std::thread::spawn(move || {
        let mut current_at = Instant::now();

        loop {
            std::thread::sleep(LOOK_EVERY);
            let replaced = RuntimeDaemon::at(&socket).and_then(|daemon| daemon.replaced_program());

            match replaced {
                None => {
                    current_at = Instant::now();
                    problems.set(NodeProblem::RuntimeReplaced, None);
                }
                Some(program) if current_at.elapsed() >= RESTART_GRACE => {
                    problems.set(NodeProblem::RuntimeReplaced, Some(program));
                }
                Some(_) => {}
            }
        }
    });
}

struct LastAttempt {
    unresolved: Unresolved,
    retry_at: Option<Instant>,
}

impl LastAttempt {
    /// `known` has been logged and reported.
    fn make(problems: &NodeProblems, has_own_network: bool, known: Unresolved) -> Self {
        let unresolved = apply(has_own_network)
            .unwrap_or_else(|failure| Some((NodeProblem::BrokenPackage, failure.summary())));

        if unresolved != known {
            if let Some((problem, _)) = known {
                problems.set(problem, None);
            }

            if let Some((problem, error)) = &unresolved {
                tracing::warn!(
                    error,
                    "the service {SERVICE} does not follow its programs or its settings"
                );
                problems.set(*problem, Some(error.clone()));
            }
        }

        Self {
            retry_at: unresolved.is_some().then(|| Instant::now() + RETRY_EVERY),
            unresolved,
        }
    }
}

/// Changes with containerd, its shim, the programs of its handlers, the CNI plugins and the drop-ins.
fn fingerprint() -> u64 {
    let mut hasher = DefaultHasher::new();
    let program = daemon::program().unwrap_or_default();
    review::fingerprint(&program).hash(&mut hasher);

    let shim = daemon::companion(&program, SHIM);
    let handlers = containerd::handlers().into_iter().map(|(_, program)| program);
    let standard = containerd::plugin_folder();
    let plugins = standard
        .into_iter()
        .flat_map(|folder| PLUGINS.map(|name| folder.join(name)));

    for file in shim.into_iter().chain(handlers).chain(plugins) {
        stamp(&file, &mut hasher);
    }

    containerd::has_plugins(Path::new(SHARED_PLUGIN_DIR)).hash(&mut hasher);
    hasher.finish()
}
