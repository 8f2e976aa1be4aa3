//! The command with which containerd's `ctr` writes an image to its standard output.

use command::shell;

/// The words after the global flags of `ctr` that export an image.
///
/// Without `--local`, the `ctr` of containerd 2 prints its progress into the archive, and can exit with code 0 before it has written
/// the end. That of containerd 1.6 refuses the flag.
pub fn export_words() -> &'static [&'static str] {
    let help = shell::run("ctr images export --help").unwrap_or_default();

    if help.split_whitespace().any(|word| word == "--local") {
        &["images", "export", "--local"]
    } else {
        &["images", "export"]
    }
}
