//! Which connections go through the proxy of the environment. Linux delivers a connection to 0.0.0.0 to the loopback
//! interface, but the address is no exception to the proxy. It stands for a host outside the cluster.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use tests::cluster::kontiki;
use tests::server::{LOOPBACK, ServerProcess};

use super::WAIT;

/// A proxy and a destination, which refuse all requests and report which of them was asked.
struct Outside {
    proxy: u16,
    destination: u16,
    asked: mpsc::Receiver<&'static str>,
}

impl Outside {
    fn start() -> Result<Self> {
        let (sender, asked) = mpsc::channel();

        let listen = |name: &'static str| -> Result<u16> {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            let sender = sender.clone();
            let port = listener.local_addr()?.port();

            std::thread::spawn(move || {
                for mut stream in listener.incoming().flatten() {
                    let _ = sender.send(name);
                    let _ = BufReader::new(&stream).fill_buf();
                    let _ = stream.write_all(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n");
                }
            });

            Ok(port)
        };

        Ok(Self {
            proxy: listen("proxy")?,
            destination: listen("destination")?,
            asked,
        })
    }

    fn command(&self, variables: &[(&str, &str)]) -> Result<Command> {
        let mut command = Command::new(kontiki()?);
        let url = format!("http://me:hidden@127.0.0.1:{}", self.proxy);

        command
            .env_clear()
            .env("HTTPS_PROXY", &url)
            .env("http_proxy", url)
            .envs(variables.iter().copied());

        command.stdin(Stdio::null()).stdout(Stdio::null());
        Ok(command)
    }
}

/// Runs a server until it asks for the keys of its token issuer. Returns who was asked.
fn serve(dir: &Path, variables: &[(&str, &str)]) -> Result<&'static str> {
    let outside = Outside::start()?;
    let issuer = json!({"url": format!("https://0.0.0.0:{}", outside.destination), "audiences": ["a"]});
    let jwt = json!({"issuer": issuer, "claimMappings": {"username": {"claim": "sub", "prefix": "a:"}}});
    let file = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": [jwt]});
    std::fs::write(dir.join("issuer.json"), file.to_string())?;
    let mut server = ServerProcess::new(dir, "data");
    let mut command = outside.command(variables)?;

    command
        .args(["server", "--no-agent"])
        .args(LOOPBACK)
        .arg("--authentication-config")
        .arg(dir.join("issuer.json"));

    server.wait = WAIT;
    server.serve(command)?;
    let asked = outside.asked.recv_timeout(WAIT.limit);
    let log = server.process()?.log();
    ensure!(!log.contains("hidden"), "the log has the password: {log}");

    asked.context(log)
}

#[test]
fn a_server_uses_the_proxy_unless_the_host_is_an_exception() -> Result<()> {
    let folder = tempfile::tempdir()?;
    assert_eq!(serve(folder.path(), &[])?, "proxy");
    assert_eq!(serve(folder.path(), &[("no_proxy", "0.0.0.0/8")])?, "destination");
    Ok(())
}

#[test]
fn commands_use_the_proxy_of_their_kubeconfig_or_prefer_that_of_the_environment() -> Result<()> {
    for (host, has_own, exceptions, expected) in [
        ("0.0.0.0", false, "", &["proxy", "destination"][..]),
        ("0.0.0.0", false, "0.0.0.0:PORT", &["destination"]),
        ("127.0.0.1", false, "", &["destination"]),
        ("127.0.0.1", true, "*", &["proxy"]),
    ] {
        let outside = Outside::start()?;
        let file = tempfile::NamedTempFile::new()?;
        let proxy = has_own.then(|| format!("http://me:hidden@127.0.0.1:{}", outside.proxy));

        let cluster =
            json!({"server": format!("https://{host}:{}", outside.destination), "proxy-url": proxy});

        let kubeconfig = json!({"current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c"}}],
            "clusters": [{"name": "c", "cluster": cluster}]});

        std::fs::write(file.path(), kubeconfig.to_string())?;

        let mut command = outside.command(&[(
            "NO_PROXY",
            &exceptions.replace("PORT", &outside.destination.to_string()),
        )])?;

        let output = command
            .args(["config", "get", "--kubeconfig"])
            .arg(file.path())
            .output()?;

        let errors = String::from_utf8_lossy(&output.stderr);
        let mut asked: Vec<_> = outside.asked.try_iter().collect();
        asked.dedup();
        assert_eq!(asked, expected, "{host} with {exceptions:?}: {errors}");
        assert!(!errors.contains("hidden"), "{errors}");
    }

    Ok(())
}

#[test]
fn object_stores_use_the_proxy_unless_they_are_local() -> Result<()> {
    for (host, exceptions, expected) in [
        ("0.0.0.0", "", "proxy"),
        ("0.0.0.0", "0.0.0.0", "destination"),
        ("127.0.0.1", "", "destination"),
    ] {
        let outside = Outside::start()?;
        let endpoint = format!("http://{host}:{}", outside.destination);

        let store = [
            ("AWS_ACCESS_KEY_ID", "a"),
            ("AWS_SECRET_ACCESS_KEY", "b"),
            ("AWS_ALLOW_HTTP", "true"),
        ];

        let mut command = outside.command(&store)?;
        command.env("AWS_ENDPOINT", endpoint).env("NO_PROXY", exceptions);
        let output = command.args(["backup", "list", "s3://bucket/folder"]).output()?;
        let errors = String::from_utf8_lossy(&output.stderr);

        assert_eq!(
            outside.asked.try_recv().ok(),
            Some(expected),
            "{host} with {exceptions:?}: {errors}"
        );

        assert!(!errors.contains("hidden"), "{errors}");
    }

    Ok(())
}
