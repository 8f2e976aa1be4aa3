//! Lets the linker keep one copy of functions with equal code. Generic functions make many of them, and the pages of the program
//! are most of the memory of an idle server.

fn main() {
    let is = |name: &str, value: &str| std::env::var(name).is_ok_and(|found| found == value);

    // Rust's own linker is the default for this target only, and GNU ld does not have the option.
    let has_lld = is("TARGET", "x86_64-unknown-linux-gnu") && std::env::var_os("RUSTC_LINKER").is_none();
    let has_own_flags = std::env::var("CARGO_ENCODED_RUSTFLAGS").is_ok_and(|flags| flags.contains("link"));
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());

    let libraries = std::process::Command::new(rustc)
        .args(["--print", "target-libdir"])
        .output();

    let libraries = libraries.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned());

    let is_installed =
        libraries.is_ok_and(|folder| std::path::Path::new(&folder).join("../bin/rust-lld").exists());

    if is("PROFILE", "release") && has_lld && is_installed && !has_own_flags {
        println!("cargo::rustc-link-arg-bins=-Wl,--icf=all");
    }

    println!("cargo::rerun-if-changed=build.rs");
}
