//! Each file of a server's data directory is removed, emptied and truncated in turn.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use http::Method;
use serde_json::{Value, json};
use tests::api::ApiAccess;
use tests::process::Process;
use tests::wait::until;

use super::damage::{ALL, Damage};
use super::site::{ExitOutput, Site, call, files};

/// The files without which a server does not start, besides those of the log.
const KEYS: [&str; 7] = [
    "encryption.key",
    "join-token",
    "pki/ca.crt",
    "pki/ca.key",
    "pki/peer-ca.crt",
    "pki/peer-ca.key",
    "pki/service-account.key",
];

/// The files that a server gets back exactly.
const DERIVED: [&str; 4] = ["agent-token", "cluster.json", "member", "version"];
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
/// Settings that a server must not replace with the defaults.
const SETTINGS: [&str; 2] = ["--cluster-domain", "example.test"];

/// A server whose files are damaged, with what it had before.
struct Victim<'a> {
    site: &'a Site,
    name: &'static str,
    host: u8,
    /// The kubeconfig of the first start.
    admin: ApiAccess,
    /// A token of a service account.
    token: Value,
    kept: Vec<Vec<u8>>,
}

fn is_full() -> bool {
    std::env::var("KONTIKI_STARTING").is_ok_and(|form| form == "full")
}

impl<'a> Victim<'a> {
    /// Writes the data, and stops the server.
    async fn of(site: &'a Site, name: &'static str, host: u8, mut server: Process) -> Result<Self> {
        let admin = site.admin(name)?;
        let dir = site.path(name).join("server");
        let secret = json!({"metadata": {"name": "kept"}, "stringData": {"answer": "42"}});
        call(&admin, Method::POST, SECRETS, Some(&secret)).await?;

        // With these, the log has several segments and an index, and the history is on disk.
        for _ in 0..if is_full() { 12 } else { 0 } {
            let large =
                json!({"metadata": {"generateName": "large-"}, "stringData": {"x": "x".repeat(600_000)}});

            call(&admin, Method::POST, SECRETS, Some(&large)).await?;
        }

        let accounts = "/api/v1/namespaces/default/serviceaccounts";

        call(
            &admin,
            Method::POST,
            accounts,
            Some(&json!({"metadata": {"name": "app"}})),
        )
        .await?;

        let issued = call(
            &admin,
            Method::POST,
            &format!("{accounts}/app/token"),
            Some(&json!({"spec": {}})),
        )
        .await?;

        server
            .runs_until(|_| !dir.join("founding").exists() && (!is_full() || dir.join("history").exists()))?;

        server.stop()?;

        Ok(Self {
            site,
            name,
            host,
            admin,
            token: issued["status"]["token"].clone(),
            kept: kept(&dir)?,
        })
    }

    /// A refusal is quick, and a repair takes a whole start. The short form therefore tries one damage on every
    /// `step`th of the files that are repaired.
    async fn lose_each_file(&self, step: usize) -> Result<()> {
        let dir = self.site.path(self.name).join("server");

        for (number, path) in files(&dir)?.iter().enumerate() {
            let name = path.strip_prefix(&dir)?.to_string_lossy();
            let is_needed = KEYS.contains(&&*name) || name.starts_with("raft/segment-");

            for (kind, damage) in ALL.into_iter().enumerate() {
                let is_chosen =
                    kind == number % ALL.len() && (number % step == 0 || DERIVED.contains(&&*name));

                // sled gives some of its files another name at each start.
                if (is_needed || is_chosen || name == "member" || is_full()) && path.exists() {
                    let is_refused = self
                        .lose(&dir, path, damage)
                        .await
                        .with_context(|| format!("{name} {damage:?}"))?;

                    let is_store = name.starts_with("raft/") || name.starts_with("history/");

                    ensure!(
                        is_refused == is_needed || (is_refused && is_store),
                        "{name} {damage:?}: {is_refused}"
                    );
                }
            }
        }

        self.works(self.site.start(self.name, self.host, &[])?).await
    }

    /// Returns whether the start was refused.
    async fn lose(&self, dir: &Path, path: &Path, damage: Damage) -> Result<bool> {
        let damaged = damage.inflict(dir, path)?;

        match self
            .site
            .attempt(self.name, self.site.server(self.name, self.host, &[])?)?
        {
            Ok(server) => self.works(server).await.map(|()| false),
            Err(refusal) => {
                damaged.put_back_after(&refusal)?;

                if is_full() {
                    self.works(self.site.start(self.name, self.host, &[])?).await?;
                }

                Ok(true)
            }
        }
    }

    /// Checks that the server has its objects and keys, accepts the old credentials and writes. Stops it.
    async fn works(&self, server: Process) -> Result<()> {
        let secret = call(&self.admin, Method::GET, &format!("{SECRETS}/kept"), None).await?;
        ensure!(secret["data"]["answer"] == "NDI=", "{secret}");
        let review = json!({"spec": {"token": self.token}});

        let review = call(
            &self.admin,
            Method::POST,
            "/apis/authentication.k8s.io/v1/tokenreviews",
            Some(&review),
        )
        .await?;

        ensure!(review["status"]["authenticated"] == true, "{review}");
        let renewed = self.site.admin(self.name)?;
        let new = json!({"metadata": {"generateName": "new-"}});

        until("a write succeeds", async || {
            call(&renewed, Method::POST, SECRETS, Some(&new))
                .await
                .map(|_| true)
        })
        .await?;

        server.stop()?;

        ensure!(
            kept(&self.site.path(self.name).join("server"))? == self.kept,
            "a key or a setting has changed"
        );

        Ok(())
    }
}

