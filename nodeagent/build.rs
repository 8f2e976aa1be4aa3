//! Compiles the program of the probe image, which the agent carries. It uses only the standard library.

use std::env::{var, var_os};
use std::path::Path;
use std::process::Command;

const SOURCE: &str = "src/pause/probe/main.rs";

fn main() {
    let mut rustc = Command::new(var_os("RUSTC").unwrap_or_else(|| "rustc".into()));

    // They select the standard library and the linker of a cross build.
    let flags = var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    rustc.args(flags.split('\x1f').filter(|flag| !flag.is_empty()));
    rustc.args(var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));

    rustc.args([
        "--edition=2024",
        "--crate-name=probe",
        "-Copt-level=s",
        "-Cstrip=symbols",
    ]);

    rustc.args(["--target", &var("TARGET").expect("set by cargo"), SOURCE, "-o"]);
    rustc.arg(Path::new(&var("OUT_DIR").expect("set by cargo")).join("probe"));

    assert!(
        rustc.status().expect("rustc starts").success(),
        "cannot compile {SOURCE}"
    );

    println!("cargo::rerun-if-changed={SOURCE}");
}
