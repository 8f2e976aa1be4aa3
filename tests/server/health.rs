//! `kontiki status` names the faults of each server at every server, and is healthy again after their repair.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use http::Method;
use nix::sched::{CloneFlags, unshare};
use serde_json::{Value, json};
use tests::api::{ApiAccess, ApiConnection};
use tests::cluster::{DevServer, faketime, kontiki};
use tests::disk::{LoopDisk, build_sick_library};
use tests::local::free_port;
use tests::server::{LOOPBACK, ServerProcess, succeed};
use tests::wait::Wait;

const WAIT: Wait = Wait::seconds(120).every_ms(400);
const STATUS: &str = "/kontiki/v1/status";
/// The checks read these from the store, so all tests run with them encrypted.
const ENCRYPTED: &str =
    "encrypt-resources=configmaps,events,nodes,persistentvolumeclaims,pods,services,deployments.apps";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Three servers on the loopback address. Each has a working directory and a disk of its own.
struct Servers {
    all: Vec<ServerProcess>,
    ports: Vec<[u16; 2]>,
    library: PathBuf,
    folder: tempfile::TempDir,
}

#[tokio::test]
async fn every_server_names_the_faults_of_each() -> Result<()> {
    let mut servers = Servers::start()?;
    encrypt(&servers.all[0].endpoint.kubeconfig)?;
    servers.agree("").await?;
    a_backup_fails_on_one_follower(&servers).await?;
    a_disk_is_slow_and_then_fails(&servers).await?;
    a_key_is_deleted_and_another_one_rotated(&servers).await?;

    servers.all[2].kill();

    servers
        .agree("ServerNotChecked server/s2, ServerUnreachable server/s2")
        .await?;

    let Some(library) = faketime() else {
        skipped::report!("a wrong clock (libfaketime is missing: package faketime)");
        return Ok(());
    };

    let mut command = servers.command(2)?;

    command
        .env("LD_PRELOAD", library)
        .env("FAKETIME", "+30s")
        .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");

    servers.all[2].serve(command)?;
    servers.agree("ClockSkew server/s2").await
}

/// The destination is the same path at each server, and leads to its working directory.
async fn a_backup_fails_on_one_follower(servers: &Servers) -> Result<()> {
    let obstacle = servers.path(2, "backups");
    fs::write(&obstacle, "")?;
    let data = json!({"directory": "/proc/self/cwd/backups", "every": "PT1H", "keep": "PT24H"});
    let schedule = json!({"metadata": {"name": "kontiki-backup"}, "data": data});

    servers.all[0]
        .must(
            Method::POST,
            "/api/v1/namespaces/kube-system/configmaps",
            Some(&schedule),
        )
        .await?;

    servers.agree("BackupFailing server/s2").await?;

    let first = &servers.all[0];
    let of_user = status(&["--kubeconfig".as_ref(), &first.endpoint.kubeconfig])?;

    for (code, said) in [status(&["--data-dir".as_ref(), &first.data])?, of_user] {
        ensure!(
            code == 3 && said.contains("\nwarning BackupFailing: backups fail on server s2: "),
            "{code} {said}"
        );
    }

    let series = [
        r#"kontiki_finding{name="BackupFailing",severity="warning",subject="server/s2"} 1"#,
        r#"kontiki_health{health="degraded"} 1"#,
    ];

    WAIT.until("the metrics have the finding", async || {
        let (_, page) = first.api().await?.fetch(Method::GET, "/metrics", None).await?;

        Ok(series
            .iter()
            .all(|wanted| String::from_utf8_lossy(&page).lines().any(|line| line == *wanted)))
    })
    .await?;

    fs::remove_file(obstacle)?;
    servers.agree("").await
}

/// No client writes, so only a probe can find the faults and their end.
async fn a_disk_is_slow_and_then_fails(servers: &Servers) -> Result<()> {
    let behaviour = servers.path(1, "disk");
    let mut api = servers.all[0].api().await?;

    for (how, name) in [
        ("slow 250000", "DiskSlow server/s1"),
        ("fail", "DiskFailing server/s1"),
    ] {
        fs::write(&behaviour, how)?;

        WAIT.until(name, async || Ok(named(&fetched(&mut api).await?).contains(name)))
            .await?;
    }

    fs::write(&behaviour, "")?;
    servers.agree("").await
}

async fn a_key_is_deleted_and_another_one_rotated(servers: &Servers) -> Result<()> {
    let key = servers.all[1].data.join("server/pki/ca.key");
    let aside = servers.path(1, "ca.key");
    fs::rename(&key, &aside)?;
    servers.agree("DataFileDamaged server/s1").await?;
    fs::rename(&aside, &key)?;

    let first = &servers.all[0];
    first.with_data("cert rotate-token-key --trust-only")?;

    for last_word in ["rotate-token-key", "--finish"] {
        let said = first.with_data("status")?;

        let (_, rest) = said
            .split_once("info RotationUnfinished")
            .with_context(|| said.clone())?;

        let next = rest
            .lines()
            .nth(1)
            .and_then(|line| line.strip_prefix("  next  kontiki "))
            .context("a command")?;

        ensure!(next.contains(&format!("{last_word} --data-dir")), "{next}");
        WAIT.until(next, async || first.run(next).map(|_| true)).await?;
    }

    WAIT.until("the rotation has ended", async || {
        Ok(!first.with_data("status")?.contains("Rotation"))
    })
    .await
}

