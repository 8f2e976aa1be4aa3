//! Tells whether the loop device that the kernel would hand out next can be opened. It runs no program, because an idle node
//! asks often.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use values::mountinfo;

/// Only a devtmpfs gets the files of new devices. A container has those that existed when it started, or none.
pub(super) fn next_has_a_file() -> bool {
    // The table grows with the pods of the node, so it is read last.
    let is_devtmpfs = || {
        let table = fs::read(mountinfo::PATH).unwrap_or_default();

        mountinfo::containing(&table, Path::new("/dev/loop-control"))
            .is_some_and(|mount| mount.kind == "devtmpfs")
    };

    Path::new(&format!("/dev/loop{}", next(&known()))).exists() || is_devtmpfs()
}

/// The number of each loop device, and whether it has a file attached.
fn known() -> BTreeMap<u32, bool> {
    let state = |entry: fs::DirEntry| {
        let number = entry.file_name().to_str()?.strip_prefix("loop")?.parse().ok()?;
        Some((number, entry.path().join("loop").exists()))
    };

    fs::read_dir("/sys/block")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(state)
        .collect()
}

/// The kernel takes the first idle device, and else creates one with the first unused number.
fn next(known: &BTreeMap<u32, bool>) -> u32 {
    let idle = known
        .iter()
        .find(|(_, is_attached)| !**is_attached)
        .map(|(number, _)| *number);

    idle.or_else(|| (0..u32::MAX).find(|number| !known.contains_key(number)))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_device_comes_before_a_new_one() {
        assert_eq!(next(&BTreeMap::new()), 0);
        assert_eq!(next(&[(0, true), (2, true)].into()), 1);
        assert_eq!(next(&[(0, true), (2, false), (3, false)].into()), 2);
    }
}
