//! The commands for operators on three servers that have unusual ports: how they find their cluster, whom they admit, and
//! what they advise when servers are lost.

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use serde_json::{Value, json};
use tests::api::ApiAccess;
use tests::cluster::kontiki;
use tests::server::ServerProcess;
use tests::wait::until;

struct Servers {
    all: [ServerProcess; 3],
    folder: tempfile::TempDir,
}

#[tokio::test]
async fn commands_find_their_cluster_and_give_advice_that_works() -> Result<()> {
    let folder = tempfile::tempdir()?;

    let mut servers = Servers {
        all: ["s1", "s2", "s3"].map(|name| ServerProcess::new(folder.path(), name)),
        folder,
    };

    servers.start(&[1])?;
    servers.start(&[2, 3])?;

    until("all servers have names", async || {
        Ok(servers
            .run("member list --data-dir s2", 0)?
            .matches("  s")
            .count()
            == 3)
    })
    .await?;

    for number in 1..=3 {
        let log = servers.read(&format!("s{number}.log"))?;
        ensure!(!log.contains("ERROR"), "a healthy start: {log}");
    }

    // The port was a flag of the server.
    servers.run("backup create copy --data-dir s3", 0)?;
    an_administrator_needs_no_file_of_a_server(&servers)?;
    the_claims_of_a_lost_node_are_named(&servers).await?;
    kubeconfigs_are_merged_and_run_plugins(&servers).await?;
    no_command_guesses_between_two_clusters(&servers)?;
    advice_follows_the_quorum(&mut servers).await
}

