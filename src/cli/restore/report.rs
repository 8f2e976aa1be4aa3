//! The text of a restore's report.

use kontiki_backup::restore::RestoreReport;
use kontiki_backup::selection::RestoreEffect;

use crate::cli::table::safe;

/// Names and warnings contain what users wrote.
pub(super) fn report(restored: &RestoreReport) -> String {
    let RestoreReport {
        revision,
        time,
        previous_revision,
        objects,
        warnings,
        ..
    } = restored;

    let mut lines = vec![format!(
        "revision {revision} of {time:.0}, compared with revision {previous_revision}:"
    )];

    let mut counts = Vec::new();

    for (effect, sign, words) in [
        (RestoreEffect::Created, '+', "come back"),
        (RestoreEffect::Updated, '~', "change"),
        (RestoreEffect::Deleted, '-', "go"),
        (RestoreEffect::Kept, '=', "stay as they are"),
    ] {
        let before = lines.len();

        lines.extend(
            objects
                .iter()
                .filter(|(_, own)| **own == effect)
                .map(|(name, _)| format!("  {sign} {name}")),
        );

        counts.push(format!("{} {words}", lines.len() - before));
    }

    lines.extend(
        warnings
            .iter()
            .map(|warning| format!("  ! {warning}"))
            .chain([counts.join(", ")]),
    );

    lines.iter().map(|line| safe(line)).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_warnings_are_shown_as_text() {
        let restored = RestoreReport {
            revision: 1,
            time: jiff::Timestamp::UNIX_EPOCH,
            previous_revision: 2,
            objects: [("roles/r\x1b[2J\n  - pods/p".to_owned(), RestoreEffect::Created)].into(),
            warnings: vec!["a\rb".to_owned()],
            kept_access: Vec::new(),
            claims: Vec::new(),
            named: None,
            undo_revision: None,
            replaces_image: false,
            is_undo: false,
            plan: Vec::new(),
        };

        let text = report(&restored);

        assert_eq!(
            text.lines().skip(1).take(2).collect::<Vec<_>>(),
            ["  + roles/r [2J   - pods/p", "  ! a b"]
        );
    }
}
