//! Checks that the code in `src/generated` corresponds to the .proto files.
//!
//! The code is part of the repository, because a build script that generates it would have to compile 18 crates first. After
//! a change of a .proto file, run `UPDATE=1 cargo test -p proto` and commit the result. For a new file, add it to one of the
//! lists below, run the command, and then add an `include!` to `src/lib.rs`.

use std::fs;
use std::path::Path;

/// The .proto files of this project, relative to `proto/`. They contain servers and clients.
const OWN: [&str; 2] = ["store.proto", "peer.proto"];

/// The .proto files of other projects, for which only clients are needed.
const FOREIGN: [&str; 5] = [
    "plugins.proto",
    "cri.proto",
    "containerd.proto",
    "health.proto",
    "kms.proto",
];

#[test]
fn generated_code_corresponds_to_the_proto_files() {
    let fresh = Path::new(env!("CARGO_TARGET_TMPDIR")).join("generated");
    fs::create_dir_all(&fresh).expect("a new folder");
    generate(&OWN, true, &fresh);
    generate(&FOREIGN, false, &fresh);

    for entry in fs::read_dir(&fresh).expect("the folder just written").flatten() {
        let code = fs::read_to_string(entry.path()).expect("generated code");

        // The extension distinguishes the code from files written by hand.
        let committed =
            Path::new("src/generated").join(entry.path().with_extension("inc").file_name().expect("a file"));

        if std::env::var_os("UPDATE").is_some() {
            fs::write(&committed, &code).expect("a writable file");
        }

        let found = fs::read_to_string(&committed).unwrap_or_default();

        assert!(
            found == code,
            "{} is outdated: run `UPDATE=1 cargo test -p proto`",
            committed.display()
        );
    }
}

fn generate(files: &[&str], servers: bool, folder: &Path) {
    let descriptors = protox::compile(files, ["proto"]).expect("valid .proto files");

    tonic_prost_build::configure()
        // The bytes of objects are slices of the received buffer and are not copied.
        .bytes(".kontiki")
        .build_server(servers)
        .emit_rerun_if_changed(false)
        .out_dir(folder)
        .compile_fds(descriptors)
        .expect("code for valid .proto files");
}
