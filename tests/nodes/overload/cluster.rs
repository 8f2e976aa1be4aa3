//! The server with its cap of memory, and the tenants on it.
//!
//! With a node, the server is that of a local cluster, and the test runs in the network namespace of its host. Without one, it is
//! `kontiki dev`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use http::Method;
use nix::sched::{CloneFlags, setns};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use serde_json::{Value, json};
use tests::api::{ApiAccess, ApiConnection};
use tests::cluster::{DevServer, kontiki};
use tests::local::LocalCluster;
use tests::wait::Wait;

pub const MEMORY_KIB_MAX: u64 = 1 << 20;

pub enum ServerSetup {
    Alone(DevServer),
    WithNode(LocalCluster),
}

pub struct OverloadedCluster {
    pub address: SocketAddr,
    /// Has no credentials. Each client adds its token.
    pub access: ApiAccess,
    pub admin: ApiAccess,
    pub has_node: bool,
    pid: u32,
}

impl ServerSetup {
    pub fn alone() -> Result<Self> {
        let mut capped = Command::new("sh");

        capped
            .args([
                "-c",
                &format!("ulimit -c 0 && ulimit -d {MEMORY_KIB_MAX} && exec \"$0\" \"$@\""),
            ])
            .arg(kontiki()?);

        Ok(Self::Alone(DevServer::of(capped, &[], Stdio::inherit())?))
    }

    /// The server must have the cap from its start, when its allocator reserves memory.
    pub fn with_node() -> Result<Self> {
        let cap = format!("--data={}:", MEMORY_KIB_MAX << 10);
        let server = Self::WithNode(LocalCluster::create_limited("overload", &["--core=0", &cap])?);
        let limits = std::fs::read_to_string(format!("/proc/{}/limits", server.pid()?))?;

        let cap = limits
            .lines()
            .find_map(|line| line.strip_prefix("Max data size")?.split_whitespace().next());

        ensure!(
            cap == Some(&(MEMORY_KIB_MAX << 10).to_string()),
            "the server has no cap: {limits}"
        );

        Ok(server)
    }

    /// Runs a test on threads of its own, because a thread cannot leave a network namespace again.
    pub fn run(self, test: impl AsyncFnOnce(&OverloadedCluster) -> Result<()> + Send) -> Result<()> {
        let (_, files_max) = getrlimit(Resource::RLIMIT_NOFILE)?;
        setrlimit(Resource::RLIMIT_NOFILE, files_max, files_max)?;

        let running = || {
            let cluster = self.enter()?;
            tokio::runtime::Runtime::new()?.block_on(test(&cluster))
        };

        let result = std::thread::scope(|scope| scope.spawn(running).join());

        if let (Self::WithNode(local), Ok(Err(_))) = (&self, &result) {
            let log = std::fs::read_to_string(local.folder().join("server-0/kontiki.log"))?;
            let lines: Vec<&str> = log.lines().collect();

            lines[lines.len().saturating_sub(20)..]
                .iter()
                .for_each(|line| eprintln!("{line:.300}"));
        }

        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    fn enter(&self) -> Result<OverloadedCluster> {
        let kubeconfig = match self {
            Self::Alone(dev) => std::fs::read_to_string(&dev.kubeconfig)?,
            Self::WithNode(local) => {
                let namespace = PathBuf::from(format!("/run/netns/{}-server-0", local.outside()));
                setns(std::fs::File::open(namespace)?, CloneFlags::CLONE_NEWNET)?;

                // Otherwise the kernel would buffer gigabytes for the clients that do not read.
                for buffers in ["tcp_rmem", "tcp_wmem"] {
                    std::fs::write(format!("/proc/sys/net/ipv4/{buffers}"), "4096 65536 262144")?;
                }

                let outside = ApiAccess::read(&local.kubeconfig)?;
                std::fs::read_to_string(&local.kubeconfig)?.replace(outside.address(), "127.0.0.1:6443")
            }
        };

        let read = |text: &str| {
            let file = tempfile::NamedTempFile::new()?;
            std::fs::write(&file, text)?;
            ApiAccess::read(file.path())
        };

        let admin = read(&kubeconfig)?;
        let access = read(&format!("{kubeconfig}\ntoken: none\n"))?;
        let address = admin.address().parse()?;
        let has_node = matches!(self, Self::WithNode(_));

        Ok(OverloadedCluster {
            address,
            access,
            admin,
            has_node,
            pid: self.pid()?,
        })
    }

    fn pid(&self) -> Result<u32> {
        Ok(match self {
            Self::Alone(dev) => dev.pid(),
            Self::WithNode(local) => std::fs::read_to_string(local.folder().join("server-0/kontiki.pid"))?
                .trim()
                .parse()?,
        })
    }
}

impl OverloadedCluster {
    pub async fn admin(&self) -> Result<ApiConnection> {
        self.admin.connect().await
    }

    pub async fn connect(&self, token: &str) -> Result<ApiConnection> {
        Ok(self.access.connect().await?.with_token(token))
    }

    /// Creates a namespace with the ConfigMap `one`, in which all its service accounts have a role. Returns the token of one.
    pub async fn tenant(&self, name: &str, role: &str) -> Result<String> {
        let mut admin = self.admin().await?;
        create(&mut admin, "/api/v1/namespaces", &named(name)).await?;

        create(
            &mut admin,
            &format!("/api/v1/namespaces/{name}/configmaps"),
            &named("one"),
        )
        .await?;

        let bindings = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{name}/rolebindings");
        create(&mut admin, &bindings, &binding(name, role)).await?;

        create(
            &mut admin,
            &format!("/api/v1/namespaces/{name}/serviceaccounts"),
            &named("robot"),
        )
        .await?;

        let token = issue_token(&mut admin, name, "robot").await?;

        // A controller aggregates the rules of the roles `edit` and `view`.
        let mut own = self.connect(&token).await?;
        let one = format!("/api/v1/namespaces/{name}/configmaps/one");

        tests::wait::until("the role applies", async || {
            Ok(own.fetch(Method::GET, &one, None).await?.0 == 200)
        })
        .await?;

        Ok(token)
    }

    pub fn peak_kib(&self) -> Result<u64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid)).unwrap_or_default();

        let peak = status
            .lines()
            .find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));

        Ok(peak.context("the server has ended")?.trim().parse()?)
    }
}

pub async fn issue_token(api: &mut ApiConnection, namespace: &str, account: &str) -> Result<String> {
    let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{account}/token");
    let issued = create(api, &path, &json!({})).await?;
    Ok(issued["status"]["token"].as_str().context("a token")?.to_owned())
}

/// Grants a ClusterRole to all service accounts of a namespace.
pub fn binding(namespace: &str, role: &str) -> Value {
    json!({
        "metadata": {"name": format!("{namespace}-{role}")},
        "subjects": [{"kind": "Group", "name": format!("system:serviceaccounts:{namespace}")}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
    })
}

pub fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

/// Creates an object. Waits while its resource is not served yet.
pub async fn create(api: &mut ApiConnection, path: &str, object: &Value) -> Result<Value> {
    let mut created = Value::Null;

    Wait::MINUTE
        .strict()
        .until(&format!("{path} is served"), async || {
            let (status, answer) = api.fetch(Method::POST, path, Some(object)).await?;

            if status != 404 {
                ensure!(
                    status == 201,
                    "{path}: {status} {:.500}",
                    String::from_utf8_lossy(&answer)
                );

                created = serde_json::from_slice(&answer)?;
            }

            Ok(status != 404)
        })
        .await?;

    Ok(created)
}
