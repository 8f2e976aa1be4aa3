//! Installs Kontiki on this host as a service of systemd, and removes it.
//!
//! The files are decided before any is written, so that `--dry-run` shows exactly what an installation does, and a host with
//! another configuration or role is refused unchanged.

mod bundle;
mod configuration;
mod needed;
pub mod proxy;
mod removal;

use std::fmt;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use command::failure::{Failure, FailureCode, FailureContext};
use command::process::run;
use command::progress::ProgressReporter;
use command::shell;
use kontiki_cluster::config::files::HostSettings;
use kontiki_cluster::peers::AdminClient;
use kontiki_cluster::{witness, worker};
use values::command_line;

use crate::check::IntendedUse;
use crate::data_disk::{self, DROP_IN};
use crate::files::{BINARY, CONFIG, TOKEN, UNIT, replace, replace_program};
use crate::finding::HostCheckResult;
use crate::own_runtime::{self, RuntimeChoice};
use crate::role::ServiceRole;

pub use configuration::InstallSettings;
pub use removal::uninstall;

/// How long a server may take to answer after its start, and a worker node to become Ready. A joining server receives all
/// data first.
const START_MAX: Duration = Duration::from_secs(120);
const POLL_PAUSE: Duration = Duration::from_millis(200);

/// A file that an installation consists of.
#[derive(Debug)]
struct InstalledFile {
    path: PathBuf,
    mode: u32,
    text: String,
}

/// The files that an installation will write. Planning them changes nothing on the host.
#[derive(Debug)]
pub struct Installation {
    files: Vec<InstalledFile>,
    /// Where this program is copied to, unless a package has installed it.
    binary: Option<PathBuf>,
}

impl Installation {
    /// Decides which files are written.
    ///
    /// # Errors
    /// The host has another configuration, and `force` is not set, or it has an installation with the other role.
    pub fn plan(configuration: &InstallSettings, force: bool) -> Result<Self, Failure> {
        let role = configuration.role;
        role.refuse_other()?;
        let own = std::env::current_exe().step("cannot find the binary of this process")?;

        // A program in /usr/bin belongs to a package.
        let is_packaged = own.parent() == Some(Path::new("/usr/bin"));

        let (binary, program) = if is_packaged {
            (None, own)
        } else {
            (Some(BINARY.into()), BINARY.into())
        };

        let mut files = Vec::new();

        if !configuration.is_empty() {
            let text = configuration.yaml();
            refuse_other(&text, role, force)?;

            files.push(InstalledFile {
                path: CONFIG.into(),
                mode: mode_of(CONFIG),
                text,
            });
        }

        if let Some(token) = &configuration.token {
            files.push(InstalledFile {
                path: TOKEN.into(),
                mode: 0o600,
                text: format!("{token}\n"),
            });
        }

        let proxy =
            proxy::plan(force || (ServiceRole::installed().is_none() && !Path::new(proxy::FILE).exists()))?;

        files.extend(proxy.map(|text| InstalledFile {
            path: proxy::FILE.into(),
            mode: 0o600,
            text,
        }));

        // An invalid configuration is reported by the check and by the start, and `force` replaces it.
        let settings = HostSettings::read(None).unwrap_or_default();
        let value = |name: &str| effective(configuration, &settings, name);
        let has_node = role.has_node(value("no-agent").as_deref());
        let choice = RuntimeChoice::of_host(has_node, value("runtime-endpoint").as_deref());

        // Before the other unit, so that an interrupted installation makes the same choice again.
        if choice == RuntimeChoice::Own {
            files.push(InstalledFile {
                path: own_runtime::UNIT.into(),
                mode: mode_of(own_runtime::UNIT),
                text: own_runtime::unit(),
            });
        }

        let text = choice
            .adapt(&role.unit())
            .replace(BINARY, &program.to_string_lossy());

        files.push(InstalledFile {
            path: UNIT.into(),
            mode: mode_of(UNIT),
            text,
        });

        let data = PathBuf::from(value("data-dir").unwrap_or_else(|| "/var/lib/kontiki".to_owned()));

        // The service starts in the root directory.
        let text = data_disk::drop_in(&Path::new("/").join(data).join(role.to_string()));

        files.push(InstalledFile {
            path: DROP_IN.into(),
            mode: mode_of(DROP_IN),
            text,
        });

        Ok(Self { files, binary })
    }