fn kept(dir: &Path) -> Result<Vec<Vec<u8>>> {
    KEYS.iter()
        .chain(&DERIVED)
        .map(|name| std::fs::read(dir.join(name)).context(*name))
        .collect()
}

#[tokio::test]
async fn the_only_server_repairs_or_names_each_lost_file() -> Result<()> {
    let Some(site) = Site::enter()? else { return Ok(()) };
    let server = site.start("a", 11, &SETTINGS)?;
    Victim::of(&site, "a", 11, server).await?.lose_each_file(1).await
}

#[tokio::test]
async fn one_of_three_servers_repairs_or_names_each_lost_file() -> Result<()> {
    let Some(site) = Site::enter()? else { return Ok(()) };
    let [_a, _b, c] = site.three()?;
    Victim::of(&site, "c", 13, c).await?.lose_each_file(4).await?;

    // Directories of earlier versions have no second copy of the number. The log says which numbers there are.
    let member = site.shell("cat c/server/member; rm c/server/member c/server/identity.json")?;
    let refusal = ExitOutput::of(site.attempt("c", site.server("c", 13, &[])?)?)?;
    let fix = refusal.fix_for("c/server/member is missing")?;

    ensure!(
        fix.contains(&format!("if it was 10.0.0.13:6444: echo {} >", member.trim())),
        "{fix}"
    );

    Ok(())
}

/// The command in the last line of a fix that contains a word.
fn command_in<'a>(fix: &'a str, word: &str) -> Result<&'a str> {
    let line = fix
        .lines()
        .rfind(|line| line.contains(word))
        .with_context(|| format!("no {word}: {fix}"))?;

    Ok(&line[line.find(word).unwrap_or_default()..])
}

#[tokio::test]
async fn the_commands_in_the_fixes_work() -> Result<()> {
    let Some(site) = Site::enter()? else { return Ok(()) };
    let server = site.start("a", 11, &SETTINGS)?;
    let victim = Victim::of(&site, "a", 11, server).await?;

    let follow = |loss: &str, file: &str, word: &str| {
        site.shell(&format!("cd a/server; {loss}"))?;
        let refusal = ExitOutput::of(site.attempt("a", site.server("a", 11, &[])?)?)?;
        site.shell(command_in(refusal.fix_for(file)?, word)?)?;
        site.start("a", 11, &[])
    };

    victim
        .works(follow("rm pki/ca.crt; touch pki/ca.key.lost", "ca.crt", "sed ")?)
        .await?;

    ensure!(
        !site.path("a/server/pki/ca.key.lost").exists(),
        "the mark of a file that is whole stays"
    );

    follow("rm cluster.json identity.json", "cluster.json", "echo ")?.stop()?;
    ensure!(site.shell("cat a/server/cluster.json")?.contains(SETTINGS[1]));

    let _server = follow("rm pki/ca.key", "ca.key", "touch ")?;
    let admin = site.admin("a")?;
    let authority = site.shell("cat a/server/pki/ca.crt")?;
    call(&admin, Method::GET, &format!("{SECRETS}/kept"), None).await?;
    let settings = "/api/v1/namespaces/kube-system/configmaps/kontiki-cluster";

    let is_published =
        async || Ok(call(&admin, Method::GET, settings, None).await?["data"]["ca.crt"] == *authority);

    until("joining nodes get the new authority", is_published).await?;
    let keys = site.shell("ls a/server/pki")?;

    ensure!(
        !keys.lines().any(|file| file.ends_with(".lost")),
        "a mark stays after the repair: {keys}"
    );

    site.shell("ls a/server/pki/ca.crt.old-*; $0 member list --data-dir a --server https://10.0.0.11:6443")?;
    Ok(())
}

#[tokio::test]
async fn a_server_starts_on_a_disk_that_was_filled_in_its_first_second() -> Result<()> {
    const FILL: &str = "cat /dev/zero >>a/filler 2>/dev/null || true";
    let Some(site) = Site::enter()? else { return Ok(()) };
    site.shell("mkdir a; mount -t tmpfs -o size=120m tmpfs a")?;
    let mut server = site.start("a", 11, &[])?;
    server.runs_until(|_| site.path("a/server/pki/service-account.key").exists())?;
    let deployments = "/apis/apps/v1/namespaces/default/deployments";

    let template =
        json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "a", "image": "a"}]}});

    let spec = json!({"replicas": 3, "selector": {"matchLabels": {"a": "b"}}, "template": template});

    call(
        &site.admin("a")?,
        Method::POST,
        deployments,
        Some(&json!({"metadata": {"name": "old"}, "spec": spec})),
    )
    .await?;

    // An object that each start creates.
    call(
        &site.admin("a")?,
        Method::DELETE,
        "/apis/rbac.authorization.k8s.io/v1/clusterroles/view",
        None,
    )
    .await?;

    site.shell(FILL)?;
    drop(server);

    // With another address, it also has to write a certificate.
    let server = site.start("a", 12, &[])?;
    site.shell(FILL)?;
    let admin = site.admin("a")?;
    call(&admin, Method::DELETE, "/api/v1/namespaces/default/pods", None).await?;

    for _ in 0..20 {
        let refused = call(
            &admin,
            Method::POST,
            SECRETS,
            Some(&json!({"metadata": {"name": "new"}})),
        )
        .await;

        ensure!(refused.is_err_and(|error| error.to_string().contains("no space left")));
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }

    call(&admin, Method::DELETE, &format!("{deployments}/old"), None).await?;
    let log = server.log();
    let count = |text: &str| log.lines().filter(|line| line.contains(text)).count();

    ensure!(
        (count("accepting only deletions"), count("the audit log")) == (1, 1),
        "{log}"
    );

    // The third line is about the names of this server, which have changed with its address.
    ensure!(count("space left") <= 3, "{log}");
    Ok(())
}
