//! Brings the running containerd in line with the installed programs and the drop-ins. Containers outlast its restart.
//!
//! A containerd that runs is never replaced by one that is known not to work, or that would end its containers. Drop-ins that
//! cannot be used leave the last ones in effect that could, so that a typo does not remove a sandboxed default runtime.

use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use command::failure::{Failure, FailureCode, FailureContext};
use command::shell;
use node_problems::NodeProblem;
use nodeagent::selinux;
use toml::Table;

use super::daemon::{self, RuntimeDaemon};
use super::drop_ins::DropInError;
use super::review::{self, review};
use super::{CONFIG, DIR, PROXY, SOCKET, STATE, UNIT, answering, has_containers, of_host, plugins, service};
use crate::containerd::ContainerdConfig;
use crate::files::replace;

/// Exists from a change of the configuration until containerd has been restarted with it.
const OUTDATED: &str = "/var/lib/kontiki-containerd/outdated";
/// The settings of the last drop-ins with which containerd has started.
const ACCEPTED: &str = "/var/lib/kontiki-containerd/drop-ins.toml";

/// What an administrator has to resolve, with the details.
pub(super) type Unresolved = Option<(NodeProblem, String)>;

/// The programs and the settings of the host, without the drop-ins.
struct RuntimeSetup<'a> {
    program: &'a Path,
    version: Option<String>,
    base: ContainerdConfig,
}

/// Writes the configuration, and restarts containerd only if that or its program has changed.
pub(super) fn apply(has_own_network: bool) -> Result<Unresolved, Failure> {
    create_folders()?;

    // `kontiki install` and the running node both come here.
    let lock = File::open(DIR).step(&format!("cannot open {DIR}"))?;
    lock.lock().step(&format!("cannot lock {DIR}"))?;

    let program = daemon::program().unwrap_or_default();
    let version = daemon::examine(&program);

    if let Some(running) = RuntimeDaemon::at(Path::new(SOCKET)) {
        let version = match &version {
            Ok(version) => version,
            Err(error) => return Ok(Some((NodeProblem::BrokenPackage, error.to_string()))),
        };

        if has_containers()
            && let Some(later) = running.version_after(version)
        {
            let detail = format!("{later} runs, and {version} is installed");
            return Ok(Some((NodeProblem::Downgraded, detail)));
        }
    }

    let setup = RuntimeSetup {
        program: &program,
        version: version.ok(),
        base: of_host(plugins(has_own_network)?),
    };

    setup.apply_drop_ins()
}

impl RuntimeSetup<'_> {
    fn apply_drop_ins(&self) -> Result<Unresolved, Failure> {
        let accepted = accepted()?;
        let fingerprint = review::fingerprint(self.program);

        let (settings, error) = match review(self.program, &self.base) {
            Ok(reviewed) => (reviewed.settings, reviewed.ignored),
            Err(error) => (accepted.clone(), Some(error)),
        };

        let unresolved = error.map(|error| (NodeProblem::DropIn, error.to_string()));

        if settings == accepted {
            return Ok(self.activate(&accepted)?.or(unresolved));
        }

        let failure = match self.activate(&settings) {
            Ok(Some(obstacle)) => return Ok(Some(obstacle)),
            Ok(None) => answering().err(),
            Err(failure) => Some(failure),
        };

        let Some(failure) = failure else {
            replace(Path::new(ACCEPTED), durable::PRIVATE, &settings.to_string())
                .step(&format!("cannot write {ACCEPTED}"))?;

            return Ok(unresolved);
        };

        let message = self.error_of_cri().unwrap_or_else(|| failure.summary());

        // If this fails too, the drop-ins are not the cause.
        self.activate(&accepted)?;
        answering()?;

        review::record_no_start(&fingerprint, &message).step("cannot record the refusal of the drop-ins")?;
        Ok(Some((
            NodeProblem::DropIn,
            DropInError::NoStart { message }.to_string(),
        )))
    }

    /// Makes containerd run with these settings of drop-ins, unless the installed program cannot read them.
    fn activate(&self, settings: &Table) -> Result<Unresolved, Failure> {
        let text = format!(
            "# Kontiki replaces this file. Program, unit and proxy: {:016x}\n{}",
            self.inputs(),
            review::text(&self.base, settings)
        );

        let running = RuntimeDaemon::at(Path::new(SOCKET));
        let is_replaced = running
            .as_ref()
            .is_some_and(|running| running.replaced_program().is_some());

        if is_replaced || std::fs::read_to_string(CONFIG).ok().as_ref() != Some(&text) {
            if running.is_some()
                && let Err(error) = review::dump(self.program, &text)
            {
                let detail = format!("it refuses the configuration: {error}");
                return Ok(Some((NodeProblem::BrokenPackage, detail)));
            }

            std::fs::write(OUTDATED, "")
                .and_then(|()| replace(Path::new(CONFIG), durable::PRIVATE, &text))
                .step(&format!("cannot write {CONFIG}"))?;
        }

        if !Path::new(OUTDATED).exists() {
            service::start()?;
            return Ok(None);
        }

        if running.is_some() {
            tracing::info!(
                version = self.version,
                "restarting containerd, because its program or its settings have changed"
            );
        }

        service::restart()?;
        std::fs::remove_file(OUTDATED).step(&format!("cannot remove {OUTDATED}"))?;
        Ok(None)
    }

    /// A hash of what containerd reads at its start besides its configuration.
    fn inputs(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (&self.version, std::fs::read(UNIT).ok(), std::fs::read(PROXY).ok()).hash(&mut hasher);
        hasher.finish()
    }

    /// containerd runs on without a plugin that refuses its settings, and keeps the reason.
    fn error_of_cri(&self) -> Option<String> {
        RuntimeDaemon::at(Path::new(SOCKET))?;

        let ctr = daemon::companion(self.program, "ctr")?;
        let details = shell::run_parts(&[
            ctr.to_str()?,
            "--address",
            SOCKET,
            "plugins",
            "ls",
            "--detailed",
            "id==cri",
        ]);

        let details = details.ok()?;
        let message = details
            .lines()
            .find_map(|line| line.trim().strip_prefix("Message:"))?;
        Some(message.trim().to_owned())
    }
}

fn create_folders() -> Result<(), Failure> {
    for (folder, kind) in [(DIR, "container_var_lib_t"), (STATE, "container_var_run_t")] {
        // Pods in user namespaces pass through both folders.
        let created = std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o711)
            .create(folder);
        created.step(&format!("cannot create {folder}"))?;

        if super::has_selinux() {
            selinux::label(Path::new(folder), kind);
        }
    }

    Ok(())
}

fn accepted() -> Result<Table, Failure> {
    let text = match std::fs::read_to_string(ACCEPTED) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Table::new()),
        text => text.step(&format!("cannot read {ACCEPTED}"))?,
    };

    text.parse().map_err(|error: toml::de::Error| {
        let what = format!("cannot read {ACCEPTED}, which may be deleted");
        Failure::new(FailureCode::Other, what).why(error.message())
    })
}
