//! Keeps a server, an agent or a witness from beginning anew in a data directory whose disk is late or absent.
//!
//! An empty directory may be the mount point of a disk that is not mounted yet, and a server would create a new cluster in
//! it. The directory therefore has a mark that is also recorded outside it, and the start waits until the two agree.

use std::path::{Path, PathBuf};
use std::time::Duration;

use command::disk_identity::GuardedDirectory;
use command::failure::Failure;
use command::shell;

use crate::files::{SETTINGS, replace};
use crate::role::ServiceRole;

/// Makes the service wait for its mounts. It is apart from the unit, which users edit and upgrades leave alone.
pub(crate) const DROP_IN: &str = "/etc/systemd/system/kontiki.service.d/mounts.conf";
/// The folder of the records.
const RECORDS: &str = "disks";
const POLL_PAUSE: Duration = Duration::from_millis(500);
/// The reason is repeated after this many pauses, so that it is at the end of the log.
const REPEAT_AFTER: u32 = 600;

/// The data directory of a role, with the place of its records.
pub struct DataDisk {
    /// The directory, and the folder of the role in it, which may have a disk of its own.
    guarded: Option<[GuardedDirectory; 2]>,
}

impl DataDisk {
    /// The records of a server are beside the kubeconfig that a new cluster would replace. The other roles have records only on
    /// a host with a folder for settings.
    pub fn new(data_dir: &Path, role: ServiceRole, kubeconfig: Option<&Path>) -> Self {
        let settings = || Path::new(SETTINGS).is_dir().then(|| PathBuf::from(SETTINGS));
        let beside = kubeconfig.and_then(|file| Some(std::path::absolute(file).ok()?.parent()?.to_owned()));
        let places = beside.or_else(settings).zip(std::path::absolute(data_dir).ok());

        let guarded = places.map(|(records, top)| {
            [top.clone(), top.join(role.to_string())].map(|directory| {
                let directory: PathBuf = directory.components().collect();
                let name = directory.to_string_lossy().trim_matches('/').replace('/', "-");
                let record = records.join(RECORDS).join(format!("{name}.json"));

                GuardedDirectory {
                    purpose: "the data directory",
                    directory,
                    record,
                    is_of_machine: false,
                }
            })
        });

        Self { guarded }
    }

    /// Writes nothing. A directory that was deleted passes, because scripts begin anew that way.
    ///
    /// # Errors
    /// The directory is not that of the last start.
    pub fn check(&self) -> Result<(), Failure> {
        self.guarded
            .iter()
            .flatten()
            .filter(|guarded| !guarded.was_deleted())
            .try_for_each(GuardedDirectory::check)
    }

    /// Removes the marks and the records, so that any directory passes.
    pub(crate) fn forget(&self) {
        for guarded in self.guarded.iter().flatten() {
            guarded.forget();

            // It stays while it has other records.
            let _ = guarded.record.parent().map(std::fs::remove_dir);
        }
    }

    /// Returns when the directory is that of the last start, and records it for the next one.
    pub fn wait(&self) {
        let mut pauses = 0_u32;

        while let Err(failure) = self.check() {
            if pauses.is_multiple_of(REPEAT_AFTER) {
                tracing::warn!(
                    failure = failure.summary(),
                    fix = failure.advice(),
                    "waiting for a disk"
                );
            }

            std::thread::sleep(POLL_PAUSE);
            pauses = pauses.wrapping_add(1);
        }

        let Some([top, own]) = &self.guarded else { return };

        [top, own]
            .into_iter()
            .filter(|guarded| guarded.was_deleted())
            .for_each(GuardedDirectory::forget);

        // Manuals and messages tell users to move the folder of a role away, so it has an identity only with a disk of its own.
        let has_own_disk = || own.directory.is_dir() && own.mount() != top.mount();

        let adopted = top
            .adopt()
            .and_then(|()| if has_own_disk() { own.adopt() } else { Ok(()) });

        // The start explains a directory that cannot be written, or goes on with a full disk.
        if let Err(error) = adopted {
            tracing::debug!(%error, "cannot record the disk of the data directory");
        }

        if ServiceRole::installed().is_some() && std::env::var_os("INVOCATION_ID").is_some() {
            refresh_drop_in(&own.directory);
        }
    }
}

/// The text of [`DROP_IN`] for the folder of a role. The API works without the disks of volumes and backups, so the service only
/// starts after them.
pub(crate) fn drop_in(folder: &Path) -> String {
    let path = folder
        .to_string_lossy()
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('%', "%%")
        .replace('\n', " ");

    let path = if path.contains([' ', '\\', '\'']) {
        format!("\"{path}\"")
    } else {
        path
    };

    format!(
        "# Kontiki replaces this file.\n[Unit]\nRequiresMountsFor={path}\nAfter=var-lib-kontiki-volumes.mount remote-fs.target\n"
    )
}

/// Follows a changed data directory, and writes the file again if it is missing.
fn refresh_drop_in(folder: &Path) {
    let text = drop_in(folder);

    if std::fs::read_to_string(DROP_IN).ok().as_ref() == Some(&text) {
        return;
    }

    let written = replace(Path::new(DROP_IN), durable::PRIVATE, &text);
    let reload = |()| shell::run("systemctl daemon-reload").map_err(|failure| failure.summary());

    if let Err(error) = written.map_err(|error| error.to_string()).and_then(reload) {
        tracing::warn!(
            error,
            file = DROP_IN,
            "cannot make the service wait for its mounts"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_reads_the_path_as_one_word() {
        for (path, word) in [
            ("/var/lib/kontiki/server", "/var/lib/kontiki/server"),
            ("/my disk/5%", "\"/my disk/5%%\""),
        ] {
            assert!(
                drop_in(Path::new(path)).contains(&format!("\nRequiresMountsFor={word}\n")),
                "{path}"
            );
        }
    }

    #[test]
    fn a_deleted_directory_begins_anew_and_an_empty_one_may_be_a_mount_point() {
        let top = tempfile::tempdir().unwrap();
        let data = top.path().join("data");
        let disk = DataDisk::new(&data, ServiceRole::Server, Some(&top.path().join("kubeconfig")));
        std::fs::create_dir_all(data.join("server")).unwrap();
        disk.wait();
        std::fs::remove_dir(data.join("server")).unwrap();
        disk.check().unwrap();
        std::fs::remove_dir_all(&data).unwrap();
        disk.wait();
        disk.check().unwrap();
        std::fs::remove_dir_all(&data).unwrap();
        std::os::unix::fs::symlink("absent", &data).unwrap();
        assert!(disk.check().is_err());

        std::fs::remove_file(&data)
            .and_then(|()| std::fs::create_dir(&data))
            .unwrap();

        assert!(disk.check().is_err());
    }
}
