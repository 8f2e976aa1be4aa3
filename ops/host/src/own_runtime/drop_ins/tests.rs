//! What drop-ins make of a configuration, and why they are refused.

use super::*;

const BASE: &str = r#"
version = 2
state = "/run/state"
[plugins."io.containerd.grpc.v1.cri"]
cni.bin_dir = "/opt/cni/bin"
containerd.default_runtime_name = "runc"
containerd.runtimes.runc = { runtime_type = "io.containerd.runc.v2", options.SystemdCgroup = true }
"#;

const OLD_NAMES: &str = "[plugins.'io.containerd.grpc.v1.cri']";
const NEW_NAMES: &str = "version = 3\n[plugins.'io.containerd.cri.v1.runtime']";

fn parse(texts: &[&str]) -> Result<Vec<DropIn>, DropInError> {
    let numbered = texts.iter().enumerate();
    numbered
        .map(|(index, text)| DropIn::parse(format!("{index}.toml").into(), text))
        .collect()
}

/// The section of CRI in the whole configuration. The programs of gVisor and runc are installed, and youki.
fn merged(texts: &[&str]) -> Result<Value, DropInError> {
    let installed = [
        "containerd-shim-runsc-v1",
        "containerd-shim-runc-v2",
        "/bin/youki",
    ];
    let base: Table = BASE.parse().expect("valid");
    let drop_ins = parse(texts)?;
    validate(&base, &drop_ins, |program| installed.contains(&program))?;

    let whole = configuration(&base, &combined(&drop_ins));
    assert_eq!(whole["version"], Value::Integer(2));
    assert_eq!(whole.to_string().parse::<Table>().as_ref(), Ok(&whole));

    Ok(whole["plugins"][CRI].clone())
}

#[test]
fn a_drop_in_of_either_version_keeps_the_rest_of_the_section() {
    for header in [OLD_NAMES, NEW_NAMES] {
        let handler = format!("{header}\ncontainerd.runtimes.gvisor.runtime_type = 'io.containerd.runsc.v1'");
        let default = format!("{header}\ncontainerd.default_runtime_name = 'gvisor'");

        let cri = merged(&[&default, &handler]).expect("accepted");

        assert_eq!(cri["cni"]["bin_dir"].as_str(), Some("/opt/cni/bin"));
        assert_eq!(cri["containerd"]["default_runtime_name"].as_str(), Some("gvisor"));
        assert_eq!(cri["containerd"]["runtimes"].as_table().map(Table::len), Some(2));
        assert_eq!(cri["containerd"]["runtimes"]["gvisor"].get("options"), None);
    }
}

#[test]
fn a_later_file_wins_whatever_its_version() {
    let old = format!("{OLD_NAMES}\nsandbox_image = 'old'\ncontainerd.snapshotter = 'old'");
    let new = "[plugins.'io.containerd.cri.v1.images']\npinned_images.sandbox = 'new'\nsnapshotter = 'new'";

    for (files, expected) in [([&*old, new], "new"), ([new, &*old], "old")] {
        let cri = merged(&files).expect("accepted");

        assert_eq!(cri["sandbox_image"].as_str(), Some(expected));
        assert_eq!(cri["containerd"]["snapshotter"].as_str(), Some(expected));
    }
}

#[test]
fn a_handler_like_runc_gets_the_cgroup_driver_of_the_node() {
    let handler = "{ runtime_type = 'io.containerd.runc.v2', options.BinaryName = '/bin/youki' }";
    let cri = merged(&[&format!("{OLD_NAMES}\ncontainerd.runtimes.youki = {handler}")]).expect("accepted");
    let options = &cri["containerd"]["runtimes"]["youki"]["options"];

    assert_eq!(options["SystemdCgroup"].as_bool(), Some(true));
    assert_eq!(options["Root"].as_str(), Some("/run/state/youki"));
}

#[test]
fn the_servers_of_version_4_keep_their_sockets() {
    let base: Table = "version = 2\ngrpc.address = '/run/own.sock'"
        .parse()
        .expect("valid");

    let tuned = "version = 4\n[plugins]\n'io.containerd.server.v1.grpc'.gid = 7\n\
        'io.containerd.server.v1.metrics'.address = '127.0.0.1:1338'\n'io.containerd.server.v1.ttrpc' = {}";

    let expected = "version = 2\ngrpc = { address = '/run/own.sock', gid = 7 }\n\
        metrics.address = '127.0.0.1:1338'\nttrpc = {}";

    let whole = configuration(&base, &combined(&parse(&[tuned]).expect("valid")));
    assert_eq!(Ok(whole), expected.parse());

    for server in ["grpc", "ttrpc"] {
        let moved =
            format!("[plugins.'io.containerd.server.v1.{server}']\naddress = '/run/containerd/other.sock'");
        let refused = validate(&base, &parse(&[&moved]).expect("valid"), |_| true).expect_err(server);

        assert_eq!(
            refused.to_string(),
            format!("0.toml: Kontiki sets {server}.address itself")
        );
    }
}

#[test]
fn an_error_names_the_file_and_the_cause() {
    for (setting, expected) in [
        ("password = secret", "1.toml, line 2: "),
        (
            "cni.bin_dir = '/other'",
            "1.toml: Kontiki sets plugins.\"io.containerd.grpc.v1.cri\".cni.bin_dir itself",
        ),
        (
            "containerd.runtimes.runc.options.SystemdCgroup = false",
            "1.toml: Kontiki sets SystemdCgroup of the handler runc itself",
        ),
        (
            "containerd.runtimes.kata.snapshotter = 'x'",
            "1.toml: the handler kata has no runtime_type",
        ),
        (
            "containerd.runtimes.kata.runtime_type = 'io.containerd.kata.v2'",
            "1.toml: the program containerd-shim-kata-v2 of the handler kata is not installed",
        ),
        (
            "containerd.runtimes.runc.options.BinaryName = '/bin/other'",
            "1.toml: the program /bin/other of the handler runc is not installed",
        ),
        (
            "containerd.default_runtime_name = 'kata'",
            "1.toml: default_runtime_name is kata, but no handler has that name",
        ),
    ] {
        let error = merged(&["", &format!("{OLD_NAMES}\n{setting}")]).expect_err(setting);
        let message = error.to_string();

        assert!(message.starts_with(expected), "{message}");
        assert!(!message.contains("secret"), "{message}");
    }
}

#[test]
fn a_setting_that_containerd_skips_is_named() {
    let dump = format!("{NEW_NAMES}\nenable_cdi = false\ncontainerd.runtimes.runc.sandboxer = 'podsandbox'");

    let skipped = |setting: &str| {
        let drop_ins = parse(&[&format!("{OLD_NAMES}\n{setting}")]).expect("valid");
        ignored(&drop_ins, &dump).map(|error| error.to_string())
    };

    assert_eq!(skipped("enable_cdi = true"), None);
    assert_eq!(skipped("containerd.runtimes.runc.sandbox_mode = 'shim'"), None);

    let message = skipped("containerd.default_runtime = 'kata'").expect("skipped");
    assert!(
        message.contains(".cri\".containerd.default_runtime;"),
        "{message}"
    );
}
