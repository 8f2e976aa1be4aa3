//! Reports a test, or a part of one, that cannot run on this machine. The test harness counts such a test as passed.
//!
//! The report goes to standard error and to the file that `KONTIKI_SKIPS` names. `.ci/run` fails on each line of that file
//! that `.ci/expected-skips` does not list.

use std::io::Write;

/// Reports that the running test leaves something out. The arguments are those of `format!` and say what is missing.
#[macro_export]
macro_rules! report {
    ($($reason:tt)+) => { $crate::write(&format!($($reason)+)) };
}

/// Implements [`report!`].
///
/// # Panics
///
/// If the file of `KONTIKI_SKIPS` cannot be written, because the test would then pass unnoticed.
pub fn write(reason: &str) {
    let line = format!(
        "SKIPPED: {}: {reason}\n",
        std::thread::current().name().unwrap_or("a test")
    );

    // The harness hides what `eprintln!` prints in a test that passes.
    std::io::stderr()
        .write_all(line.as_bytes())
        .expect("standard error is open");

    if let Some(path) = std::env::var_os("KONTIKI_SKIPS").filter(|path| !path.is_empty()) {
        let file = std::fs::File::options().append(true).create(true).open(path);

        file.and_then(|mut file| file.write_all(line.as_bytes()))
            .expect("KONTIKI_SKIPS names a writable file");
    }
}