/// The host is the server s1, and the kubeconfig leads elsewhere.
fn no_command_guesses_between_two_clusters(servers: &Servers) -> Result<()> {
    let other = json!({
        "current-context": "trial", "contexts": [{"name": "trial", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": {"server": "https://127.0.0.1:1"}}],
    });

    std::fs::create_dir_all(servers.path(".kube"))?;
    servers.write(".kube/config", &other.to_string())?;
    servers.write("server.yaml", "data-dir: s1")?;

    for (words, kubeconfigs, code) in [
        ("secrets rotate-key", "", 2),
        ("token replace", "", 2),
        ("backup schedule --off", "", 2),
        ("member remove s3", ".kube/config", 2),
        ("member list", ".kube/config", 2),
        ("member list", "", 0),
        ("status", "", 0),
        ("token list", "", 0),
        ("cert list", "", 0),
        ("secrets status", "", 0),
        ("upgrade status", "", 0),
        ("volume list", "", 0),
        // It finds the configured data directory occupied.
        ("import --kubeconfig .kube/config", "", 7),
        ("token create", "s2.kubeconfig", 0),
    ] {
        let mut command = servers.command(words, kubeconfigs)?;
        let output = command
            .env("KONTIKI_CONFIG", servers.path("server.yaml"))
            .output()?;
        let said = String::from_utf8_lossy(&output.stderr);

        ensure!(
            output.status.code() == Some(code) && said.contains("--context trial") == (code == 2),
            "{words}: {said}"
        );
    }

    Ok(std::fs::remove_file(servers.path(".kube/config"))?)
}

fn an_administrator_needs_no_file_of_a_server(servers: &Servers) -> Result<()> {
    let admin = |words: &str, code| servers.run(&format!("{words} --kubeconfig s1.kubeconfig"), code);

    for (words, expected) in [
        ("status", "3 voting, 1 may fail"),
        ("member list", "reachable"),
        ("backup create copy", "objects at revision"),
        (
            "restore --namespace default --at latest --dry-run",
            "nothing was changed",
        ),
        ("secrets status", "current"),
        ("upgrade plan", "all 3 servers answer"),
        ("upgrade status", "s3"),
        ("cert list", "kubernetes-admin"),
    ] {
        let said = admin(words, 0)?;
        ensure!(said.contains(expected), "{words}: {said}");
    }

    let token = admin("-q token create", 0)?;
    let own = servers.read("s1/server/agent-token")?;

    ensure!(
        token.split('.').nth(1) == own.split('.').nth(1),
        "{token} names another authority"
    );

    admin(&format!("token revoke {token}"), 0)?;

    // The servers would create a deleted Secret of their own token again.
    admin(&format!("token revoke {own}"), 0)?;
    let listed = admin("token list", 0)?;

    ensure!(
        listed.lines().count() == 2 && listed.contains("revoked"),
        "{listed}"
    );

    for words in [
        "token create --role server",
        "token replace",
        "backup export-keys keys",
        "cert rotate",
    ] {
        let said = admin(words, 8)?;
        ensure!(said.contains("needs the files of a server"), "{words}: {said}");
    }

    Ok(())
}

/// The pods of such claims stay pending for ever. One volume is built in, and one was created by hand.
async fn the_claims_of_a_lost_node_are_named(servers: &Servers) -> Result<()> {
    let last = json!({
        "time": "2020-01-01T00:00:00Z", "destination": "/b", "server": "s1", "isOnSameHost": false, "pauseMs": 7, "bytes": 1,
    });

    let own = json!({
        "pv.kubernetes.io/provisioned-by": "kontiki.local/directory", "kontiki.local/backup": json!({"last": last}).to_string(),
    });

    for (name, annotations) in [("pvc-orders", own), ("by-hand", json!({}))] {
        let modes = json!(["ReadWriteOnce"]);
        let size = json!({"storage": "1Mi"});
        let term = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["burnt"]}]});

        let volume = json!({
            "accessModes": modes, "capacity": size, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
            "local": {"path": format!("/var/lib/kontiki/volumes/{name}_first/mount/data")},
        });

        let claim = json!({"accessModes": modes, "resources": {"requests": size}, "volumeName": name, "storageClassName": ""});

        for (path, spec, annotations) in [
            ("/api/v1/persistentvolumes", volume, annotations),
            (
                "/api/v1/namespaces/default/persistentvolumeclaims",
                claim,
                json!({}),
            ),
        ] {
            let object = json!({"metadata": {"name": name, "annotations": annotations}, "spec": spec});
            servers.all[0].must(Method::POST, path, Some(&object)).await?;
        }
    }

    let advice = "kontiki volume recover --from-node burnt --kubeconfig s1.kubeconfig";

    until("the status names both claims", async || {
        let said = servers.run("status --kubeconfig s1.kubeconfig", 3)?;

        let parts = [
            "warning VolumeLost",
            "default/pvc-orders (backup ",
            advice,
            "default/by-hand (on burnt)",
        ];

        ensure!(parts.iter().all(|part| said.contains(part)), "{said}");
        Ok(true)
    })
    .await?;

    let listed = servers.run("volume list --kubeconfig s1.kubeconfig", 0)?;

    ensure!(
        ["by-hand", "1.0 MiB", "burnt", "d ago, paused 7 ms"]
            .iter()
            .all(|part| listed.contains(part)),
        "{listed}"
    );

    for name in ["pvc-orders", "by-hand"] {
        let claim = format!("/api/v1/namespaces/default/persistentvolumeclaims/{name}");
        servers.all[0].must(Method::DELETE, &claim, None).await?;
    }

    let is_healthy = async || servers.run("status --kubeconfig s1.kubeconfig", 0).map(|_| true);
    until("the cluster is healthy without the claims", is_healthy).await
}

