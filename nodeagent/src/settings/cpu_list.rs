//! Lists of CPUs or NUMA nodes, as the settings and the kernel write them.

use std::collections::BTreeSet;

/// The highest number of a CPU in Linux.
const CPU_MAX: u32 = 8191;

/// Reads the kernel's notation, such as `0-3,8`.
pub fn parse(text: &str) -> Option<BTreeSet<u32>> {
    let mut all = BTreeSet::new();

    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let first: u32 = first.parse().ok()?;

        all.extend(
            first
                ..=last
                    .parse()
                    .ok()
                    .filter(|last| (first..=CPU_MAX).contains(last))?,
        );
    }

    Some(all)
}
