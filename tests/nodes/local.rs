//! `kontiki local` as a new user meets it: the settings of a cluster, sudo, published ports, and what an error advises.

use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use tests::cluster::{kontiki, kubectl};
use tests::local::{LocalCluster, free_port};
use tests::wait::Wait;

/// A user without an account on this machine, who called sudo.
const CALLER: u32 = 54_321;

/// Runs a command and returns what it prints if it ends with `code`.
fn expect(command: &mut Command, code: i32) -> String {
    let output = command.output().expect("the command runs");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{command:?}\n{printed}");
    printed
}

fn listens(port: u16) -> bool {
    TcpStream::connect(("127.0.0.1", port)).is_ok()
}

#[test]
fn a_local_cluster_remembers_its_settings() {
    if let Some(reason) = LocalCluster::unfit() {
        skipped::report!("a local cluster ({reason})");
        return;
    }

    let sudo = vec![("SUDO_UID", CALLER.to_string()), ("SUDO_GID", CALLER.to_string())];
    let local = LocalCluster::create_hosts_with("cli", (1, 0), sudo).expect("kontiki local create");

    let command = |verb: &str, flags: &[&str]| {
        let mut command = local.command(verb).expect("kontiki");
        command.args(flags);
        command
    };

    let address = std::fs::read_to_string(&local.kubeconfig).expect("a kubeconfig");

    let address = address
        .lines()
        .find(|line| line.contains("server:"))
        .expect("an address")
        .to_owned();

    belongs_to_the_caller(&local);

    // A running cluster applies what it can, and refuses the rest with the command that does it.
    let second = free_port().expect("a free port");

    expect(
        &mut command("create", &["-p", &format!("{second}:kubernetes")]),
        0,
    );

    assert!(listens(second));
    let refused = expect(&mut command("create", &["--api-port", "7"]), 7);
    let advice = format!("sudo kontiki local start {} --api-port 7", local.name);
    assert!(refused.contains(&advice), "{refused}");

    // It starts again with the same ports.
    expect(&mut command("stop", &[]), 0);
    assert!(!listens(second));
    expect(&mut command("start", &[]), 0);
    assert!(listens(second));
    assert!(listens(local.published));
    let now = std::fs::read_to_string(&local.kubeconfig).expect("a kubeconfig");
    assert!(now.contains(&address), "{address}\n{now}");

    // A port that is in use is not remembered, so that the next start succeeds.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = taken.local_addr().expect("an address").port();
    expect(&mut command("stop", &[]), 0);
    let refused = expect(&mut command("start", &["-p", &format!("{port}:web")]), 7);

    assert!(
        refused.contains(&format!("cannot listen on port {port}")),
        "{refused}"
    );

    expect(&mut command("start", &[]), 0);

    a_missing_image_is_explained(&local);
    let left = local.delete().expect("kontiki local delete");
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn a_killed_command_is_finished_by_the_next_one() {
    if let Some(reason) = LocalCluster::unfit() {
        skipped::report!("a local cluster ({reason})");
        return;
    }

    let mut script = Command::new("bash");

    script
        .arg("tests/scripts/interrupted.sh")
        .arg(kontiki().expect("the program"))
        .arg("--offline")
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));

    expect(&mut script, 0);
}

/// With sudo, kubectl of the user who called it can read the kubeconfig, and no other user can.
fn belongs_to_the_caller(local: &LocalCluster) {
    let data = local.folder();
    let data = data.ancestors().nth(2).expect("the folder for data");
    std::fs::set_permissions(data, std::fs::Permissions::from_mode(0o755)).expect("permissions");
    let file = std::fs::metadata(&local.kubeconfig).expect("a kubeconfig");

    assert_eq!(
        (file.uid(), file.gid(), file.mode() & 0o777),
        (CALLER, CALLER, 0o600)
    );

    let read = |user: u32| {
        let mut cat = Command::new("cat");

        cat.arg(&local.kubeconfig)
            .uid(user)
            .gid(user)
            .stdout(Stdio::null())
            .stderr(Stdio::null());

        cat.status().expect("cat").success()
    };

    assert!(read(CALLER));
    assert!(!read(CALLER + 1));

    assert_eq!(
        std::fs::metadata(local.folder())
            .expect("the cluster's folder")
            .uid(),
        CALLER
    );
}

/// An image without a tag is pulled even if it was loaded. The pod says what to do instead.
fn a_missing_image_is_explained(local: &LocalCluster) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let tools = kubectl("1.36", folder.path()).expect("kubectl");

    let kubectl = |arguments: &[&str]| {
        let mut kubectl = Command::new(tools.join("kubectl"));
        kubectl.arg("--kubeconfig").arg(&local.kubeconfig).args(arguments);
        expect(&mut kubectl, 0)
    };

    kubectl(&["run", "web", "--image=registry.invalid/web"]);

    let advice = format!("kontiki local image load FILE --name {}", local.name);

    let events = [
        "get",
        "events",
        "--field-selector=reason=Failed",
        "-o",
        "jsonpath={.items[*].message}",
    ];

    let advised = Wait::seconds(30).block_until("an event has the advice", || {
        Ok(kubectl(&events).contains(&advice))
    });

    assert!(advised.is_ok(), "{}", kubectl(&["get", "events"]));
    let images = expect(&mut local.named(&["image", "list"]).expect("kontiki"), 0);
    assert!(images.contains("busybox"), "{images}");
}
