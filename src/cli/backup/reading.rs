//! The part of `kontiki backup list` and `verify` that concerns the data in volumes. It needs no cluster, but uses one to find
//! the password.

use std::path::Path;
use std::sync::Arc;

use api_objects::volume_backups::Completed;
use command::failure::{Code, Failure, Step as _};
use command::progress::Progress;
use jiff::Timestamp;
use json_tree::json;
use kontiki_backup::folder::{self, Backup};
use kontiki_backup::schedule::Schedule;
use kontiki_cluster::keys::file::KeyFile;
use kontiki_volumes::backups::{self, Checked, Destination, Kind, Password, Repository};
use kontiki_volumes::inventory::{State, VOLUMES, Volume};
use raft_store::View;
use volume_data::orders::Snapshot;

use super::{CommandOutput, PASSWORD_WAIT_MAX};
use crate::cli::keys::Keys;
use crate::cli::member::Connection;
use crate::cli::table::{size, table};

/// The repositories in a directory, and where their password may be.
pub(super) struct VolumeBackups<'a> {
    pub(super) dir: &'a Path,
    pub(super) keys: Option<&'a Keys>,
    pub(super) connection: &'a Connection,
}

impl VolumeBackups<'_> {
    /// A table with a row for each volume, after an empty line; nothing without volumes. Without the password, the times are
    /// those of the files.
    pub(super) async fn summary(&self) -> Result<String, Failure> {
        let repositories = self.repositories().await?;
        if repositories.is_empty() {
            return Ok(String::new());
        }
        let (password, mut rows) = (self.password().await, Vec::new());
        for repository in repositories {
            let snapshots = opened(&repository, password.as_ref()).await.unwrap_or_default();
            let mut times: Vec<Timestamp> = snapshots.iter().map(|snapshot| snapshot.time).collect();
            if times.is_empty() {
                times.extend(repository.backup_files().await?.iter().map(|file| file.modified));
            }
            let stored: u64 = repository.files().await?.iter().map(|file| file.bytes).sum();
            let [from, until] = [times.iter().min(), times.iter().max()]
                .map(|time| time.map_or("-".to_owned(), |time| format!("{time:.0}")));
            let claim = snapshots.last().map_or("-".to_owned(), claim_of);
            rows.push(vec![
                repository.volume,
                claim,
                times.len().to_string(),
                from,
                until,
                size(&stored.into()),
            ]);
        }
        Ok(format!("\n\n{}", table(&["VOLUME", "CLAIM", "BACKUPS", "FROM", "UNTIL", "STORED"], rows)))
    }

    /// Each backup of each volume.
    pub(super) async fn list(&self) -> CommandOutput {
        let repositories = self.repositories().await?;
        let password = if repositories.is_empty() { None } else { self.password().await };
        let (mut listed, mut rows, mut unread) = (Vec::new(), Vec::new(), None);
        for repository in &repositories {
            let snapshots = opened(repository, password.as_ref()).await.unwrap_or_else(|failure| {
                tracing::warn!(
                    volume = repository.volume,
                    failure = failure.summary(),
                    "cannot list a volume"
                );
                unread = Some(failure);
                Vec::new()
            });
            for snapshot in snapshots {
                let (Snapshot { id, time, bytes, .. }, kind) = (&snapshot, Kind::of(&snapshot).tag());
                let [namespace, claim, node] =
                    ["namespace", "claim", "node"].map(|name| backups::tag(&snapshot, name));
                listed.push(json!({
                    "volume": repository.volume, "namespace": namespace, "claim": claim, "node": node,
                    "time": time, "bytes": bytes, "kind": kind, "snapshot": id,
                }));
                let (time, id) = (format!("{time:.0}"), id.chars().take(8).collect());
                rows.push(vec![
                    claim_of(&snapshot),
                    time,
                    size(&(*bytes).into()),
                    kind.to_owned(),
                    id,
                    repository.volume.clone(),
                ]);
            }
        }
        match unread {
            Some(failure) if listed.is_empty() => Err(failure),
            _ => Ok((listed.into(), table(&["CLAIM", "TIME", "SIZE", "KIND", "SNAPSHOT", "VOLUME"], rows))),
        }
    }

    /// Reads the data of all volumes, given the objects of a backup in the same directory. Each line of the text begins with a
    /// line break.
    pub(super) async fn verify(&self, view: &View, progress: &Progress) -> CommandOutput {
        let repositories = self.repositories().await?;
        let keyring = match self.keys {
            Some(keys) => Some(keys.keyring()?),
            None if repositories.is_empty() => None,
            None => self
                .connection
                .server_dir()
                .and_then(|dir| KeyFile::read(&dir.join("server")))
                .ok()
                .map(|file| file.keyring),
        };
        let state = State::new(view.clone(), keyring.map(Arc::new));
        let own = self.keys.and_then(Keys::volume_password).or_else(|| Password::in_state(&state));
        let is_own = own.is_some();
        let password = if is_own || repositories.is_empty() { own } else { self.password().await };
        let (mut checked, mut failures) = (Vec::new(), Vec::new());
        for repository in &repositories {
            let label =
                Volume::read(&state, &repository.volume).map_or(repository.volume.clone(), |one| one.label());
            let must_open = is_own && state.find(VOLUMES, "", &repository.volume).is_some();
            let step = progress.step(&format!("reading the backups of {label}"));
            match check(repository, password.as_ref(), must_open).await {
                Ok(one) => {
                    step.done(&format!("read the backups of {label}"));
                    checked.push(one);
                }
                Err(failure) => {
                    step.failed();
                    failures.push(failure);
                }
            }
        }
        let absent = self.absent(&state, &repositories, password.as_ref()).await;
        match failures.into_iter().next() {
            Some(failure) => Err(failure),
            None => Ok((json!(checked), described(&checked) + &absent?)),
        }
    }

    /// Fails if the last backup that a volume records belongs here and is missing. Names those that are in another place.
    async fn absent(
        &self,
        state: &State,
        repositories: &[Repository],
        password: Option<&Password>,
    ) -> Result<String, Failure> {
        let dir = self.dir.to_owned();
        let listing = tokio::task::spawn_blocking(move || folder::list(&dir));
        let mut of_objects = listing.await.step("cannot list the backups")??;
        of_objects.retain(|backup| backup.cluster == folder::cluster_of(state));
        let scheduled = Schedule::of(state).ok().flatten().map(|schedule| schedule.directory);
        let mut text = String::new();
        for volume in Volume::all(state) {
            let Some(last) = volume.status().last else { continue };
            let repository = repositories.iter().find(|one| one.volume == volume.name);
            let (label, place) = (volume.label(), &last.destination);
            if !belongs_to(&last, self.dir, scheduled.as_deref(), &of_objects) {
                text.extend(repository.is_none().then(|| {
                    format!("\nnot checked: {label}, which server {} has backed up to {place}", last.server)
                }));
                continue;
            }
            // Without the password, the times of the snapshots are unknown.
            if let Some(repository) = repository
                && opened(repository, password)
                    .await
                    .ok()
                    .is_none_or(|all| all.iter().any(|one| one.time >= last.time))
            {
                continue;
            }
            return Err(Failure::new(Code::Damaged, format!("the backups of {label} are missing"))
                .why(format!("{}/volumes/{} lacks the one that was written at {:.0}", self.dir.display(), volume.name, last.time))
                .fix(format!("complete the copy; or find out what removes files, such as a lifecycle rule, and run: kontiki backup create {place}")));
        }
        Ok(text)
    }

    /// The repositories that have a backup.
    async fn repositories(&self) -> Result<Vec<Repository>, Failure> {
        let mut found = Vec::new();
        for repository in Destination::new(self.dir).repositories().await? {
            if !repository.backup_files().await?.is_empty() {
                found.push(repository);
            }
        }
        Ok(found)
    }

    /// The password from the keys or from a running cluster.
    async fn password(&self) -> Option<Password> {
        if let Some(password) = self.keys.and_then(Keys::volume_password) {
            return Some(password);
        }
        let client = self.connection.client().ok()?;
        tokio::time::timeout(PASSWORD_WAIT_MAX, Password::read(&client)).await.ok()?.ok()?
    }
}