    /// Writes the planned files, and copies this program to its place unless it is there. It does not start the service.
    ///
    /// # Errors
    /// The caller is not root, or a file cannot be written.
    pub fn write(&self, progress: &ProgressReporter) -> Result<(), Failure> {
        need_root("install")?;
        need_systemd()?;

        for file in &self.files {
            let step = format!("cannot write {}", file.path.display());
            replace(&file.path, file.mode, &file.text).step(&step)?;

            progress
                .step("")
                .done(&format!("{} written", file.path.display()));
        }

        if let Some(binary) = &self.binary {
            let own = std::env::current_exe().step("cannot find the binary of this process")?;

            if std::fs::canonicalize(binary).ok() != std::fs::canonicalize(&own).ok() {
                let step = format!("cannot write {}", binary.display());
                replace_program(binary, |path| std::fs::copy(&own, path).map(drop)).step(&step)?;
                progress.step("").done(&format!("{} written", binary.display()));
            }
        }

        Ok(())
    }
}

/// Checks whether this host can run what the configuration describes. Writes warnings and failures to stderr.
///
/// # Errors
/// The host does not meet the requirements.
pub fn check(configuration: &InstallSettings) -> Result<(), Failure> {
    need_root("install")?;

    let settings = match HostSettings::read(None) {
        Err(_) if !configuration.is_empty() => HostSettings::default(),
        settings => settings?,
    };

    let wanted = IntendedUse::new(configuration.role, |name| {
        effective(configuration, &settings, name)
    })?;

    let findings = crate::check::check(&wanted);

    for finding in findings
        .iter()
        .filter(|finding| finding.result != HostCheckResult::Ok)
    {
        // A closed stderr does not change the result.
        let _ = writeln!(std::io::stderr(), "{finding}");
    }

    let refusal = crate::check::refusal(&findings, configuration.role);
    refusal.map_or(Ok(()), Err)
}

/// The value that a setting will have. Flags replace the main file, and the files in config.d precede that.
fn effective(configuration: &InstallSettings, present: &HostSettings, name: &str) -> Option<String> {
    let stays = present
        .node
        .get(name)
        .filter(|setting| configuration.is_empty() || setting.origin != CONFIG);

    stays
        .and_then(|setting| setting.values.first().cloned())
        .or_else(|| configuration.value(name))
}

/// Starts the service, or restarts it, and waits until it works. Returns what the user needs next: the administrator's
/// kubeconfig, or the name of the node.
///
/// # Errors
/// The service does not start. The failure contains the end of its log.
pub fn start(role: ServiceRole, progress: &ProgressReporter) -> Result<String, Failure> {
    let settings = HostSettings::read(None)?;

    let value = |name: &str, default: &str| {
        let setting = settings.node.get(name).and_then(|setting| setting.values.first());
        setting.map_or_else(|| default.to_owned(), Clone::clone)
    };

    let data = PathBuf::from(value("data-dir", "/var/lib/kontiki"));
    shell::run("systemctl daemon-reload")?;
    let has_node = role.has_node(Some(&value("no-agent", "false")));

    // A server without the program serves the API, and the check has said so.
    if has_node
        && own_runtime::is_used(Path::new(&value(
            "runtime-endpoint",
            own_runtime::default_socket(),
        )))
        && crate::containerd::program("containerd").is_some()
    {
        let running = progress.step(&format!("starting the service {}", own_runtime::SERVICE));
        own_runtime::start(value("cni", "builtin") != "none")?;
        running.done(&format!("the service {} works", own_runtime::SERVICE));
    }

    let running = progress.step("starting the service kontiki");
    shell::run("systemctl enable kontiki")?;
    let ready = data.join(witness::FOLDER).join(witness::READY);

    // Only a witness has it, and one that has crashed leaves it.
    let _ = std::fs::remove_file(&ready);
    shell::run("systemctl restart kontiki")?;

    let result = match role {
        ServiceRole::Server => {
            let url = kontiki_cluster::config::own_url::configured(&settings);
            let token = data.join("server/join-token");
            let kubeconfig = PathBuf::from(value("kubeconfig", "/etc/kontiki/kubeconfig"));

            wait("the server does not answer", || {
                let members = AdminClient::with_token_file(&url, &token)?;
                run(async { members.list().await })?;

                // Written last.
                std::fs::metadata(&kubeconfig).step("the API is not ready")?;
                Ok(command_line!("export KUBECONFIG={}", kubeconfig).into())
            })
        }
        ServiceRole::Witness => wait("the witness does not get a vote", || {
            Ok(std::fs::read_to_string(&ready)
                .step("it has not been admitted")?
                .trim_end()
                .to_owned())
        }),
        ServiceRole::Agent => joined(&data.join("agent"), value("cni", "builtin") != "none"),
    };

    match result {
        Ok(_) => running.done("the service kontiki works"),
        Err(_) => running.failed(),
    }

    result
}

