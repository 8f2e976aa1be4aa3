//! A machine on which the commands of a page run. `tests/scripts/machine.sh` creates it from namespaces.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};

use anyhow::{Context, Result, bail, ensure};
use tests::cluster::{KUBECTLS, cache, kontiki, kubectl};
use tests::hosts::Hosts;
use tests::wait::Wait;

use super::page::CommandBlock;
use super::sample::{self, ActualValues};

/// A machine with a new home directory. All its processes end with this value.
pub struct Machine {
    child: Child,
    scripts: Option<ChildStdin>,
    answers: BufReader<ChildStdout>,
    folder: PathBuf,
    steps: usize,
    /// What earlier steps have printed in place of the values in the page.
    actual: ActualValues,
}

impl Machine {
    /// Starts the machine `name` on a host of the test's network. `folder` must not exist.
    pub fn start(hosts: &Hosts, host: usize, name: &str, folder: &Path) -> Result<Self> {
        let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
        fs::create_dir_all(folder.join("home"))?;

        let tools = kubectl(KUBECTLS[KUBECTLS.len() - 1], folder)
            .map_or_else(|_| String::new(), |tools| format!("{}:", tools.display()));

        let programs = tests.join("scripts/programs");
        let kontiki = kontiki()?;

        // `kontiki` is on the search path, as after its installation.
        let installed = folder.join("bin");
        fs::create_dir_all(&installed)?;
        std::os::unix::fs::symlink(&kontiki, installed.join("kontiki"))?;
        let path = std::env::var("PATH").unwrap_or_default();
        let path = format!("{}:{}:{tools}{path}", programs.display(), installed.display());

        let mut child = hosts
            .command(host, Path::new("sh"))
            .arg(tests.join("scripts/machine.sh"))
            .arg(folder)
            .arg(format!("{}-{name}", hosts.id()))
            .env_clear()
            // They save CPU time in each run of kubectl.
            .envs(std::env::vars_os().filter(|(name, _)| name == "GOGC" || name == "GOMEMLIMIT"))
            .envs(std::env::var_os("PROJECTS").map(|folder| ("PROJECTS", folder)))
            .env("PATH", path)
            .env("HOME", folder.join("home"))
            .env("ADDRESS", format!("10.0.0.{}", 11 + host))
            .env("REPOSITORY", tests.parent().context("tests/ is in the root")?)
            .env("KONTIKI", kontiki)
            .env("KONTIKI_CACHE", cache()?)
            .env("KONTIKI_OFFLINE", "1")
            .env(
                "KONTIKI_DOCS_FULL",
                std::env::var_os("KONTIKI_DOCS_FULL").unwrap_or_default(),
            )
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("starting a machine")?;

        let scripts = child.stdin.take();
        let answers = BufReader::new(child.stdout.take().context("a piped stdout")?);

        let mut machine = Self {
            child,
            scripts,
            answers,
            folder: folder.to_owned(),
            steps: 0,
            actual: ActualValues::new(),
        };

        ensure!(machine.answer()? == "ready", "the machine did not start");
        Ok(machine)
    }

    /// Runs the commands of a step. Fails if their exit code or their output is not that of the page.
    pub fn play(&mut self, step: &CommandBlock) -> Result<()> {
        self.steps += 1;
        let script = self.folder.join(format!("{}.sh", self.steps));
        let log = self.folder.join(format!("{}.log", self.steps));
        fs::write(&script, self.script(step, &log))?;

        writeln!(
            self.scripts.as_mut().context("the machine runs")?,
            "{}",
            script.display()
        )?;

        let answer = self.answer()?;

        let code = answer
            .strip_prefix("exit ")
            .and_then(|code| code.parse::<i32>().ok());

        let read = || String::from_utf8_lossy(&fs::read(&log).unwrap_or_default()).into_owned();
        let mut output = read();

        ensure!(
            code == Some(step.code),
            "{answer} instead of {}:\n{output}",
            step.code
        );

        if step.in_background {
            // After a timeout, the comparison below fails.
            let _ = Wait::MINUTE.block_until("the output appears", || {
                output = read();
                Ok(step.compare(&output).is_some())
            });
        }

        let expected = step.output.as_deref().unwrap_or_default();

        let Some(actual) = step.compare(&output) else {
            bail!("expected\n{expected}\n\nbut the output is\n{output}");
        };

        self.actual.extend(actual);

        // The author of a page copies its samples from here.
        if !step.is_hidden && std::env::var_os("PAGE").is_some() {
            eprintln!("{}$ {}\n{output}", step.machine, step.script);
        }

        Ok(())
    }

    /// The commands with the variables and the working directory that the previous step has left.
    fn script(&self, step: &CommandBlock, log: &Path) -> String {
        let state = self.folder.join("state");
        let log = log.display();
        let state = state.display();

        let begin = format!(
            "[ ! -e {state} ] || . {state}\nexec >{log} 2>&1\n. \"$REPOSITORY/tests/nodes/docs/prepare.sh\"\n"
        );

        let commands = sample::with_actual_revisions(&step.script, &self.actual);

        if step.in_background {
            return format!("{begin}(\n{commands}\n) &\n");
        }

        if !step.passes_state_on() {
            return format!("{begin}set -e\n{commands}\n");
        }

        let save = format!("{{ export -p; echo \"cd $PWD\"; }} >{state}");
        format!("{begin}trap 'code=$?; {save}; exit $code' EXIT\nset -e\n{commands}\n")
    }

    fn answer(&mut self) -> Result<String> {
        let mut line = String::new();
        self.answers.read_line(&mut line)?;
        Ok(line.trim_end().to_owned())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        // The machine ends with its input, and all its processes with it.
        self.scripts = None;
        let _ = self.child.wait();
    }
}