async fn kubeconfigs_are_merged_and_run_plugins(servers: &Servers) -> Result<()> {
    let token = user_with_all_paths(servers).await?;
    let pem = |name: &str| servers.read(&format!("s1/server/pki/{name}"));
    let certificate = json!({"clientCertificateData": pem("admin.crt")?, "clientKeyData": pem("admin.key")?});
    let api = "client.authentication.k8s.io/v1";

    for (name, status) in [("certificate", certificate), ("token", json!({"token": token}))] {
        servers.write(
            name,
            &json!({"apiVersion": api, "kind": "ExecCredential", "status": status}).to_string(),
        )?;
    }

    servers.write("plugin", "#!/bin/sh\necho \"$1\" >>calls\ncat \"$1\"\n")?;
    servers.write("token-file", &format!("{token}\n"))?;
    let plugin = |command: &str, name: &str| json!({"exec": {"apiVersion": api, "command": command, "args": [name], "installHint": "ask Ann"}});

    let users = [
        ("certificate", plugin("./plugin", "certificate")),
        ("token", plugin("./plugin", "token")),
        ("failing", plugin("./plugin", "absent")),
        ("uninstalled", plugin("./absent", "")),
        ("file", json!({"tokenFile": "token-file"})),
    ];

    let contexts = users
        .each_ref()
        .map(|(name, _)| json!({"name": name, "context": {"cluster": "c", "user": name}}));

    let users = users.map(|(name, user)| json!({"name": name, "user": user}));

    let cluster =
        json!({"server": servers.url(1)?, "certificate-authority-data": STANDARD.encode(pem("ca.crt")?)});

    let shadowed = json!({"name": "c", "cluster": {"server": "http://127.0.0.1:1"}});

    servers.write(
        "first",
        &json!({"current-context": "", "clusters": [{"name": "c", "cluster": cluster}]}).to_string(),
    )?;

    let second = json!({"current-context": "certificate", "clusters": [shadowed], "contexts": contexts, "users": users});
    servers.write("second", &second.to_string())?;
    let merged = |words: &str, code| servers.run_with(words, "absent:first:second", code);
    merged("secrets status", 0)?;
    merged("top objects", 0)?;
    servers.write("calls", "")?;
    merged("member list --context token", 0)?;

    ensure!(
        servers.read("calls")? == "token\n",
        "a plugin may ask for a password, so it runs once"
    );

    merged("status --context file", 0)?;

    for (words, code, expected) in [
        ("status --context failing", 2, "absent: No such file"),
        ("status --context uninstalled", 2, "ask Ann"),
        (
            "status --context unknown",
            2,
            "context \"unknown\" does not exist",
        ),
        // The permission for a path is not enough.
        ("backup create refused --context token", 8, "cannot * resource"),
        ("member remove s3 --context token", 8, "cannot * resource"),
        ("secrets rotate-key --context token", 8, "cannot * resource"),
    ] {
        let said = merged(words, code)?;
        ensure!(said.contains(expected), "{words}: {said}");
    }

    ensure!(!servers.path("refused").exists());
    Ok(())
}

/// Returns the token of a user who may do everything with the paths of Kontiki, and nothing with resources.
async fn user_with_all_paths(servers: &Servers) -> Result<String> {
    let mut api = ApiAccess::read(&servers.path("s1.kubeconfig"))?.connect().await?;
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    let metadata = json!({"name": "paths"});
    let account = json!({"kind": "ServiceAccount", "namespace": "default", "name": "paths"});
    let mut answer = Value::Null;

    for (path, object) in [
        (
            format!("{rbac}/clusterroles"),
            json!({"metadata": metadata, "rules": [{"nonResourceURLs": ["/kontiki/*"], "verbs": ["*"]}]}),
        ),
        (
            format!("{rbac}/clusterrolebindings"),
            json!({"metadata": metadata, "roleRef": {"kind": "ClusterRole", "name": "paths"}, "subjects": [account]}),
        ),
        (
            "/api/v1/namespaces/default/serviceaccounts".to_owned(),
            json!({"metadata": metadata}),
        ),
        (
            "/api/v1/namespaces/default/serviceaccounts/paths/token".to_owned(),
            json!({"spec": {}}),
        ),
    ] {
        let (status, created) = api.send(Method::POST, &path, Some(&object)).await?;
        ensure!(status.is_success(), "{path}: {created}");
        answer = created;
    }

    let (status, _) = api.fetch(Method::POST, "/kontiki/v1/join", None).await?;
    ensure!(status == 401, "an administrator gets no keys: {status}");
    Ok(answer["status"]["token"].as_str().context("a token")?.to_owned())
}

async fn advice_follows_the_quorum(servers: &mut Servers) -> Result<()> {
    servers.all[2].kill();
    let said = servers.run("recover --yes --data-dir s3", 7)?;
    ensure!(said.contains("has not lost its majority"), "{said}");

    let said = servers.run("status --kubeconfig s2.kubeconfig", 3)?;

    ensure!(
        said.contains("kontiki member remove s3 --kubeconfig s2.kubeconfig"),
        "{said}"
    );

    let said = servers.run("upgrade plan --data-dir s2", 7)?;

    ensure!(said.contains("s3 (unreachable, version unknown)"), "{said}");

    // The first server has founded the cluster, and leads.
    servers.all[0].kill();
    status_and_members_need_no_quorum(servers)?;

    let said = servers.run("member remove s3 --data-dir s2", 7)?;

    ensure!(
        said.contains("no quorum") && !said.contains("does not answer"),
        "{said}"
    );

    servers.start(&[1])?;
    let remove = "member remove s3 --kubeconfig s2.kubeconfig";

    until("the advice works", async || {
        Ok(servers.run(remove, 0)?.contains("removed server s3"))
    })
    .await
}

