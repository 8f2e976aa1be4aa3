//! Unmaps the pages of the program and its libraries that only the start has used.
//!
//! The kernel maps 64 KiB around each instruction that runs, and reclaims mapped code last. The pages stay in the page cache as
//! long as the host has room for them, and the next access maps them again.

use std::ops::Range;

/// Unmaps all read-only pages of files. Without /proc, it does nothing.
pub fn unmap_program() {
    let mappings = std::fs::read_to_string("/proc/self/smaps").unwrap_or_default();
    for range in unchanged(&mappings) {
        // SAFETY: the next access reads the same bytes from the file. The program and its libraries are never unloaded, so no other
        // mapping has taken the range.
        unsafe { libc::madvise(range.start as *mut libc::c_void, range.len(), libc::MADV_DONTNEED) };
    }
}

/// The ranges of /proc/self/smaps that are read-only parts of files with code, and have no page that differs from the file. The
/// loader writes to some parts before it protects them.
fn unchanged(mappings: &str) -> Vec<Range<usize>> {
    let (mut found, mut programs, mut candidate) = (Vec::new(), Vec::new(), None);
    for line in mappings.lines() {
        match *Vec::from_iter(line.split_whitespace()) {
            ["Anonymous:" | "Swap:", size, _] if size != "0" => candidate = None,
            // The last line of a mapping.
            ["VmFlags:", ..] => found.extend(candidate.take()),
            [range, access @ ("r--p" | "r-xp"), _, device, inode, ..] if inode != "0" => {
                programs.extend((access == "r-xp").then_some((device, inode)));
                candidate = addresses(range).map(|range| ((device, inode), range));
            }
            _ => {}
        }
    }
    found.into_iter().filter(|(file, _)| programs.contains(file)).map(|(_, range)| range).collect()
}

fn addresses(range: &str) -> Option<Range<usize>> {
    let (start, end) = range.split_once('-')?;
    Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    #[test]
    fn only_unchanged_parts_of_programs_are_unmapped() {
        let mapping = |head: &str, own: u8, swap: u8| {
            format!("{head}\nAnonymous: {own} kB\nSwap: {swap} kB\nVmFlags: rd\n")
        };
        let mappings = [
            mapping("1000-2000 r--p 0 fe:00 7 /a program", 0, 0),
            mapping("2000-3000 r-xp 0 fe:00 7 /a program", 0, 0),
            mapping("3000-4000 r--p 0 fe:00 7 /a program", 4, 0),
            mapping("4000-5000 r--p 0 fe:00 7 /a program", 0, 4),
            mapping("5000-6000 rw-p 0 fe:00 7 /a program", 0, 0),
            mapping("6000-7000 r-xp 0 00:00 0 [vdso]", 0, 0),
            mapping("7000-8000 r--p 0 fe:00 8 /data", 0, 0),
        ];
        assert_eq!(unchanged(&mappings.concat()), [0x1000..0x2000, 0x2000..0x3000]);
    }

    #[test]
    fn the_pages_leave_the_process_and_keep_their_content() {
        static TABLE: [u8; 8 << 20] = [7; 8 << 20];
        let read = || black_box(&TABLE).iter().step_by(crate::PAGE_BYTES).all(|byte| *byte == 7);
        let mapped_kib = || -> usize {
            let status = std::fs::read_to_string("/proc/self/status").expect("/proc");
            let mut words = status.split_whitespace().skip_while(|word| *word != "RssFile:");
            words.nth(1).and_then(|size| size.parse().ok()).expect("a size")
        };
        assert!(read());
        let before = mapped_kib();
        unmap_program();
        assert!(mapped_kib() + (4 << 10) < before);
        assert!(read());
    }
}
