//! Findings reach a real Alertmanager and other receivers: once per cluster, after failures, and also without a quorum.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use http::Method;
use serde_json::{Value, json};
use tests::cluster::kontiki;
use tests::local::free_port;
use tests::process::Process;
use tests::server::ServerProcess;
use tests::wait::Wait;

const ALERTMANAGER: &str = "prometheus-alertmanager";
const WAIT: Wait = Wait::seconds(240).every_ms(500);

/// A server on the loopback address, and the flags with which it starts.
struct Member {
    server: ServerProcess,
    flags: Vec<String>,
    port: u16,
}

impl Member {
    fn start(folder: &Path, name: &str, first: Option<&Self>) -> Result<Self> {
        let port = free_port()?;
        let peers = free_port()?;

        let mut flags = format!(
            "--bind 127.0.0.1 --advertise-address 127.0.0.1 --name {name} --port {port} --peer-port {peers}"
        );

        if let Some(Self { server, port, .. }) = first {
            flags += &format!(
                " --join https://127.0.0.1:{port} --token-file {}/server/join-token",
                server.data.display()
            );
        }

        let flags = flags.split(' ').map(str::to_owned).collect();

        let mut member = Self {
            server: ServerProcess::new(folder, name),
            flags,
            port,
        };

        member.serve()?;
        Ok(member)
    }

    fn serve(&mut self) -> Result<()> {
        self.server.serve(self.command()?)
    }

    fn command(&self) -> Result<Command> {
        self.server
            .with_flags(&self.flags.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// The exit code and all output of a command.
    fn run(&self, words: &str) -> Result<(i32, String)> {
        let mut command = Command::new(kontiki()?);

        let output = command
            .args(words.split(' '))
            .arg("--kubeconfig")
            .arg(&self.server.endpoint.kubeconfig)
            .output()?;

        Ok((
            output.status.code().unwrap_or(-1),
            String::from_utf8([output.stdout, output.stderr].concat())?,
        ))
    }

    fn must(&self, words: &str) -> Result<String> {
        let (code, said) = self.run(words)?;
        ensure!(code == 0, "{words}: {said}");
        Ok(said)
    }
}

/// An HTTP server that keeps the requests that it accepts.
#[derive(Default)]
struct Receiver {
    /// The head and the body of each.
    accepted: Mutex<Vec<(String, String)>>,
    /// The number of messages that it is still to refuse.
    refusals: AtomicUsize,
}

impl Receiver {
    fn start() -> Result<(Arc<Self>, u16)> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let receiver = Arc::<Self>::default();
        let port = listener.local_addr()?.port();
        let serving = receiver.clone();

        std::thread::spawn(move || {
            listener
                .incoming()
                .flatten()
                .for_each(|stream| drop(serving.answer(&stream)))
        });

        Ok((receiver, port))
    }

    fn answer(&self, mut stream: &TcpStream) -> Result<()> {
        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        while reader.read_line(&mut head)? > 2 {}

        let length = head
            .lines()
            .find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());

        let mut body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body)?;

        let is_refused = !body.is_empty()
            && self
                .refusals
                .try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1))
                .is_ok();

        if !is_refused {
            self.accepted
                .lock()
                .expect("no holder panics")
                .push((head, String::from_utf8(body)?));
        }

        let status = if is_refused { 503 } else { 200 };

        Ok(write!(
            stream,
            "HTTP/1.1 {status} \r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
        )?)
    }

    /// How often a text is in the accepted requests.
    fn count(&self, text: &str) -> usize {
        let accepted = self.accepted.lock().expect("no holder panics");

        accepted
            .iter()
            .map(|(head, body)| head.matches(text).count() + body.matches(text).count())
            .sum()
    }

    fn gets(&self, text: &str) -> Result<()> {
        let waited = WAIT.block_until(text, || Ok(self.count(text) > 0));
        waited.with_context(|| format!("{:#?}", self.accepted.lock().expect("no holder panics")))
    }
}

/// The active alerts of Alertmanager.
fn alerts(port: u16) -> Result<Vec<Value>> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    let mut answer = String::new();
    stream.write_all(b"GET /api/v2/alerts HTTP/1.0\r\n\r\n")?;
    stream.read_to_string(&mut answer)?;

    Ok(serde_json::from_str(
        answer.split_once("\r\n\r\n").context("an answer of HTTP")?.1,
    )?)
}