/// Whether the backup of a volume was written to `dir`, or to the place of which `dir` is a copy. `of_objects` are the backups
/// in `dir`. They tell whether it is from the schedule, and from which servers, each of which has a directory of that name.
fn belongs_to(last: &Completed, dir: &Path, scheduled: Option<&Path>, of_objects: &[Backup]) -> bool {
    let place = Path::new(&last.destination);
    let is_copy = scheduled == Some(place) && of_objects.iter().any(|backup| backup.scheduled);
    let has_server =
        backups::is_shared(place) || of_objects.iter().any(|backup| backup.server == last.server_id);
    (place == dir || is_copy) && has_server
}

async fn opened(repository: &Repository, password: Option<&Password>) -> Result<Vec<Snapshot>, Failure> {
    let unknown = || {
        Failure::new(Code::Permission, "the password of the volumes is unknown")
            .fix("pass the file of `kontiki backup export-keys` with --keys, or run the command on a server")
    };
    repository.snapshots(password.ok_or_else(unknown)?).await
}

/// A directory may also have the volumes of other clusters, which the password need not open.
async fn check(
    repository: &Repository,
    password: Option<&Password>,
    must_open: bool,
) -> Result<Checked, Failure> {
    let Err(failure) = opened(repository, password).await else { return repository.verify(password).await };
    let checked = repository.verify(None).await?;
    if must_open {
        return Err(Failure::new(
            Code::Damaged,
            format!("cannot open the backups of the volume {}", repository.volume),
        )
        .why(failure.summary())
        .fix("pass the keys of the cluster that wrote them; if these are the right ones, use another copy"));
    }
    Ok(checked)
}

