//! Merges the two oldest files of the audit log into the space of one. The parties with the most events lose their oldest ones,
//! so the requests of one party cannot rotate those of the others away.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::path::Path;

use memchr::memmem;

use super::buffer_shares::PartyId;
use crate::filters::parties::party_of_name;

/// How the names of the cluster's own components begin.
const COMPONENTS: [&str; 5] = [
    "kontiki:",
    "system:apiserver",
    "system:kube-",
    "system:node:",
    "system:serviceaccount:kube-system:",
];

/// A party, and the namespace for which it has acted if it is a component.
type ShareId = (PartyId, PartyId);

/// Replaces `newer` by the events of both files that fit, in their order. The caller removes `older`.
pub(super) fn merge(older: &Path, newer: &Path, bytes_max: u64) -> io::Result<()> {
    let mut held = HashMap::<ShareId, u64>::new();

    for_each_line([older, newer], &mut |line| {
        *held.entry(share_of(line)).or_default() += line.len() as u64;
        Ok(())
    })?;

    // One large batch of events can exceed the limit of a file.
    let bytes_max = bytes_max.max(fs::metadata(newer)?.len());
    let share_max = largest_share(held.values().copied().collect(), bytes_max);

    durable::write_with(newer, 0o600, |file| {
        let mut out = BufWriter::new(file);

        for_each_line([older, newer], &mut |line| {
            let bytes = held.entry(share_of(line)).or_default();

            if *bytes <= share_max {
                return out.write_all(line);
            }

            *bytes = bytes.saturating_sub(line.len() as u64);
            Ok(())
        })?;

        out.flush()
    })
}

/// The size to which the largest shares must be cut, so that all fit.
fn largest_share(mut shares: Vec<u64>, mut room: u64) -> u64 {
    shares.sort_unstable();

    for (at, bytes) in shares.iter().enumerate() {
        let equal_part = room / (shares.len() - at) as u64;

        if *bytes > equal_part {
            return equal_part;
        }

        room -= bytes;
    }

    u64::MAX
}

/// A tenant can keep the components busy, so what they do counts for each namespace. Other users can name any namespace in a
/// request, and would get a share for each.
fn share_of(line: &[u8]) -> ShareId {
    let user = text_after(line, br#","user":{"username":""#);
    let is_component = COMPONENTS.iter().any(|start| user.starts_with(start));

    let namespace = match memmem::find(line, br#","objectRef":{"#) {
        Some(at) if is_component => {
            let reference = line[at..].split(|byte| *byte == b'}').next().unwrap_or_default();
            text_after(reference, br#","namespace":""#)
        }
        _ => "",
    };

    (PartyId::of(party_of_name(user)), PartyId::of(namespace))
}

/// The text up to the next quote. Quotes within JSON strings are escaped, so no string can imitate `start`.
fn text_after<'a>(line: &'a [u8], start: &[u8]) -> &'a str {
    let Some(at) = memmem::find(line, start) else {
        return "";
    };

    let text = line[at + start.len()..].split(|byte| *byte == b'"').next();
    str::from_utf8(text.unwrap_or_default()).unwrap_or_default()
}

fn for_each_line(paths: [&Path; 2], visit: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    let mut line = Vec::new();

    for path in paths {
        let mut file = BufReader::new(File::open(path)?);

        while file.read_until(b'\n', &mut line)? > 0 {
            // A full disk can cut the last event of a file.
            if line.ends_with(b"\n") {
                visit(&line)?;
            }

            line.clear();
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(user: &str, namespace: &str, number: usize) -> String {
        format!(
            "{{\"auditID\":\"{number:04}\",\"user\":{{\"username\":\"{user}\"}},\
             \"objectRef\":{{\"resource\":\"pods\",\"namespace\":\"{namespace}\"}}}}\n"
        )
    }

    #[test]
    fn a_flood_displaces_only_the_oldest_events_of_its_own_party() {
        let folder = std::env::temp_dir().join(format!("kontiki-audit-merge-{}", std::process::id()));
        let [older, newer] = ["older", "newer"].map(|name| folder.join(name));
        let quiet = [event("ann", "shop", 0), event("system:kube-scheduler", "shop", 0)].concat();

        // Neither many accounts nor many namespaces in the requests give a further share.
        let flood = |number: usize| {
            let account = format!("system:serviceaccount:noisy:{number}");
            event(&account, &number.to_string(), number) + &event("system:kube-scheduler", "noisy", number)
        };

        fs::create_dir_all(&folder).expect("made");
        fs::write(&older, quiet.clone() + &(1..100).map(flood).collect::<String>()).expect("written");
        let recent: String = (100..200).map(flood).collect();
        fs::write(&newer, &recent).expect("written");

        merge(&older, &newer, 1000).expect("merged");

        let merged = fs::read_to_string(&newer).expect("readable");
        assert!(merged.starts_with(&quiet), "{merged}");
        assert!(merged.ends_with(&(150..200).map(flood).collect::<String>()));
        assert!(merged.len() <= recent.len());
        fs::remove_dir_all(folder).expect("removed");
    }
}