/// Only s2 runs. It authenticates and authorizes a certificate, the join token, and a service account with a role.
fn status_and_members_need_no_quorum(servers: &Servers) -> Result<()> {
    let with_role = format!("--context file --server {}", servers.url(2)?);

    for (flags, kubeconfigs) in [
        ("--kubeconfig s2.kubeconfig", ""),
        ("--data-dir s2", ""),
        (&with_role, "first:second"),
    ] {
        let said = servers.run_with(&format!("status {flags}"), kubeconfigs, 9)?;

        ensure!(
            said.contains("kontiki recover") && said.contains("server s1 (127.0.0.1:"),
            "{said}"
        );

        ensure!(
            ["member remove", "leader", "does not answer"]
                .iter()
                .all(|wrong| !said.contains(wrong)),
            "{said}"
        );

        let said = servers.run_with(&format!("member list {flags}"), kubeconfigs, 0)?;
        ensure!(said.matches("unreachable").count() == 2, "{said}");
    }

    Ok(())
}

impl Servers {
    /// Starts servers at the same time, and waits until they are ready. Each keeps the ports of its first start.
    fn start(&mut self, numbers: &[usize]) -> Result<()> {
        for number in numbers {
            let name = format!("s{number}");

            if !self.path(&format!("{name}.ports")).exists() {
                let api = tests::local::free_port()?;
                let peer = tests::local::free_port()?;

                self.write(
                    &format!("{name}.ports"),
                    &format!("--port {api} --peer-port {peer}"),
                )?;
            }

            let mut words = format!(
                "server --no-agent --bind 127.0.0.1 --name {name} {}",
                self.read(&format!("{name}.ports"))?
            );

            if *number > 1 {
                words += &format!(" --join {} --token-file s1/server/join-token", self.url(1)?);
            }

            let command = self.command(&words, "")?;
            self.all[number - 1].spawn(command)?;
        }

        for number in numbers {
            self.all[number - 1]
                .process()?
                .runs_until(|log| log.contains("export KUBECONFIG"))?;
        }

        Ok(())
    }

    fn url(&self, number: usize) -> Result<String> {
        let ports = self.read(&format!("s{number}.ports"))?;

        Ok(format!(
            "https://127.0.0.1:{}",
            ports.split(' ').nth(1).context("a port")?
        ))
    }

    /// Returns all output of a command that ends with this exit code.
    fn run(&self, words: &str, code: i32) -> Result<String> {
        self.run_with(words, "", code)
    }

    fn run_with(&self, words: &str, kubeconfigs: &str, code: i32) -> Result<String> {
        let output = self.command(words, kubeconfigs)?.output()?;
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();

        ensure!(
            output.status.code() == Some(code),
            "{words}: {}\n{said}",
            output.status
        );

        Ok(said)
    }

    /// The command sees no server and no kubeconfig of the machine.
    fn command(&self, words: &str, kubeconfigs: &str) -> Result<Command> {
        self.write("config.yaml", "data-dir: none")?;
        let mut command = Command::new(kontiki()?);

        command
            .args(words.split_whitespace())
            .current_dir(self.path(""))
            .stdin(Stdio::null());

        command
            .env("KUBECONFIG", kubeconfigs)
            .env("HOME", self.path(""))
            .env("KONTIKI_CONFIG", "config.yaml");

        Ok(command)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn read(&self, name: &str) -> Result<String> {
        std::fs::read_to_string(self.path(name)).context(name.to_owned())
    }

    fn write(&self, name: &str, text: &str) -> Result<()> {
        std::fs::write(self.path(name), text)?;

        Ok(std::fs::set_permissions(
            self.path(name),
            std::fs::Permissions::from_mode(0o700),
        )?)
    }
}
