//! Only `lib/durable` replaces a file by syncing and renaming it. Code that does so by hand tends to forget the directory.

use crate::{code_of, is_product, production_lines, rust_files, shown};

/// Files that sync and rename for another purpose, with that purpose.
const EXEMPT: [(&str, &str); 1] = [(
    "raft-store/src/log/segment.rs",
    "renames a spare segment, and then writes into it",
)];

#[test]
fn files_are_replaced_by_one_function() {
    let mut by_hand = Vec::new();

    for file in rust_files().iter().filter(|file| is_product(file)) {
        let lines = production_lines(file);
        let calls = |function: &str| lines.iter().any(|(_, line)| code_of(line).contains(function));

        let syncs = calls(".sync_all(") || calls(".sync_data(");
        let renames = calls("fs::rename(") || calls(".persist(");
        if syncs && renames && !shown(file).starts_with("lib/durable/") {
            by_hand.push(shown(file));
        }
    }

    let exempt = EXEMPT.map(|(file, _)| file);
    assert_eq!(by_hand, exempt, "use `durable::write` or `durable::rename`");
}
