//! When a host cannot join a cluster, the error names the cause and the fix: a wrong or expired token, a wrong clock, a port
//! in use, a version that does not fit, and the name of another node.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use nix::sched::{CloneFlags, setns};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tests::cluster::{faketime, kontiki};
use tests::hosts::Hosts;
use tests::process::Process;
use tests::server::ServerProcess;
use tests::wait::Wait;

const WAIT: Wait = Wait::MINUTE.strict();
const SECRETS: &str = "/api/v1/namespaces/kube-system/secrets";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";
const AUDIT_LOG: &str = "data/server/audit/audit.log";

/// A server on the first of two hosts.
struct TwoHosts {
    server: ServerProcess,
    hosts: Hosts,
    folder: tempfile::TempDir,
}

impl TwoHosts {
    fn start() -> Result<Self> {
        Self::start_with(&[])
    }

    fn start_with(variables: &[(&str, &Path)]) -> Result<Self> {
        let hosts = Hosts::make(2)?;
        let folder = tempfile::tempdir()?;
        let mut server = ServerProcess::on(&hosts, 0, folder.path(), "data");
        let mut command = server.with_flags(&["--tls-san", "172.31.7.2"])?;
        command.envs(variables.iter().copied());
        server.serve(command)?;

        Ok(Self {
            server,
            hosts,
            folder,
        })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The token in a file of the server.
    fn token(&self, name: &str) -> Result<String> {
        Ok(std::fs::read_to_string(self.path("data/server").join(name))?
            .trim()
            .to_owned())
    }

    /// Runs `kontiki server` or `agent` on the second host until it ends.
    fn join(&self, role: &str, token: &str, flags: &[&str], variables: &[(&str, String)]) -> Result<Output> {
        let port = if flags.contains(&"--join") {
            vec![]
        } else {
            vec!["--join", "https://172.31.7.1:6443"]
        };

        let mut command = self.hosts.command(1, Path::new("timeout"));

        command
            .arg("60")
            .arg(kontiki()?)
            .arg(role)
            .args(port)
            .args(flags)
            .args(["--token", token]);

        command
            .arg("--data-dir")
            .arg(self.path("joining"))
            .args(["--runtime-endpoint", "/nonexistent"]);

        command.envs(variables.iter().map(|(name, value)| (*name, value.as_str())));
        let output = command.stdin(Stdio::null()).output()?;

        // Each attempt is the first one of a new host.
        let _ = std::fs::remove_dir_all(self.path("joining"));
        Ok(output)
    }

    /// Runs a command of the administrator on the server, and returns what it prints.
    fn administer(&self, arguments: &[&str]) -> Result<String> {
        Ok(self.server.with_data(&arguments.join(" "))?.trim().to_owned())
    }

    /// Lets a new node join from the second host, and stops it.
    fn joins(&self, name: &str, token: &str) -> Result<()> {
        self.runs(name, token, || true)?;
        Ok(std::fs::remove_dir_all(self.path(name))?)
    }

    /// Runs a node on the second host until it has joined and `is_done`. It keeps its data.
    fn runs(&self, name: &str, token: &str, mut is_done: impl FnMut() -> bool) -> Result<()> {
        let data = self.path(name);
        let mut command = self.hosts.command(1, &kontiki()?);

        command.args([
            "agent",
            "--join",
            "https://172.31.7.1:6443",
            "--token",
            token,
            "--name",
            name,
        ]);

        command
            .args(["--runtime-endpoint", "/nonexistent", "--data-dir"])
            .arg(&data);

        let mut agent = Process::spawn(&mut command, &self.path("joins.log"))?;

        // Written last.
        let mut has_joined = || data.join("agent/ca.crt").exists() && is_done();
        agent.until(|_| has_joined()).context(name.to_owned())?;
        let log = agent.log();
        drop(agent);
        ensure!(has_joined(), "{name}: {log}");
        Ok(())
    }

    /// A socket of this process that listens on the second host.
    fn listen(&self, port: u16) -> Result<TcpListener> {
        let entrance = self.hosts.entrance(1);

        let thread = std::thread::spawn(move || -> Result<TcpListener> {
            setns(std::fs::File::open(entrance)?, CloneFlags::CLONE_NEWNET)?;
            Ok(TcpListener::bind(("0.0.0.0", port))?)
        });

        thread
            .join()
            .map_err(|_| anyhow::anyhow!("the listening thread panicked"))?
    }

    /// Asks for the keys as a joining server does, and returns the status code.
    async fn ask_for_keys(&self, token: &str) -> Result<u16> {
        let mut api = self.server.api().await?;
        let mut status = StatusCode::SERVICE_UNAVAILABLE;

        // A new server answers before it has generated all keys.
        WAIT.until("the server has its keys", async || {
            let request =
                Request::post("/kontiki/v1/join").header("authorization", format!("Bearer {token}"));

            status = api.exchange(request.body(Full::default())?).await?.status();
            Ok(status != StatusCode::SERVICE_UNAVAILABLE)
        })
        .await?;

        Ok(status.as_u16())
    }

    /// Replaces an object by an earlier version of it, as an edit, an undelete or a restore does.
    async fn put_back(&self, collection: &str, earlier: &Value) -> Result<()> {
        let mut object = earlier.clone();
        let name = earlier["metadata"]["name"].as_str().context("a name")?;
        object["metadata"] = json!({"name": name, "annotations": earlier["metadata"]["annotations"]});

        // The garbage collector may have deleted it.
        let _ = self
            .server
            .must(Method::DELETE, &format!("{collection}/{name}"), None)
            .await;

        self.server
            .must(Method::POST, collection, Some(&object))
            .await
            .map(drop)
    }

    /// Waits until a file has a line with all these parts, and returns the whole file.
    fn logged(&self, file: &str, parts: &[&str]) -> Result<String> {
        let mut text = String::new();

        WAIT.block_until(&format!("{file} has a line with {parts:?}"), || {
            text = std::fs::read_to_string(self.path(file))?;

            Ok(text
                .lines()
                .any(|line| parts.iter().all(|part| line.contains(part))))
        })?;

        Ok(text)
    }

    /// A node that another host has, as that host would register it.
    async fn register_node(&self, name: &str) -> Result<()> {
        let mut api = self.server.api().await?;

        let node = json!({
            "apiVersion": "v1", "kind": "Node", "metadata": {"name": name},
            "status": {
                "addresses": [{"type": "InternalIP", "address": "172.31.7.99"}],
                "conditions": [{"type": "Ready", "status": "True", "reason": "KubeletReady"}],
            },
        });

        let (status, answer) = api.send(Method::POST, "/api/v1/nodes", Some(&node)).await?;
        ensure!(status == StatusCode::CREATED, "{answer}");
        Ok(())
    }

    /// Answers on the second host like a server with another version, with the certificate of the real one.
    fn serve_version(&self, listener: TcpListener, version: &'static str) -> Result<()> {
        let pki = self.path("data/server/pki");
        let certificate = |name: &str| CertificateDer::from_pem_file(pki.join(name));
        let chain = vec![certificate("apiserver.crt")?, certificate("ca.crt")?];
        let key = PrivateKeyDer::from_pem_file(pki.join("apiserver.key"))?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());

        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, key)?;

        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;