fn described(checked: &[Checked]) -> String {
    let count = |is_decrypted: bool| {
        let these = checked.iter().filter(|one| one.is_decrypted == is_decrypted);
        let (volumes, backups) = (these.clone().count(), these.map(|one| one.backups).sum::<usize>());
        let plural = |count: usize| if count == 1 { "" } else { "s" };
        (volumes > 0)
            .then(|| format!("{backups} backup{} of {volumes} volume{}", plural(backups), plural(volumes)))
    };
    let whole = count(true).map(|count| format!("\nthe data is whole in {count}"));
    let unread = count(false).map(|count| {
        format!("\nthe checksums are right in {count}; without their password, a missing file is not noticed: pass --keys")
    });
    whole.into_iter().chain(unread).collect()
}

fn claim_of(snapshot: &Snapshot) -> String {
    ["namespace", "claim"].map(|name| backups::tag(snapshot, name).unwrap_or("-")).join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_and_its_copies_must_have_the_volumes_that_their_server_wrote() {
        for (written_to, server, dir, is_scheduled, expected) in [
            ("/b", "1", "/b", false, true),
            ("/b", "2", "/b", true, false),
            ("/b", "1", "s3://copy", true, true),
            ("/b", "1", "/manual", false, false),
            ("s3://b", "2", "s3://b", true, true),
            ("s3://b", "2", "/copy", true, true),
        ] {
            let last = json!({
                "time": Timestamp::UNIX_EPOCH, "destination": written_to, "server": "name", "serverId": server,
                "isOnSameHost": false, "pauseMs": 0, "bytes": 0,
            });
            let last = json_tree::from_value(last).expect("a backup");
            let mut backup = Backup::default();
            (backup.server, backup.scheduled) = ("1".to_owned(), is_scheduled);
            let found = belongs_to(&last, dir.as_ref(), Some(written_to.as_ref()), &[backup]);
            assert_eq!(found, expected, "{written_to} {server} {dir}");
        }
    }
}
