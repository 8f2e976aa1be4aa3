//! Test suites that other projects run against upstream's API server: those that use envtest, and upstream's own for kubectl.
//! They run with `kontiki dev assets --exact`, and `failing.tsv` lists the tests that do not pass. With
//! `KONTIKI_CLIENTS_ON=upstream`, they run with the programs in `UPSTREAM`, which shows whether a failure is Kontiki's.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use tests::cluster::kontiki;

use super::suites;

const FAILING: &str = include_str!("failing.tsv");

/// Runs its arguments in the new namespaces. Their only route leads to a link inside them; upstream's server needs one.
const ISOLATED: &str = "ip link set lo up && ip link add near type veth peer name far && \
    ip address add 192.0.2.2/24 dev near && ip link set near up && ip link set far up && \
    ip route add default dev near && \"$@\" 2>&1";

/// The result of one program.
#[derive(Debug, Default, PartialEq, Eq)]
struct Results {
    passed: usize,
    failed: BTreeSet<String>,
}

/// Runs the compiled suites below a folder, which has a folder for each project.
pub(crate) fn envtest(folder: &Path) -> Result<()> {
    let assets = servers()?;
    let programs = suites::find(folder)?;
    ensure!(!programs.is_empty(), "{} contains no suite", folder.display());
    let mut problems = Vec::new();

    for program in programs {
        let package = program.parent().context("a folder")?;
        let mut command = isolated(&program);

        command
            .args(["-test.v", "-test.timeout=900s"])
            .current_dir(package);

        command
            .env("KUBEBUILDER_ASSETS", &assets)
            .env("GINKGO_NO_COLOR", "true");

        command.env(
            "TEST_ASSET_KUBECTL",
            tests::cluster::cache()?.join("clients/kubectl-1.36"),
        );

        problems.extend(run(
            &package.strip_prefix(folder)?.display().to_string(),
            command,
            of_go,
        )?);
    }

    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

/// Runs upstream's tests of kubectl from a source tree, with Kontiki's API server and controllers.
pub(crate) fn kubectl(source: &Path) -> Result<()> {
    let controllers: Vec<OsString> = match upstream()? {
        Some(folder) => vec![folder.join("kube-controller-manager").into()],
        None => vec![kontiki()?.into(), "controllers".into()],
    };

    let mut command =
        isolated(&Path::new(env!("CARGO_MANIFEST_DIR")).join("upstream/projects/kubectl-suite.sh"));

    command.arg(source).arg(servers()?).args(controllers);
    let problems = run("kubectl", command, of_kubectl)?;
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

fn upstream() -> Result<Option<PathBuf>> {
    let is_wanted = std::env::var_os("KONTIKI_CLIENTS_ON").is_some_and(|on| on == "upstream");

    is_wanted
        .then(|| tests::upstream::folder().context("UPSTREAM is not set"))
        .transpose()
}

/// The folder with etcd and kube-apiserver.
fn servers() -> Result<PathBuf> {
    upstream()?.map_or_else(|| suites::assets(&["--exact"]), Ok)
}

/// A command with a network and process ids of its own: it reaches no other host, and all that it starts ends with it.
fn isolated(program: &Path) -> Command {
    let mut command = Command::new("unshare");

    command.args([
        "--net",
        "--pid",
        "--fork",
        "--kill-child",
        "--mount-proc",
        "sh",
        "-c",
        ISOLATED,
        "sh",
    ]);

    command.arg(program).stdin(Stdio::null()).stderr(Stdio::inherit());
    command
}

/// Runs a suite, and returns how its results differ from the table. The output is kept if they do.
fn run(suite: &str, mut command: Command, parse: fn(&str) -> Results) -> Result<Vec<String>> {
    let ended = command.output().with_context(|| format!("starting {suite}"))?;
    let results = parse(&String::from_utf8_lossy(&ended.stdout));

    eprintln!(
        "{suite}: {} passed, {} failed",
        results.passed,
        results.failed.len()
    );

    let mut problems = compare(suite, &results, FAILING);

    if results.passed == 0 || (!ended.status.success() && results.failed.is_empty()) {
        problems.push(format!(
            "{suite} ended with {} before its tests did",
            ended.status
        ));
    }

    if !problems.is_empty() {
        let (_, log) = tempfile::Builder::new()
            .prefix("kontiki-suite-")
            .tempfile()?
            .keep()?;

        std::fs::write(&log, &ended.stdout)?;
        problems.push(format!("the output of {suite} is in {}", log.display()));
    }

    Ok(problems)
}

fn compare(suite: &str, results: &Results, table: &str) -> Vec<String> {
    let rows = table
        .lines()
        .filter_map(|line| line.strip_prefix(suite)?.strip_prefix('\t')?.split_once('\t'));

    let listed: BTreeSet<String> = rows.map(|(test, _why)| test.to_owned()).collect();

    let new = results
        .failed
        .difference(&listed)
        .map(|test| format!("{suite}: {test} fails"));

    let stale = listed
        .difference(&results.failed)
        .map(|test| format!("{suite}: {test} is listed, and does not fail"));

    new.chain(stale).collect()
}

/// Reads the output of `go test -v`. A test that runs Ginkgo's specs is replaced by them.
fn of_go(output: &str) -> Results {
    let mut results = Results::default();
    let mut is_of_ginkgo = false;

    for line in output.lines().map(str::trim) {
        if let Some(spec) = line.strip_prefix("[FAIL] ") {
            results.failed.insert(spec.to_owned());
        } else if let Some((start, _)) = line.split_once(" Passed | ") {
            results.passed += start
                .rsplit(' ')
                .next()
                .and_then(|count| count.parse().ok())
                .unwrap_or(0);

            is_of_ginkgo = true;
        } else if let Some((result, test)) = line.strip_prefix("--- ").and_then(|rest| rest.split_once(": "))
        {
            match (result, std::mem::take(&mut is_of_ginkgo)) {
                ("PASS", false) => results.passed += 1,
                ("FAIL", false) => results.failed.extend(test.split(' ').next().map(str::to_owned)),
                _ => {}
            }
        }
    }

    results
}

/// Reads the output of upstream's script. It counts assertions, and a case ends at its first failed one. The script ends by
/// naming the failed cases.
fn of_kubectl(output: &str) -> Results {
    let names = output
        .lines()
        .filter_map(|line| line.strip_prefix("FAILED TESTS: "))
        .flat_map(|all| all.split(','));

    Results {
        passed: output.lines().filter(|line| line.contains("Successful")).count(),
        failed: names
            .map(str::trim)
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .collect(),
    }
}

#[test]
fn results_are_read_and_compared_with_the_table() {
    let output = "  [FAIL] Client [It] lists\nFAIL! -- 7 Passed | 1 Failed | 0 Pending | 0 Skipped\n--- FAIL: TestSpecs (1s)\n\
        --- FAIL: TestA (1s)\n    --- PASS: TestA/one (1s)\n    --- SKIP: TestA/two (1s)\n";

    let results = of_go(output);

    assert_eq!(
        results,
        Results {
            passed: 8,
            failed: ["Client [It] lists".into(), "TestA".into()].into()
        }
    );

    let table = "a\tTestA\twhy\na\tTestB\twhy\nab\tClient [It] lists\twhy\n";

    assert_eq!(
        compare("a", &results, table),
        [
            "a: Client [It] lists fails",
            "a: TestB is listed, and does not fail"
        ]
    );

    let results = of_kubectl("core.sh:1: Successful get\nFAILED TESTS: run_a_tests, \n");

    assert_eq!(
        results,
        Results {
            passed: 1,
            failed: ["run_a_tests".into()].into()
        }
    );

    let rows = FAILING.lines().filter(|line| !line.starts_with('#'));

    assert!(
        rows.into_iter()
            .all(|row| row.split('\t').filter(|cell| !cell.is_empty()).count() == 3)
    );
}
