//! The command line as a new user meets it: logs, versions, and what an error advises.

mod datastores;
mod moving;
mod operator;
mod reference;

use std::process::{Command, Output, Stdio};

use serde_json::Value;
use tests::api::ApiAccess;
use tests::cluster::{DevServer, kontiki};

fn run(arguments: &[&str]) -> Output {
    Command::new(kontiki().expect("kontiki"))
        .args(arguments)
        .output()
        .expect("kontiki runs")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The log of `kontiki dev` with these flags, up to the moment when the API is ready.
fn log(flags: &[&str]) -> String {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let path = folder.path().join("log");
    let file = std::fs::File::create(&path).expect("a log file");
    drop(DevServer::logging(flags, Stdio::from(file)).expect("kontiki dev"));
    std::fs::read_to_string(path).expect("a log in UTF-8")
}

#[test]
fn a_log_that_is_not_on_a_terminal_has_no_colours() {
    let plain = log(&["-v"]);
    assert!(plain.contains(" DEBUG "), "{plain}");
    assert!(!plain.contains('\u{1b}'), "colour codes in a file");

    assert!(
        log(&["-v", "--color", "always"]).contains('\u{1b}'),
        "--color always"
    );
}

/// Users attach such logs to their reports. A token that is refused may be valid elsewhere.
#[tokio::test]
async fn the_most_verbose_log_has_no_token() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("log");
    let tokens = folder.path().join("tokens.csv");
    std::fs::write(&tokens, "accepted0123456789,jane,u1\n")?;
    let flags = ["-vvv", "--token-auth-file", &tokens.to_string_lossy()];
    let dev = DevServer::logging(&flags, Stdio::from(std::fs::File::create(&path)?))?;
    let mut api = ApiAccess::read(&dev.kubeconfig)?.connect().await?;

    for token in ["accepted0123456789", "abcdef.refuse0123456789"] {
        let review = serde_json::json!({"spec": {"token": token}});

        api.send(
            http::Method::POST,
            "/apis/authentication.k8s.io/v1/tokenreviews",
            Some(&review),
        )
        .await?;

        let request = http::Request::get("/api/v1/namespaces/marked").header("host", "localhost");

        api.exchange(
            request
                .header("authorization", format!("Bearer {token}"))
                .body(Default::default())?,
        )
        .await?;
    }

    drop((api, dev));
    let log = std::fs::read_to_string(path)?;
    assert!(log.contains("namespaces/marked"), "the requests are logged");
    assert_eq!(log.lines().find(|line| line.contains("0123456789")), None);
    Ok(())
}

/// `-v` is for those who report a problem of kontiki. The messages of libraries would hide its own.
#[test]
fn verbose_logs_contain_the_messages_of_kontiki_as_json() {
    let log = log(&["-v", "--log-format", "json"]);

    let lines: Vec<Value> = log
        .lines()
        .map(|line| serde_json::from_str(line).unwrap_or_else(|_| panic!("{line}")))
        .collect();

    assert!(!lines.is_empty());

    for line in lines.iter().filter(|line| line["level"] == "DEBUG") {
        let target = line["target"].as_str().unwrap_or_default();

        let library = [
            "h2", "hyper", "kube", "openraft", "rustls", "sled", "tokio", "tonic", "tower",
        ];

        assert!(
            !library.iter().any(|library| target.starts_with(library)),
            "{line}"
        );
    }

    let failed = run(&["local", "kubeconfig", "no-such-cluster", "--log-format", "json"]);
    let failure: Value = serde_json::from_slice(&failed.stderr).expect("one JSON value");
    assert_eq!(failure["message"], "no such cluster: no-such-cluster");

    assert_eq!(
        (failure["exit_code"].as_i64(), failed.status.code()),
        (Some(6), Some(6))
    );
}

#[test]
fn versions_and_completions_are_printed() {
    let version: Value = serde_json::from_slice(&run(&["version", "-o", "json"]).stdout).expect("JSON");

    assert!(
        version["kubernetes"]
            .as_str()
            .is_some_and(|version| version.starts_with("v1.36.")),
        "{version}"
    );

    for shell in ["bash", "zsh", "fish", "powershell"] {
        let script = text(&run(&["completion", shell]).stdout);
        assert!(script.contains("kubeconfig"), "{shell}: {script}");
    }
}

/// The port that the server would use belongs to this test.
#[test]
fn a_host_that_cannot_run_a_server_is_refused_with_the_reason() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = listener.local_addr().expect("an address").port().to_string();
    let folder = tempfile::tempdir().expect("a temporary directory");
    let data = folder.path().join("data").display().to_string();

    let arguments = [
        "check",
        "server",
        "--port",
        &port,
        "--data-dir",
        &data,
        "-o",
        "json",
    ];

    let output = run(&arguments);
    assert_eq!(output.status.code(), Some(4), "{}", text(&output.stderr));
    let findings: Vec<Value> = serde_json::from_slice(&output.stdout).expect("JSON");

    let ports = findings
        .iter()
        .find(|finding| finding["check"] == "ports")
        .expect("ports are checked");

    assert_eq!(ports["result"], "fail");
    let message = ports["message"].as_str().unwrap_or_default();

    assert!(
        message.contains(&format!("{port} is in use by pid {}", std::process::id())),
        "{message}"
    );

    assert!(
        ports["fix"].as_str().is_some_and(|fix| fix.contains("--port")),
        "{ports}"
    );

    for check in ["cgroups", "swap", "inotify", "containerd", "disk", "fsync"] {
        assert!(
            findings.iter().any(|finding| finding["check"] == check),
            "{check}: {findings:?}"
        );
    }

    drop(listener);
    let output = run(&arguments);
    let findings: Vec<Value> = serde_json::from_slice(&output.stdout).expect("JSON");

    assert!(
        findings
            .iter()
            .all(|finding| !finding["message"].to_string().contains(&port) || finding["result"] == "ok")
    );
}

#[test]
fn what_docker_users_type_is_explained() {
    let output = run(&["local", "create", "-p", "8080:80"]);
    assert_eq!(output.status.code(), Some(2));
    let error = text(&output.stderr);
    assert!(error.contains("8080:SERVICE:80"), "{error}");
}