#[tokio::test]
async fn a_full_disk_is_announced_and_explains_refused_writes() -> Result<()> {
    if let Some(reason) = LoopDisk::unfit() {
        skipped::report!("the status on a full disk ({reason})");
        return Ok(());
    }

    // Only this thread and its processes see the disk.
    unshare(CloneFlags::CLONE_NEWNS)?;
    succeed(Command::new("mount").args(["--make-rprivate", "/"]))?;
    let disk = LoopDisk::make(500)?;
    let folder = tempfile::tempdir()?;
    let mut server = ServerProcess::new(folder.path(), "only");
    server.data = disk.root().join("data");
    server.serve(server.with_flags(&[&LOOPBACK[..], &["--name=s"]].concat())?)?;
    let mut api = server.api().await?;
    encrypt(&server.endpoint.kubeconfig)?;
    becomes(&mut api, "").await?;

    let free = fetched(&mut api).await?["servers"][0]["disks"][0]["freeBytes"]
        .as_u64()
        .context("a size")?;

    let large = disk.root().join("large");
    let rest = disk.root().join("rest");

    succeed(
        Command::new("fallocate")
            .arg("-l")
            .arg((free - (32 << 20)).to_string())
            .arg(&large),
    )?;

    becomes(&mut api, "DiskSpaceLow server/s").await?;
    let mut file = fs::File::create(&rest)?;
    while file.write_all(&[0; 1 << 16]).is_ok() {}
    drop(file);
    let object = json!({"metadata": {"generateName": "c"}});

    WAIT.until("writes are refused", async || {
        Ok(api.send(Method::POST, CONFIG_MAPS, Some(&object)).await?.0 == 503)
    })
    .await?;

    let (code, said) = status(&["--kubeconfig".as_ref(), &server.endpoint.kubeconfig])?;

    let parts = [
        "critical WritesRefused: server s refuses",
        "critical DiskFull",
        "no space left on /dev/loop",
    ];

    ensure!(
        code == 3 && parts.iter().all(|part| said.contains(part)),
        "{code} {said}"
    );

    [large, rest].iter().try_for_each(fs::remove_file)?;
    becomes(&mut api, "").await?;

    server
        .must(Method::POST, CONFIG_MAPS, Some(&object))
        .await
        .map(drop)
}

#[tokio::test]
async fn a_server_for_tests_names_what_strains_it() -> Result<()> {
    let dev = DevServer::start(&["--no-controllers"])?;
    let mut api = ApiAccess::read(&dev.kubeconfig)?.connect().await?;
    encrypt(&dev.kubeconfig)?;
    let (code, said) = status(&["--kubeconfig".as_ref(), &dev.kubeconfig])?;

    ensure!(
        code == 3 && said.contains("warning ControllersPaused") && !said.contains("ackup"),
        "{code} {said}"
    );

    let object = |value: &str| json!({"metadata": {"name": "c"}, "data": {"a": value}});
    api.send(Method::POST, CONFIG_MAPS, Some(&object(""))).await?;

    WAIT.until("the loops are named", async || {
        for writer in ["one", "other"].repeat(16) {
            api.send(
                Method::PUT,
                &format!("{CONFIG_MAPS}/c?fieldManager={writer}"),
                Some(&object(writer)),
            )
            .await?;

            api.send(Method::GET, CONFIG_MAPS, None).await?;
        }

        let found = named(&fetched(&mut api).await?);
        let is_polling = found.iter().any(|one| one.starts_with("ClientPolling user/"));

        ensure!(
            is_polling && found.contains("WritersFighting configmaps/default/c"),
            "{found:?}"
        );

        Ok(true)
    })
    .await?;

    api.send(
        Method::PUT,
        &format!("{CONFIG_MAPS}/c"),
        Some(&object(&"x".repeat(1_000_000))),
    )
    .await?;

    let limit = ["config", "set", "memory-limit=1Mi", "--kubeconfig"];
    succeed(Command::new(kontiki()?).args(limit).arg(&dev.kubeconfig))?;

    WAIT.until("the limit is named", async || {
        Ok(named(&fetched(&mut api).await?).contains("WritesRefused "))
    })
    .await?;

    let other = json!({"metadata": {"name": "d"}});

    ensure!(
        api.send(Method::POST, CONFIG_MAPS, Some(&other)).await?.0 == 507,
        "the finding is true"
    );

    Ok(())
}

