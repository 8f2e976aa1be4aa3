//! The part of `kontiki backup list` and `verify` that concerns the data in volumes. It needs no cluster, but uses one to find
//! the password.

use std::path::Path;
use std::sync::Arc;

use command::failure::{Code, Failure};
use command::progress::Progress;
use jiff::Timestamp;
use json_tree::json;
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
        let absent = self.absent(&state, &checked);
        match failures.into_iter().next() {
            Some(failure) => Err(failure),
            None => Ok((json!(checked), described(&checked) + &absent?)),
        }
    }

    /// Names the volumes that have a recorded backup and none here. Another server may have it, unless this is the bucket that
    /// it was written to.
    fn absent(&self, state: &State, checked: &[Checked]) -> Result<String, Failure> {
        let mut text = String::new();
        for volume in Volume::all(state) {
            let is_here = checked.iter().any(|one| one.volume == volume.name);
            let Some(last) = volume.status().last.filter(|_| !is_here) else { continue };
            let (label, place) = (volume.label(), &last.destination);
            if backups::is_shared(self.dir) && Path::new(place) == self.dir {
                return Err(Failure::new(Code::Damaged, format!("the backups of {label} are missing"))
                    .why(format!(
                        "{place}/volumes/{} has none, although one was written at {:.0}",
                        volume.name, last.time
                    ))
                    .fix(format!(
                        "check the lifecycle rules of the bucket, and run: kontiki backup create {place}"
                    )));
            }
            text += &format!("\nnot checked: {label}, which server {} has backed up to {place}", last.server);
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