/// Waits until the worker node is Ready. Another network than ours gets the same time, but may be installed later.
fn joined(dir: &Path, has_own_network: bool) -> Result<String, Failure> {
    let ask = || run(worker::readiness(dir));
    let ready = || ask()?.require_ready().map(|node| format!("node {node} is Ready"));

    wait("the node does not become Ready", ready).or_else(|failure| {
        let lacks_network = || ask().is_ok_and(|readiness| readiness.lacks_network());

        if !has_own_network && failure.code() == FailureCode::TimedOut as u8 && lacks_network() {
            return Ok("the node has joined, and waits for the network of pods".to_owned());
        }

        Err(failure)
    })
}

/// Waits until `works` succeeds. `what` is the text of the failure.
fn wait(what: &str, works: impl Fn() -> Result<String, Failure>) -> Result<String, Failure> {
    let began = Instant::now();

    loop {
        let why = match works() {
            Ok(result) => return Ok(result),
            Err(why) => why,
        };

        // systemd starts a service that has failed again and again.
        let restarts = shell::run("systemctl show --property NRestarts --value kontiki").unwrap_or_default();
        let has_ended = !matches!(restarts.trim(), "" | "0");

        if has_ended || began.elapsed() > START_MAX {
            let log = shell::run("journalctl --unit kontiki --lines 10 --output cat").unwrap_or_default();

            let code = if has_ended {
                FailureCode::Other
            } else {
                FailureCode::TimedOut
            };

            let why = if log.trim().is_empty() {
                why.to_string()
            } else {
                log.trim().to_owned()
            };

            return Err(Failure::new(code, what)
                .why(why)
                .fix("read its log with: journalctl -u kontiki"));
        }

        std::thread::sleep(POLL_PAUSE);
    }
}

/// The files with their contents, as `--dry-run` prints them. The token and the proxy are left out.
impl fmt::Display for Installation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for file in &self.files {
            let is_secret = [TOKEN, proxy::FILE]
                .iter()
                .any(|secret| file.path == Path::new(secret));

            let text = if is_secret { "(hidden)\n" } else { &file.text };
            writeln!(f, "==> {} (mode {:04o})\n{text}", file.path.display(), file.mode)?;
        }

        if let Some(binary) = &self.binary {
            writeln!(f, "==> {} (mode 0755)\n(this program)", binary.display())?;
        }

        Ok(())
    }
}

/// A new file is for root only, as the CIS benchmark asks. One that exists keeps its mode.
fn mode_of(path: &str) -> u32 {
    std::fs::metadata(path).map_or(0o600, |file| file.permissions().mode() & 0o777)
}

fn refuse_other(text: &str, role: ServiceRole, force: bool) -> Result<(), Failure> {
    match std::fs::read_to_string(CONFIG) {
        Ok(present) if present != text && !force => Err(Failure::new(
            FailureCode::Conflict,
            "this host has another configuration",
        )
        .why(format!("{CONFIG} differs from the given flags"))
        .fix(format!(
            "edit the file and run `{}` without flags, or replace it with --force",
            command_line!("kontiki install {}", role.to_string())
        ))),
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).step(&format!("cannot read {CONFIG}"))
        }
        _ => Ok(()),
    }
}

fn need_root(verb: &str) -> Result<(), Failure> {
    if nix::unistd::geteuid().is_root() {
        return Ok(());
    }

    Err(
        Failure::new(FailureCode::Permission, format!("kontiki {verb} needs root"))
            .why("it changes files of the system and starts a service")
            .fix("run it with sudo"),
    )
}

fn need_systemd() -> Result<(), Failure> {
    if shell::find("systemctl").is_some() {
        return Ok(());
    }

    Err(Failure::new(FailureCode::Unfit, "this host does not run systemd")
        .why("there is no program systemctl")
        .fix("start `kontiki server` with the init system of this host"))
}
