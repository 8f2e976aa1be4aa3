//! Tasks and HTTP/1 clients come from one place each. The compiler generates their code again for every other use.

use crate::{code_of, is_product, production_lines, rust_files, shown};

/// A call, and the only file that may contain it.
const CALLS: [(&str, &str); 4] = [
    ("tokio::spawn(", "lib/tasks/src/lib.rs"),
    ("tokio::task::spawn(", "lib/tasks/src/lib.rs"),
    ("tokio::task::spawn_blocking(", "lib/tasks/src/lib.rs"),
    ("client::conn::http1", "lib/dialer/src/http1.rs"),
];

#[test]
fn tasks_and_http_clients_are_compiled_once() {
    let mut wrong = Vec::new();

    for file in rust_files().iter().filter(|file| is_product(file)) {
        let name = shown(file);

        for (number, line) in production_lines(file) {
            for (call, home) in CALLS {
                if code_of(&line).contains(call) && name != home {
                    wrong.push(format!("{name}:{number}: use {home} instead of `{call}`"));
                }
            }
        }
    }

    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