        tokio::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                let acceptor = acceptor.clone();

                tokio::spawn(async move {
                    let Ok(tls) = acceptor.accept(tcp).await else {
                        return;
                    };

                    let service = hyper::service::service_fn(move |request| answer(request, version));

                    // The client closes the connection when it has its answer.
                    let _ = hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(tls), service)
                        .await;
                });
            }
        });

        Ok(())
    }
}

async fn answer(
    request: Request<Incoming>,
    version: &str,
) -> Result<Response<Full<Bytes>>, std::convert::Infallible> {
    let body = match request.uri().path() {
        "/version" => json!({
            "major": "1", "minor": "", "gitVersion": version, "gitCommit": "", "gitTreeState": "", "buildDate": "",
            "goVersion": "", "compiler": "", "platform": "",
        }),
        "/kontiki/v1/join" => json!({"files": {}, "members": [], "version": version}),
        _ => json!("ok"),
    };

    Ok(Response::new(Full::new(Bytes::from(body.to_string()))))
}

/// Checks the exit code and parts of the error. Each error has a fix.
fn check(what: &str, output: &Output, code: i32, parts: &[&str]) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{what}: {said}");

    for part in parts.iter().chain(&["\n  fix   "]) {
        assert!(said.contains(part), "{what}: no {part:?} in {said}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_cannot_join_is_told_why() -> Result<()> {
    if let Some(reason) = Hosts::unfit() {
        skipped::report!("a host that cannot join is told why ({reason})");
        return Ok(());
    }

    let cluster = TwoHosts::start()?;

    let roles = [
        ("server", cluster.token("join-token")?),
        ("agent", cluster.token("agent-token")?),
    ];

    for (role, token) in &roles {
        let wrong = format!("{}{}", &token[..token.len() - 4], "0000");
        let output = cluster.join(role, &wrong, &[], &[])?;

        check(
            "wrong token",
            &output,
            8,
            &["the cluster does not accept this token", "kontiki token"],
        );

        if let Some(library) = faketime() {
            for (offset, direction) in [("+1h", "1h ahead of"), ("-1h", "1h behind")] {
                let variables = [
                    ("LD_PRELOAD", library.display().to_string()),
                    ("FAKETIME", offset.to_owned()),
                    ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
                ];

                let output = cluster.join(role, token, &[], &variables)?;

                check(
                    "wrong clock",
                    &output,
                    4,
                    &["the clock of this host is", direction, "synchronize"],
                );
            }
        } else {
            skipped::report!("a host with a wrong clock (libfaketime is missing)");
        }

        let port = if *role == "server" { 6443 } else { 10_250 };
        let listener = cluster.listen(port)?;
        let output = cluster.join(role, token, &[], &[])?;
        let user = format!("pid {}", std::process::id());

        check(
            "port in use",
            &output,
            7,
            &["cannot listen on", &port.to_string(), &user],
        );

        drop(listener);

        for (version, state) in [("v1.40.0", "too old"), ("v1.34.9", "too new")] {
            let listener = cluster.listen(0)?;
            let url = format!("https://172.31.7.2:{}", listener.local_addr()?.port());
            cluster.serve_version(listener, version)?;
            let output = cluster.join(role, token, &["--join", &url], &[])?;

            check(
                "another version",
                &output,
                11,
                &[state, version, "install the version of the servers"],
            );
        }

        let name = format!("taken-{role}");
        cluster.register_node(&name).await?;
        let output = cluster.join(role, token, &["--name", &name], &[])?;

        check(
            "taken name",
            &output,
            7,
            &["already has a node", "172.31.7.99", "--name"],
        );
    }

    expired_token(&cluster)
}

#[test]
fn a_node_joins_as_soon_as_the_clock_of_the_server_is_set_back() -> Result<()> {
    let Some(library) = faketime().filter(|_| Hosts::unfit().is_none()) else {
        skipped::report!("a server with a wrong clock (needs root and libfaketime)");
        return Ok(());
    };

    let folder = tempfile::tempdir()?;
    let clock = folder.path().join("clock");
    let new = folder.path().join("new");
    let on = Path::new("1");
    let set = |offset| std::fs::write(&new, offset).and_then(|()| std::fs::rename(&new, &clock));
    set("+0")?;

    let cluster = TwoHosts::start_with(&[
        ("LD_PRELOAD", &library.with_file_name("libfaketimeMT.so.1")),
        ("FAKETIME_TIMESTAMP_FILE", &clock),
        ("FAKETIME_NO_CACHE", on),
        ("FAKETIME_DONT_FAKE_MONOTONIC", on),
        ("FAKETIME_DISABLE_SHM", on),
    ])?;

    let token = cluster.token("agent-token")?;
    set("+1h")?;

    // Several times, so that the threads of the server have seen the wrong time.
    for _ in 0..4 {
        check(
            "wrong clock",
            &cluster.join("agent", &token, &[], &[])?,
            4,
            &["1h behind the clock of"],
        );
    }

    set("+0")?;
    cluster.joins("one", &token)
}

/// A token with a limit lets that number of nodes join, and a replaced token is refused.
#[test]
fn tokens_are_limited_and_replaced() -> Result<()> {
    if let Some(reason) = Hosts::unfit() {
        skipped::report!("tokens are limited and replaced ({reason})");
        return Ok(());
    }

    let cluster = TwoHosts::start()?;
    let token = cluster.administer(&["token", "create", "--uses", "1"])?;

    // The second attempt is the same node after it has lost its data.
    for _ in 0..2 {
        cluster.joins("one", &token)?;
    }

    let output = cluster.join("agent", &token, &["--name", "two"], &[])?;

    check(
        "used token",
        &output,
        8,
        &[
            "refuses a certificate",
            "limit of 1 nodes",
            "kontiki token create",
        ],
    );

    let list: Vec<Value> = serde_json::from_str(&cluster.administer(&["token", "list", "-o", "json"])?)?;

    let listed = list
        .iter()
        .find(|listed| token.contains(listed["id"].as_str().unwrap_or("?")));

    let listed = listed.context("the token is listed")?;
    assert_eq!((&listed["uses"], &listed["usedBy"]), (&json!(1), &json!(["one"])));

    let before = (cluster.token("join-token")?, cluster.token("agent-token")?);
    let replaced = cluster.administer(&["token", "replace"])?;
    assert_eq!(cluster.token("join-token")?, replaced);
    assert_ne!(replaced, before.0);
    let output = cluster.join("server", &before.0, &["--no-agent"], &[])?;

    check(
        "replaced token of servers",
        &output,
        8,
        &["does not accept this token", "join-token"],
    );

    let output = cluster.join("agent", &before.1, &[], &[])?;

    check(
        "replaced token of nodes",
        &output,
        8,
        &["does not accept this token", "kontiki token create"],
    );

    cluster.joins("three", &cluster.token("agent-token")?)?;

    // The servers use the new token among themselves.
    cluster.administer(&["member", "list"])?;
    cluster.administer(&["token", "revoke", &replaced])?;
    assert_ne!(cluster.token("join-token")?, replaced);
    Ok(())
}

#[test]
fn a_token_for_servers_has_a_lifetime_and_a_number_of_uses() -> Result<()> {
    if let Some(reason) = Hosts::unfit() {
        skipped::report!("{reason}");
        return Ok(());
    }

    let cluster = TwoHosts::start()?;

    let create =
        |flags: &[&str]| cluster.administer(&[&["token", "create", "--role", "server"], flags].concat());

    let refuses = |what: &str, token: &str| {
        let output = cluster.join("server", token, &["--no-agent"], &[]);
        output.map(|output| check(what, &output, 8, &["does not accept this token"]))
    };

    let expired = create(&["--ttl", "1ms"])?;
    let revoked = create(&[])?;
    let outdated = create(&[])?;
    refuses("expired token", &expired)?;
    cluster.administer(&["token", "revoke", &revoked])?;
    refuses("revoked token", &revoked)?;
    cluster.administer(&["token", "replace"])?;
    refuses("token from before the join token was replaced", &outdated)?;

    let token = create(&[])?;
    std::fs::write(cluster.path("token"), &token)?;

    let listed = cluster.administer(&[
        "member",
        "list",
        "--token-file",
        &cluster.path("token").display().to_string(),
    ]);

    ensure!(listed.is_err(), "the token is accepted for more than a join");
    let mut second = ServerProcess::on(&cluster.hosts, 1, cluster.folder.path(), "second");
    second.serve(second.with_flags(&["--join", &cluster.server.url(), "--token", &token])?)?;

    let lists = cluster
        .administer(&["member", "list"])
        .and_then(|members| Ok(members + &cluster.administer(&["token", "list"])?));

    let again = cluster.join(
        "server",
        &token,
        &["--no-agent", "--port", "7443", "--peer-port", "7444"],
        &[],
    );

    second.kill();
    let lists = lists?;
    let log = second.log();

    ensure!(
        lists.contains("172.31.7.2:6444") && lists.contains("1/1    (for servers)"),
        "{lists}\n{log}"
    );

    check("used token", &again?, 8, &["is used up"]);
    Ok(())
}

/// The counter of a token was only in its Secret, so an earlier version of the Secret made a used token valid again. Its
/// uses left no trace in any log.
#[tokio::test(flavor = "multi_thread")]
async fn the_use_of_a_token_is_recorded_and_cannot_be_undone() -> Result<()> {
    if let Some(reason) = Hosts::unfit() {
        skipped::report!("{reason}");
        return Ok(());
    }

    let cluster = TwoHosts::start()?;
    let token = cluster.administer(&["token", "create", "--role", "server", "--uses", "2"])?;
    let list: Vec<Value> = serde_json::from_str(&cluster.administer(&["token", "list", "-o", "json"])?)?;
    let listed = list.iter().find(|listed| listed["role"] == "server");

    let id = listed
        .and_then(|listed| listed["id"].as_str())
        .context("the token is listed")?;

    let read = async |collection| {
        cluster
            .server
            .must(
                Method::GET,
                &format!("{collection}/kontiki-invitation-{id}"),
                None,
            )
            .await
    };

    let secret = read(SECRETS).await?;
    let lease = read(LEASES).await?;

    for expected in [200, 200, 401] {
        assert_eq!(cluster.ask_for_keys(&token).await?, expected);
    }

    cluster.put_back(SECRETS, &secret).await?;
    assert_eq!(cluster.ask_for_keys(&token).await?, 401, "the unused Secret");
    cluster.put_back(LEASES, &lease).await?;

    assert_eq!(
        cluster.ask_for_keys(&token).await?,
        401,
        "the unused Secret and Lease"
    );

    assert_eq!(cluster.ask_for_keys(&cluster.token("join-token")?).await?, 200);

    let limited = cluster.administer(&["token", "create", "--uses", "1"])?;
    let node_id = limited.split('.').nth(2).context("an id")?;

    let unused = cluster
        .server
        .must(Method::GET, &format!("{SECRETS}/bootstrap-token-{node_id}"), None)
        .await?;

    cluster.joins("one", &limited)?;
    cluster.put_back(SECRETS, &unused).await?;

    check(
        "used token",
        &cluster.join("agent", &limited, &["--name", "two"], &[])?,
        8,
        &["limit of 1 nodes"],
    );

    let mut logs = String::new();

    for (file, parts) in [
        ("data.log", ["sent the keys", id, "172.31.7.1"]),
        ("data.log", ["refused a server", id, "used up"]),
        ("data.log", ["a node has joined", node_id, "one"]),
        (AUDIT_LOG, ["/kontiki/v1/join", id, "\"code\":200"]),
        (AUDIT_LOG, ["/kontiki/v1/join", id, "\"code\":401"]),
        (
            AUDIT_LOG,
            ["/kontiki/v1/join", "kontiki:join-token", "\"code\":200"],
        ),
        (
            AUDIT_LOG,
            ["\"kontiki.local/joining-node\":\"one\"", node_id, "\"code\":201"],
        ),
    ] {
        logs += &cluster.logged(file, &parts)?;
    }

    for token in [token, limited, cluster.token("join-token")?] {
        assert!(
            !logs.contains(token.rsplit('.').next().context("a secret")?),
            "a token is in a log"
        );
    }

    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_name_belongs_to_the_host_that_joined_first() -> Result<()> {
    if let Some(reason) = Hosts::unfit() {
        skipped::report!("{reason}");
        return Ok(());
    }

    let cluster = TwoHosts::start()?;
    let token = cluster.token("agent-token")?;

    check(
        "invalid name",
        &cluster.join("agent", &token, &["--name", "*.default.svc"], &[])?,
        2,
        &["--name"],
    );

    // Without a container runtime, the agent does not register its Node.
    cluster
        .server
        .must(
            Method::POST,
            "/api/v1/nodes",
            Some(&json!({"metadata": {"name": "one"}})),
        )
        .await?;

    let is_bound = || {
        let node = cluster.server.must(Method::GET, "/api/v1/nodes/one", None);
        let node = tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(node));
        node.is_ok_and(|node| node["metadata"]["annotations"]["kontiki.local/host-key"].is_string())
    };

    cluster.runs("one", &token, is_bound)?;
    let output = cluster.join("agent", &token, &["--name", "one"], &[])?;

    check(
        "another host",
        &output,
        7,
        &["already has a node one", "another key", "kubectl delete node one"],
    );

    // The certificate is gone, as if it had expired while the host was off.
    let certificate = cluster.path("one/agent/client.pem");
    std::fs::remove_file(&certificate)?;
    cluster.runs("one", &token, || certificate.exists())?;
    std::fs::remove_dir_all(cluster.path("one"))?;

    cluster
        .server
        .must(Method::DELETE, "/api/v1/nodes/one", None)
        .await?;

    cluster.joins("one", &token)?;

    let servers = cluster
        .server
        .must(
            Method::GET,
            "/api/v1/namespaces/kube-system/configmaps/kontiki-servers",
            None,
        )
        .await?;

    ensure!(
        servers["data"]["1"]
            .as_str()
            .is_some_and(|names| names.contains("172.31.7.2")),
        "{servers}"
    );

    Ok(())
}

fn expired_token(cluster: &TwoHosts) -> Result<()> {
    let token = cluster.administer(&["token", "create", "--ttl", "1s"])?;

    // A join that begins before the end of the token succeeds, and the agent runs until its time limit.
    std::thread::sleep(Duration::from_secs(2));

    let output = cluster
        .join("agent", &token, &[], &[])
        .context("joining with an expired token")?;

    check(
        "expired token",
        &output,
        8,
        &[
            "the cluster does not accept this token",
            "has expired",
            "kontiki token create",
        ],
    );

    Ok(())
}
