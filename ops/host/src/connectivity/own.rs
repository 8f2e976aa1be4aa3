//! The last step of an installation: the node of this host runs a pod that resolves a name and reaches a Service.
//!
//! The agent runs it as a static pod, so a worker node needs no further permission.

use std::path::Path;
use std::time::Duration;

use command::failure::Failure;
use command::process::run;
use command::progress::ProgressReporter;
use kontiki_cluster::config::files::HostSettings;
use kontiki_cluster::node::lacks_network;
use nodeagent::check::{CheckPodState, SOCKET};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::net::UnixStream;

use super::report;

const PODS_DIR: &str = "/var/lib/kubelet";
/// How long the node may take to become Ready and to run the pod.
const WAIT_MAX: Duration = Duration::from_secs(180);
const POLL_PAUSE: Duration = Duration::from_millis(100);

/// What the settings of a host leave of the test.
#[derive(Debug, PartialEq, Eq)]
enum SelfTestScope {
    Whole,
    /// Another program provides the network of pods, and the user may not have installed it yet.
    IfReady,
    /// No pod can succeed yet, for this reason.
    Nothing(&'static str),
}

/// Runs the pod, or warns that it cannot run yet.
///
/// # Errors
/// The node does not become Ready, the pod does not start, or one of its steps fails.
pub fn after_install(progress: &ProgressReporter) -> Result<(), Failure> {
    let settings = HostSettings::read(None)?;

    let has = |name: &str, value: &str| {
        let values = settings
            .node
            .get(name)
            .into_iter()
            .flat_map(|setting| &setting.values);

        values.flat_map(|list| list.split(',')).any(|one| one == value)
    };

    let socket = Path::new(PODS_DIR).join(SOCKET);

    let has_runtime = settings.node.contains_key("runtime-endpoint")
        || crate::containerd::program("containerd").is_some()
        || Path::new(crate::own_runtime::HOST_SOCKET).exists();

    let scope = match scope(has, has_runtime) {
        SelfTestScope::Nothing(why) => return unchecked(why),
        scope => scope,
    };

    let running = progress.step("running a pod that resolves a name and reaches a Service");

    let state = run(async {
        let mut state = CheckPodState::NotReady("its agent waits for the container runtime".to_owned());

        // At the limit, the last state says what the node waits for.
        let _ = tokio::time::timeout(WAIT_MAX, follow(&socket, &scope, &mut state)).await;
        Ok(state)
    })?;

    if let CheckPodState::Unchecked(why) = &state {
        running.done("no pod can be tested on this node now");
        return unchecked(why);
    }

    let result = report::verdict(&report::findings("this node", vec![state]));

    match result {
        Ok(()) => running.done("a pod resolved a name and reached a Service"),
        Err(_) => running.failed(),
    }

    result
}

/// `has` says whether a setting has a value.
fn scope(has: impl Fn(&str, &str) -> bool, has_runtime: bool) -> SelfTestScope {
    if has("no-agent", "true") {
        SelfTestScope::Nothing("this server has no node (--no-agent)")
    } else if !has_runtime {
        SelfTestScope::Nothing("this server has no node, because containerd is not installed")
    } else if has("disable", "proxy") {
        SelfTestScope::Nothing("Services are left to another program (--disable proxy)")
    } else if has("cni", "none") || has("disable", "controllers") {
        SelfTestScope::IfReady
    } else {
        SelfTestScope::Whole
    }
}

fn unchecked(why: &str) -> Result<(), Failure> {
    eprintln!(
        "warning: not checked whether pods start, resolve names and reach Services: {}\n  next  when the cluster is \
         complete, run: kontiki check cluster",
        command::terminal::line(why)
    );

    Ok(())
}

/// Updates the state until it is final. The agent listens once its runtime answers, and may start again.
async fn follow(socket: &Path, scope: &SelfTestScope, state: &mut CheckPodState) {
    loop {
        if let Ok(stream) = UnixStream::connect(socket).await {
            let mut lines = BufReader::new(stream).lines();

            while let Ok(Some(line)) = lines.next_line().await {
                *state = match serde_json::from_str(&line) {
                    Ok(CheckPodState::NotReady(why))
                        if *scope == SelfTestScope::IfReady && lacks_network(&why) =>
                    {
                        CheckPodState::Unchecked("the network of pods is not installed yet".to_owned())
                    }
                    Ok(state) => state,
                    Err(error) => {
                        CheckPodState::Broken(format!("cannot read the answer of the agent: {error}"))
                    }
                };

                if state.is_final() {
                    return;
                }
            }
        }

        tokio::time::sleep(POLL_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_host_lacks_on_purpose_is_not_checked() {
        let with = |name: &str, value: &str| scope(|a, b| a == name && b == value, true);

        for (name, value) in [("cni", "vxlan"), ("disable", "ingress"), ("no-agent", "false")] {
            assert_eq!(with(name, value), SelfTestScope::Whole);
        }

        assert_eq!(with("cni", "none"), SelfTestScope::IfReady);
        assert_eq!(with("disable", "controllers"), SelfTestScope::IfReady);

        for scope in [
            with("no-agent", "true"),
            with("disable", "proxy"),
            scope(|_, _| false, false),
        ] {
            assert!(matches!(scope, SelfTestScope::Nothing(_)), "{scope:?}");
        }
    }
}