#[tokio::test]
async fn a_tenant_who_writes_much_hides_no_finding() -> Result<()> {
    let dev = DevServer::start(&["--no-controllers"])?;
    let mut api = ApiAccess::read(&dev.kubeconfig)?.connect().await?;
    encrypt(&dev.kubeconfig)?;

    for namespace in ["hog", "shop"] {
        let named = |name| json!({"metadata": {"name": name}});
        write(&mut api, Method::POST, "/api/v1/namespaces", &named(namespace)).await?;
        write(
            &mut api,
            Method::POST,
            &format!("/api/v1/namespaces/{namespace}/serviceaccounts"),
            &named("default"),
        )
        .await?;

        let pods = format!("/api/v1/namespaces/{namespace}/pods");
        let mut pod = write(&mut api, Method::POST, &pods, &pod("web", "")).await?;
        let container = json!({"name": "c", "state": {"waiting": {"reason": "CrashLoopBackOff"}}});
        pod["status"] = json!({"phase": "Running", "containerStatuses": [container]});
        write(&mut api, Method::PUT, &format!("{pods}/web/status"), &pod).await?;
    }

    for number in 0..18 {
        let large = pod(&format!("large-{number}"), &"x".repeat(1_000_000));
        write(&mut api, Method::POST, "/api/v1/namespaces/hog/pods", &large).await?;
    }

    let found = named(&fetched(&mut api).await?);

    for expected in [
        "PodCrashLooping pod/shop/web",
        "PodCrashLooping pod/hog/web",
        "NamespacePartlyChecked namespace/hog",
    ] {
        ensure!(found.contains(expected), "{expected} in {found:?}");
    }

    ensure!(
        !found
            .iter()
            .any(|one| one.starts_with("CheckIncomplete") || one.ends_with("namespace/shop")),
        "{found:?}"
    );
    Ok(())
}

fn pod(name: &str, argument: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "web", "args": [argument]}]}})
}

async fn write(api: &mut ApiConnection, method: Method, path: &str, object: &Value) -> Result<Value> {
    let (code, written) = api.send(method, path, Some(object)).await?;
    ensure!(code.is_success(), "{code} {written}");
    Ok(written)
}

fn encrypt(kubeconfig: &Path) -> Result<()> {
    succeed(
        Command::new(kontiki()?)
            .args(["config", "set", ENCRYPTED, "--kubeconfig"])
            .arg(kubeconfig),
    )
    .map(drop)
}

impl Servers {
    fn start() -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let library = build_sick_library(folder.path())?;

        let mut servers = Self {
            all: Vec::new(),
            ports: Vec::new(),
            library,
            folder,
        };

        for number in 0..3 {
            let own = servers.path(number, "");
            fs::create_dir(&own)?;
            servers.all.push(ServerProcess::new(&own, "server"));
            servers.ports.push([free_port()?, free_port()?]);
            let command = servers.command(number)?;
            servers.all[number].serve(command)?;
        }

        Ok(servers)
    }

    fn command(&self, number: usize) -> Result<Command> {
        let [api, peer] = self.ports[number];
        let mut command = self.all[number].with_flags(&LOOPBACK[2..])?;

        command.args([
            format!("--name=s{number}"),
            format!("--port={api}"),
            format!("--peer-port={peer}"),
        ]);

        if number > 0 {
            command.arg(format!("--join=https://127.0.0.1:{}", self.ports[0][0]));

            command
                .arg("--token-file")
                .arg(self.all[0].data.join("server/join-token"));
        }

        command
            .env("LD_PRELOAD", &self.library)
            .env("SICK_DISK", self.path(number, "disk"));

        Ok(command)
    }

    fn path(&self, number: usize, name: &str) -> PathBuf {
        self.folder.path().join(number.to_string()).join(name)
    }

    /// Waits until each running server has exactly these findings above `info`.
    async fn agree(&self, expected: &str) -> Result<()> {
        for server in self.all.iter().filter(|server| server.is_started()) {
            becomes(&mut server.api().await?, expected).await?;
        }

        Ok(())
    }
}

/// Waits until the findings above `info` are exactly these.
async fn becomes(api: &mut ApiConnection, expected: &str) -> Result<()> {
    WAIT.until(&format!("the findings are [{expected}]"), async || {
        let mut status = fetched(api).await?;

        status["findings"]
            .as_array_mut()
            .context("a list")?
            .retain(|finding| finding["severity"] != "info");

        let health = if expected.is_empty() {
            "healthy"
        } else {
            "degraded"
        };

        let found = named(&status).into_iter().collect::<Vec<_>>().join(", ");

        ensure!(
            found == expected && status["health"] == health,
            "{} {}",
            status["health"],
            status["findings"]
        );

        Ok(true)
    })
    .await
}

async fn fetched(api: &mut ApiConnection) -> Result<Value> {
    let (code, status) = api.send(Method::GET, STATUS, None).await?;
    ensure!(code.is_success(), "{code} {status}");
    Ok(status)
}

/// The name and the subject of each finding.
fn named(status: &Value) -> BTreeSet<String> {
    let word = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let findings = status["findings"].as_array().into_iter().flatten();

    findings
        .map(|finding| format!("{} {}", word(&finding["name"]), word(&finding["subject"])))
        .collect()
}

/// The exit code and the output of `kontiki status`.
fn status(flags: &[&Path; 2]) -> Result<(i32, String)> {
    let output = Command::new(kontiki()?).arg("status").args(flags).output()?;

    Ok((
        output.status.code().unwrap_or(-1),
        String::from_utf8([output.stdout, output.stderr].concat())?,
    ))
}
