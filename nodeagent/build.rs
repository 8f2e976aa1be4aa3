//! Compiles the two programs that the agent carries as images: the probe and the pause program. Neither uses a crate.

use std::env::{var, var_os};
use std::path::{Path, PathBuf};
use std::process::Command;

const PROBE_SOURCE: &str = "src/pause/probe/main.rs";
const PAUSE_SOURCE: &str = "src/pause/program/main.rs";

/// The architectures whose system calls the pause program knows.
const PAUSE_ARCHITECTURES: [&str; 2] = ["x86_64", "aarch64"];

/// They make a static executable without a C library, its start files or padding.
const PAUSE_FLAGS: [&str; 10] = [
    "-Cpanic=abort",
    "-Crelocation-model=static",
    "-Ctarget-feature=+crt-static",
    "-Crelro-level=off",
    "-Clink-arg=-nostartfiles",
    "-Clink-arg=-nostdlib",
    "-Clink-arg=-static",
    "-Clink-arg=-Wl,--build-id=none",
    "-Clink-arg=-Wl,-z,noexecstack",
    "-Clink-arg=-Wl,-z,noseparate-code",
];

fn main() {
    let encoded_flags = var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    let flags: Vec<&str> = encoded_flags
        .split('\x1f')
        .filter(|flag| !flag.is_empty())
        .collect();

    // The flags select the standard library and the linker of a cross build.
    compile("probe", PROBE_SOURCE, &flags);

    let architecture = var("CARGO_CFG_TARGET_ARCH").expect("set by cargo");

    if PAUSE_ARCHITECTURES.contains(&architecture.as_str()) {
        compile("pause", PAUSE_SOURCE, &pause_flags(&flags));
    } else {
        // The agent then lets the runtime pull the image.
        std::fs::write(output("pause"), []).expect("the output directory is writable");
    }
}

/// Keeps only the flags that select the standard library and the linker. Others, such as those for coverage or a sanitizer,
/// need a C library.
fn pause_flags<'a>(build_flags: &[&'a str]) -> Vec<&'a str> {
    let mut flags = PAUSE_FLAGS.to_vec();
    let mut previous = "";

    for &flag in build_flags {
        if previous == "--sysroot" || flag.starts_with("linker=") {
            flags.extend([previous, flag]);
        } else if flag.starts_with("--sysroot=") || flag.starts_with("-Clinker=") {
            flags.push(flag);
        }

        previous = flag;
    }

    // For musl, rustc adds start files of its own.
    if var("CARGO_CFG_TARGET_ENV").is_ok_and(|library| library == "musl") {
        flags.push("-Clink-self-contained=no");
    }

    flags
}

fn compile(name: &str, source: &str, flags: &[&str]) {
    let mut rustc = Command::new(var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    rustc.args(flags);

    if let Ok(linker) = var("RUSTC_LINKER") {
        rustc.arg(format!("-Clinker={linker}"));
    }

    rustc.args(["--edition=2024", "-Copt-level=s", "-Cstrip=symbols"]);
    rustc.args(["--crate-name", name]);
    rustc.args(["--target", &var("TARGET").expect("set by cargo")]);
    rustc.arg(source).arg("-o").arg(output(name));

    let status = rustc.status().expect("rustc starts");
    assert!(status.success(), "cannot compile {source}");

    println!("cargo::rerun-if-changed={source}");
}

fn output(name: &str) -> PathBuf {
    Path::new(&var("OUT_DIR").expect("set by cargo")).join(name)
}
