//! The table of `kontiki backup list` with the backups of the objects.

use std::path::Path;

use json_tree::json;
use kontiki_backup::folder::{self, ArchivePosition, Backup};
use kontiki_backup::moment::RestoreTarget;

use super::CommandOutput;
use crate::cli::table::safe;

pub(super) fn list(dir: &Path) -> CommandOutput {
    let mut listed = Vec::new();
    let mut shortened = 0;
    let mut rows = vec![
        [
            "NAME",
            "FROM",
            "UNTIL",
            "VERIFIED",
            "VERSION",
            "REVISIONS",
            "CLUSTER",
        ]
        .map(str::to_owned),
    ];

    for backup in folder::list(dir)? {
        let reach = backup
            .reach(RestoreTarget::Latest)
            .and_then(ArchivePosition::whole)
            .ok();

        let until = reach
            .as_ref()
            .map(|reach| json!({"time": reach.time, "revision": reach.revision}));

        let mut entry = json!(backup);
        entry["until"] = json!(until);

        shortened += usize::from(backup.is_archive_removed);
        listed.push(entry);
        rows.push(row(&backup, reach.as_ref()));
    }

    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let name_width = width(0);
    let revisions_width = width(5);

    let mut lines: Vec<_> = rows
        .iter()
        .map(|[name, from, until, verified, version, revisions, cluster]| {
            format!(
                "{name:name_width$}  {from:20}  {until:20}  {verified:8}  {version:7}  {revisions:revisions_width$}  {cluster}"
            )
        })
        .collect();

    if shortened > 0 {
        lines.push(format!(
            "the archives of {shortened} of these backups were given up to make room; they have only the moment FROM"
        ));
    }

    Ok((listed.into(), lines.join("\n")))
}

/// The beginning of the uid of the namespace kube-system, which tells the clusters in one destination apart.
pub(super) fn short_id(cluster: &str) -> String {
    safe(&format!("{cluster:.8}"))
}

/// `reach` is `None` if the archive is damaged.
fn row(backup: &Backup, reach: Option<&ArchivePosition>) -> [String; 7] {
    let (until, last) = match reach {
        Some(reach) => (format!("{:.0}", reach.time), reach.revision),
        None => ("damaged".to_owned(), backup.revision),
    };

    let verified = if backup.verified.is_some() { "yes" } else { "no" };

    [
        backup.name.clone(),
        format!("{:.0}", backup.time),
        until,
        verified.to_owned(),
        backup.version.clone(),
        format!("{}-{last}", backup.revision),
        short_id(&backup.cluster),
    ]
}