#[tokio::test]
async fn alertmanager_receives_a_failed_backup_and_its_resolution() -> Result<()> {
    if Command::new(ALERTMANAGER).arg("--version").output().is_err() {
        skipped::report!("notifications to Alertmanager ({ALERTMANAGER} is missing)");
        return Ok(());
    }

    let folder = tempfile::tempdir()?;
    let port = free_port()?;
    let (behind, hook) = Receiver::start()?;

    let receivers =
        json!([{"name": "hook", "webhook_configs": [{"url": format!("http://127.0.0.1:{hook}/")}]}]);

    let route =
        json!({"receiver": "hook", "group_by": ["alertname"], "group_wait": "0s", "group_interval": "1s"});

    std::fs::write(
        folder.path().join("alertmanager.yml"),
        json!({"route": route, "receivers": receivers}).to_string(),
    )?;

    let mut command = Command::new(ALERTMANAGER);

    command.args([
        "--config.file=alertmanager.yml",
        "--storage.path=alerts",
        "--cluster.listen-address=",
    ]);

    command
        .arg(format!("--web.listen-address=127.0.0.1:{port}"))
        .current_dir(folder.path());

    let _alertmanager = Process::spawn(&mut command, &folder.path().join("alertmanager.log"))?;
    let member = Member::start(folder.path(), "only", None)?;
    let backups = folder.path().join("backups");
    WAIT.block_until("Alertmanager answers", || alerts(port).map(|_| true))?;

    ensure!(member.run("notify test")?.1.contains("no receiver is set"));

    ensure!(
        member
            .run("config set notify-url=127.0.0.1:1")?
            .1
            .contains("must be a URL")
    );

    member.must(&format!(
        "config set notify-url=http://127.0.0.1:{port}/api/v2/alerts#cluster=shop"
    ))?;

    ensure!(member.must("notify test")?.contains("alertmanager   accepted"));
    behind.gets("NotificationTest")?;

    member.must(&format!("backup schedule {}", backups.display()))?;

    WAIT.block_until("there is a backup", || {
        Ok(member.run("status")?.1.contains("verified"))
    })?;

    let aside = folder.path().join("aside");
    std::fs::rename(&backups, &aside)?;
    std::fs::write(&backups, "")?;
    member.must("config set history-age=8d")?;

    let failing = || {
        Ok::<_, anyhow::Error>(
            alerts(port)?
                .into_iter()
                .find(|alert| alert["labels"]["alertname"] == "BackupFailing"),
        )
    };

    WAIT.block_until("the failure is an alert", || Ok(failing()?.is_some()))
        .with_context(|| member.server.log())?;

    let alert = failing()?.context("the alert lasts")?;
    let labels = json!({"alertname": "BackupFailing", "cluster": "shop", "job": "kontiki", "severity": "warning", "subject": "server/only"});

    ensure!(
        alert["labels"] == labels && alert["annotations"]["description"].is_string(),
        "{alert:#}"
    );

    std::fs::remove_file(&backups)?;
    std::fs::rename(&aside, &backups)?;
    behind.gets(r#""status":"resolved","labels":{"alertname":"BackupFailing""#)?;
    ensure!(failing()?.is_none());
    Ok(())
}

#[tokio::test]
async fn three_servers_send_each_finding_once_and_stop_the_heartbeat() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (receiver, port) = Receiver::start()?;
    let mut first = Member::start(folder.path(), "a", None)?;
    let mut second = Member::start(folder.path(), "b", Some(&first))?;
    let mut third = Member::start(folder.path(), "c", Some(&first))?;

    WAIT.block_until("three servers vote", || {
        Ok(first.must("status")?.contains("3 voting"))
    })?;

    first.must("config set encrypt-resources=configmaps,events,leases.coordination.k8s.io")?;
    let url = format!("http://127.0.0.1:{port}");

    first.must(&format!(
        "config set notify-url=secret:topic#format=ntfy heartbeat-url={url}/ping#every=15s"
    ))?;

    let (code, said) = third.run("notify test")?;

    ensure!(
        code != 0 && said.contains("cannot read the Secret kube-system/topic"),
        "{said}"
    );

    let [url, token] = [format!("{url}/hidden"), "Bearer word".into()]
        .map(|text| base64::prelude::BASE64_STANDARD.encode(text));

    let secret = json!({"metadata": {"name": "topic"}, "data": {"url": url, "authorization": token}});

    first
        .server
        .must(
            Method::POST,
            "/api/v1/namespaces/kube-system/secrets",
            Some(&secret),
        )
        .await?;

    third.must("notify test")?;
    ensure!(receiver.count("NotificationTest") == 1 && receiver.count("authorization: Bearer word") == 1);

    // Two of them are those of the tests.
    WAIT.block_until("a heartbeat arrives", || Ok(receiver.count("GET /ping ") > 2))?;

    receiver.refusals.store(2, Ordering::SeqCst);
    third.server.kill();
    let is_failing = || Ok(second.run("status")?.1.contains("notify-url: it answers 503"));
    WAIT.block_until("the failures are a finding at a follower", is_failing)?;

    ensure!(
        !second.run("status -o json")?.1.contains("hidden"),
        "the URL is shown"
    );

    let beats = receiver.count("GET /ping ");
    receiver.gets("warning ServerUnreachable")?;
    let ledger = "/api/v1/namespaces/kube-system/configmaps/kontiki-notified";

    let is_recorded = async || {
        Ok(first
            .server
            .must(Method::GET, ledger, None)
            .await?
            .to_string()
            .contains("ServerUnreachable"))
    };

    WAIT.until("the notification is recorded", is_recorded).await?;

    // The server that remains is not the one that has sent so far.
    first.server.kill();
    receiver.gets("critical NoQuorum")?;

    ensure!(
        receiver.count("GET /ping ") == beats,
        "a cluster with findings has sent a heartbeat"
    );

    // It cannot write to the cluster what it has sent, and remembers that across a restart.
    let kept = second.server.data.join("server/notified.json");

    WAIT.block_until("the sender has a record", || {
        Ok(std::fs::read_to_string(&kept)?.contains("NoQuorum"))
    })?;

    second.server.kill();
    second.server.spawn(second.command()?)?;
    third.serve()?;
    first.serve()?;
    receiver.gets("resolved NoQuorum")?;
    receiver.gets("resolved ServerUnreachable")?;

    WAIT.block_until("the heartbeat continues", || {
        Ok(receiver.count("GET /ping ") > beats)
    })?;

    for text in [
        "critical NoQuorum",
        "resolved NoQuorum",
        "warning ServerUnreachable: server c",
        "resolved ServerUnreachable: server c",
    ] {
        ensure!(
            receiver.count(text) == 1,
            "{text}: {:#?}",
            receiver.accepted.lock().expect("no holder panics")
        );
    }

    second.server.stop()
}
