//! `kontiki restore`: an object or a namespace in a running cluster, or a lost cluster into a new data directory.

mod report;
mod running;

use std::path::{Path, PathBuf};

use api_objects::directories::ROOT;
use clap::{ArgGroup, Args};
use command::failure::{Failure, FailureCode};
use command::process::run;
use command::progress::ProgressReporter;
use jiff::{SignedDuration, Timestamp};
use json_tree::json;
use kontiki_backup::folder::LoadedState;
use kontiki_backup::moment::RestoreTarget;
use kontiki_backup::restore::{RestoreReport, ServerRestoreRequest, ServerRestoreResponse};
use kontiki_backup::selection::{KeptAccess, RestoreEffect};
use kontiki_cluster::data_dir;
use kontiki_cluster::peers::FOUNDER;
use kontiki_cluster::rehearsal::effects;
use kontiki_cluster::revisions;
use kontiki_volumes::inventory::BuiltInVolume;
use kontiki_volumes::operations::objects::{CLAIMS, VOLUMES};
use kontiki_volumes::operations::restored::RestoredClusterMarker;

use super::backup::{CommandOutput, directory};
use super::connection::{path_word, words};
use super::keys::ExportedKeys;
use super::member::{ConnectionFlags, OutputFormat};
use super::rehearsal::{BackupState, CopyVolumesFlag, listed};
use super::server_dir::create_server_dir;
use super::{parts, volume};
use report::report;
use values::command_line;
use values::shell::CommandLine;

/// The default of `--wait-for-nodes`.
const NODE_WAIT: SignedDuration = SignedDuration::from_mins(2);
/// The directory in which a node has a folder for each of its pods.
const PODS_DIR: &str = "/var/lib/kubelet/pods";
/// The last warning of a restored cluster, and of a copy.
const SAME_CLUSTER: &str = "namespaces/kube-system identifies the original: this cluster has its credentials, connects to its nodes, and runs its pods with their passwords; if the original still runs, restore with --copy";
const CLOSED_NETWORK: &str = "pods/* have the passwords of the original, so they reach nothing outside the copy; to allow addresses: kontiki config set copy-egress=RANGES";

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("what").required(true).multiple(true).args(["object", "namespace", "cluster"])))]
pub(super) struct RestoreArgs {
    /// One object, such as deployment/web.
    #[arg(value_name = "RESOURCE/NAME", value_parser = object)]
    object: Option<(String, String)>,
    /// The namespace of the object. Without an object, the whole namespace is restored.
    #[arg(short, long)]
    namespace: Option<String>,
    /// Create the data of a new first server in --data-dir, after all servers were lost or stopped.
    #[arg(long, conflicts_with_all = ["object", "namespace"], requires_all = ["from", "keys"])]
    cluster: bool,
    /// Create a copy for a rehearsal, with its own credentials and without the schedule, the addresses and the storage of the original.
    #[arg(long, conflicts_with_all = ["object", "namespace"], requires = "cluster")]
    copy: bool,
    /// The file from `kontiki backup export-keys`. With a namespace or an object, it selects the backups of another cluster.
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
    /// A time, "10m ago", rev:NUMBER, or latest.
    #[arg(long, value_name = "WHEN")]
    at: RestoreTarget,
    /// Directory or URL with backups; by default the one that the server writes to. DIR/NAME.json selects one backup.
    #[arg(long, value_name = "DIR", value_parser = directory)]
    from: Option<PathBuf>,
    /// Also restore the data in the volumes, to the newest state at or before --at. Their pods are stopped and started.
    #[arg(long)]
    volumes: bool,
    /// Put the data of the claim into a new claim with this name, and change nothing else.
    #[arg(long, value_name = "CLAIM", requires_all = ["volumes", "object"])]
    into: Option<String>,
    /// How long the restored server waits for the node of a volume, before it chooses another one; 2m by default.
    #[arg(long, value_name = "TIME", requires_all = ["volumes", "cluster"])]
    wait_for_nodes: Option<SignedDuration>,
    /// Only show what would happen.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: ConnectionFlags,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

fn object(text: &str) -> Result<(String, String), &'static str> {
    let (resource, name) = text
        .split_once('/')
        .ok_or("expected RESOURCE/NAME, such as deployment/web")?;

    let resource = match resource.to_lowercase().as_str() {
        "pvc" | "persistentvolumeclaim" => CLAIMS.to_owned(),
        "pv" => VOLUMES.to_owned(),
        other => other.to_owned(),
    };

    Ok((resource, name.to_owned()))
}

impl RestoreArgs {
    pub(super) fn run(self, progress: &ProgressReporter) -> Result<(), Failure> {
        match (&self.from, &self.keys) {
            (Some(from), Some(keys)) if self.cluster => self.print(self.whole(from, keys, progress)?),
            _ if self.volumes => run(self.with_data(self.request()?, progress)),
            _ => run(self.objects(self.request()?, progress)),
        }
    }

    fn print(&self, (json, text): (json_tree::Value, String)) -> Result<(), Failure> {
        self.output.print(
            &json,
            &if self.dry_run {
                text + "\nnothing was changed; repeat the command without --dry-run"
            } else {
                text
            },
        )
    }

    /// Adds the command that takes back what the restore has replaced.
    fn with_undo(
        &self,
        (mut json, mut text): (json_tree::Value, String),
        restored: &RestoreReport,
        has_replaced_data: bool,
    ) -> (json_tree::Value, String) {
        let has_replaced_objects = restored.undo_revision == Some(restored.previous_revision)
            && (restored.replaces_image
                || restored
                    .objects
                    .values()
                    .any(|effect| matches!(effect, RestoreEffect::Updated | RestoreEffect::Deleted)));

        if let Some(revision) = restored
            .undo_revision
            .filter(|_| has_replaced_data || has_replaced_objects)
        {
            let object = self
                .object
                .as_ref()
                .map(|(resource, name)| command_line!(" {}/{}", resource, name));
            let volumes = has_replaced_data.then(|| command_line!(" --volumes"));

            let command = command_line!(
                "kontiki restore{} -n {}{} --at rev:{}{}",
                volumes.unwrap_or_default(),
                self.namespace(),
                object.unwrap_or_default(),
                revision,
                self.connection.flags()
            );

            text += &format!("\nundo: {command}");
            json["undo"] = command.as_str().into();
        }

        (json, text)
    }

    /// Names an object that has not gone back to a revision, with the command that takes it there.
    fn kept_line(&self, kept: &KeptAccess, revision: u64) -> String {
        let object = &kept.object;
        let mut subject = object.clone();
        let mut arguments = command_line!("{}", object);

        if !kept.namespace.is_empty() {
            arguments = command_line!("-n {} {}", kept.namespace, object);

            if self.cluster {
                subject = format!("{object} in {}", kept.namespace);
            }
        }

        if kept.is_new {
            let command = command_line!("kubectl delete {}{}", arguments, self.connection.kubectl_flags());
            return format!(
                "{subject} is newer, and stays because it controls access; to remove it, run: {command}"
            );
        }

        let command = command_line!(
            "kontiki restore {} --at rev:{}{}{}",
            arguments,
            revision,
            self.source_flags(),
            self.connection.flags()
        );

        let what = if object.starts_with("namespaces/") {
            "keeps the labels that control access; to restore them"
        } else if object.starts_with("configmaps/") {
            "keeps the setting pod-security; to restore it"
        } else {
            "is not restored, because it controls access; to restore it"
        };

        format!("{subject} {what}, run: {command}")
    }

    /// The flags with which a further restore reads the same backups. A restored cluster has the keys itself.
    fn source_flags(&self) -> CommandLine {
        let mut keys = self.keys.as_deref();

        if self.cluster {
            keys = None;
        }

        words([
            ("from", self.from.as_deref().map(path_word)),
            ("keys", keys.map(path_word)),
        ])
    }

    fn add_kept_lines(&self, restored: &mut RestoreReport) {
        for kept in &restored.kept_access {
            restored.warnings.push(self.kept_line(kept, restored.revision));
        }
    }

    fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or("default")
    }

    /// The request for a running server. It blocks while a provider unwraps the keys.
    fn request(&self) -> Result<ServerRestoreRequest, Failure> {
        let read_keys = |path| ExportedKeys::read(path)?.for_server();

        let request = ServerRestoreRequest {
            id: volume::VolumeSession::new_id(),
            namespace: self.namespace().to_owned(),
            object: self.object.clone(),
            at: self.at,
            from: self.from.clone(),
            volumes: self.volumes,
            into: self.into.clone(),
            dry_run: self.dry_run,
            keys: self.keys.as_deref().map(read_keys).transpose()?,
        };

        request.check()?;
        Ok(request)
    }

    async fn objects(
        &self,
        request: ServerRestoreRequest,
        progress: &ProgressReporter,
    ) -> Result<(), Failure> {
        let members = self.connection.members()?;
        let mut restored = running::send(&members, &request, None, progress).await?.objects;
        self.add_kept_lines(&mut restored);

        let mut lines = vec![report(&restored)];
        lines.extend(parts::text(&restored.plan));
        self.print(self.with_undo((json!(restored), lines.join("\n")), &restored, false))
    }

    /// Restores the objects and the data, and prints what was done also if a volume has failed.
    async fn with_data(
        &self,
        request: ServerRestoreRequest,
        progress: &ProgressReporter,
    ) -> Result<(), Failure> {
        let session = volume::VolumeSession::begin(&self.connection, progress)
            .await?
            .with_id(&request.id);
        let members = self.connection.members()?;

        let ServerRestoreResponse {
            objects: mut restored,
            data,
        } = running::send(&members, &request, Some(&session), progress).await?;

        self.add_kept_lines(&mut restored);

        let ended = match (&self.object, restored.claims.first()) {
            (Some((_, name)), None) => Err(Failure::new(
                FailureCode::NotFound,
                format!("the claim {name} had no volume then"),
            )
            .fix("choose another time with --at; the claims of ephemeral volumes are not restored")),
            _ => session.follow_data(&request, data).await,
        };

        let mut json = json!(restored);

        let mut lines: Vec<_> = self
            .into
            .is_none()
            .then(|| report(&restored))
            .into_iter()
            .collect();

        let mut parts = if self.into.is_some() {
            Vec::new()
        } else {
            restored.plan.clone()
        };

        if let Ok(ended) = &ended {
            json["operations"] = ended.json();
            lines.extend(Some(ended.text()).filter(|text| !text.is_empty()));
            parts.extend(ended.parts());
        }

        lines.extend(parts::text(&parts));
        json["plan"] = json!(parts);
        let has_replaced = ended.as_ref().is_ok_and(volume::OperationResults::has_replaced);

        self.print(self.with_undo((json, lines.join("\n")), &restored, has_replaced))
            .and(ended?.result())
    }

    /// Creates the data of a first server.
    fn whole(&self, from: &Path, keys: &Path, progress: &ProgressReporter) -> CommandOutput {
        let dir = self.connection.new_server_dir()?.join("server");

        if dir.exists() && !self.dry_run {
            let fix = match self.copy {
                true => "restore the copy on another host, or use `kontiki local create --from`".to_owned(),
                false => {
                    let command = command_line!("mv {0} {0}.old", dir);
                    format!("stop all servers of the cluster, and move it away: {command}")
                }
            };

            return Err(
                Failure::new(FailureCode::Conflict, format!("{} exists", dir.display()))
                    .why("a restore never replaces the data of a server")
                    .fix(fix),
            );
        }

        let source = BackupState::load(from, self.at, Some(keys), progress)?;

        if !self.copy && !self.dry_run {
            source.need_stopped_servers(progress)?;
        }

        let output = if self.copy {
            self.as_copy(&source, &dir)
        } else {
            self.as_original(&source, &dir, progress)
        }?;

        dir.parent()
            .filter(|_| !self.dry_run)
            .map_or(Ok(()), command::disk_identity::consent)?;

        Ok(output)
    }

    fn as_original(&self, source: &BackupState, dir: &Path, progress: &ProgressReporter) -> CommandOutput {
        let BackupState {
            loaded: LoadedState { state, time },
            highest,
            keys,
            ..
        } = source;

        let revision = state.view().revision().0;
        let restored = source.restored(progress)?;
        let objects = restored.state.view().len();
        let volumes = BuiltInVolume::all(&source.state).count();
        let wait = self.wait_for_nodes.unwrap_or(NODE_WAIT);
        let mut warnings = effects(source.original());
        let plan = source.plan(self.volumes.then(|| source.volume_restore(wait)).as_ref())?;
        warnings.extend(
            restored
                .kept_access
                .iter()
                .map(|kept| self.kept_line(kept, revision)),
        );
        warnings.extend(restored.warnings);
        warnings.extend(plan.warnings.iter().cloned());
        warnings.push(SAME_CLUSTER.to_owned());

        let mut text = format!(
            "revision {revision} of {time:.0} has {objects} objects{}",
            listed(&warnings)
        );

        text += &plan.text();

        if !self.dry_run {
            create_server_dir(dir, |dir| {
                plan.leave(dir)?;
                keys.iter().try_for_each(|keys| keys.install(dir))?;

                // Clients may have seen the revisions of any history in the directory, and those after a later boot.
                let seen = revisions::of_date(Timestamp::now()).max(*highest);

                let first = restored
                    .state
                    .advanced(seen)
                    .create_cluster(dir, FOUNDER)
                    .map_err(|error| data_dir::explained(dir, "cannot write the restored data", &error))?;

                let volumes = self.volumes.then(|| source.volume_restore(wait));

                RestoredClusterMarker {
                    revision: first.0,
                    volumes,
                }
                .leave(dir)
            })?;

            text += &format!(
                "\nrestored to {}; start this server without --join, and let the others join it without their data",
                dir.display()
            );
        }

        text += &match (volumes, self.volumes) {
            (0, _) => String::new(),
            (_, true) => format!(
                "\nthe server restores the data in the volumes ({volumes}) when it starts, and waits {wait:#} for their nodes; follow it with: kontiki volume wait"
            ),
            (_, false) => format!(
                "\nthe data in the volumes ({volumes}) stays as it is on their nodes; --volumes restores it too"
            ),
        };

        let report = json!({
            "revision": revision,
            "time": time,
            "objects": objects,
            "volumes": volumes,
            "warnings": warnings,
            "plan": plan.parts,
        });

        Ok((report, text))
    }

    fn as_copy(&self, source: &BackupState, dir: &Path) -> CommandOutput {
        check_host(&[Path::new(ROOT), Path::new(PODS_DIR)])?;
        let wait = self.wait_for_nodes.unwrap_or_default();

        let volumes_flag = if self.volumes {
            CopyVolumesFlag::Restored(wait)
        } else {
            CopyVolumesFlag::Empty
        };
        let rehearsal = source.copy(volumes_flag)?;
        let volumes = rehearsal.copy.volumes;

        let mut warnings = rehearsal.copy.changes.clone();
        warnings.push(CLOSED_NETWORK.to_owned());

        // The report comes first, because writing consumes the rehearsal.
        let report = json!({
            "revision": source.state.revision().0,
            "time": source.loaded.time,
            "objects": rehearsal.copy.objects(),
            "volumes": volumes,
            "warnings": warnings,
            "plan": rehearsal.plan.parts,
        });

        let mut text = rehearsal.summary.clone() + &listed(&warnings) + &rehearsal.plan.text();

        if !self.dry_run {
            create_server_dir(dir, |dir| rehearsal.write(dir))?;

            text += &format!(
                "\nrestored to {}; start this server without --join",
                dir.display()
            );
        }

        if volumes > 0 {
            text += &format!(
                "\nthe server restores the data in the volumes ({volumes}) when it starts; follow it with: kontiki volume wait"
            );
        }

        Ok((report, text))
    }
}

/// Refuses a copy on a host that has anything in these directories. Its node agent would take the pods and the volumes there
/// for its own. The backup cannot tell whose they are, because the original has gone on since.
fn check_host(directories: &[&Path]) -> Result<(), Failure> {
    for directory in directories {
        let listed = std::fs::read_dir(directory).and_then(Iterator::collect::<std::io::Result<Vec<_>>>);

        let entries = match listed {
            Ok(entries) => entries,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
            Err(error) => {
                return Err(Failure::new(
                    FailureCode::Permission,
                    "cannot tell whether this host has pods or volumes",
                )
                .why(format!("cannot read {}: {error}", directory.display()))
                .fix("run the command as root"));
            }
        };

        if let Some(entry) = entries.iter().find(|entry| entry.file_name() != "lost+found") {
            return Err(Failure::new(
                FailureCode::Conflict,
                "cannot restore a copy on a host that has pods or volumes",
            )
            .why(format!(
                "the node of the copy would use or remove {}",
                entry.path().display()
            ))
            .fix(
                "restore it on another host, or use `kontiki local create --from` or `kontiki dev --from`",
            ));
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_needs_a_host_without_any_pod() {
        let pods = std::env::temp_dir().join(format!("kontiki-copy-host-{}", std::process::id()));
        let code = |directory: &Path| check_host(&[directory]).err().map(|failure| failure.code());
        assert_eq!(code(&pods), None);
        std::fs::create_dir_all(pods.join("lost+found")).expect("a directory");
        assert_eq!(code(&pods), None);
        std::fs::write(pods.join("newer"), "").expect("a file");
        assert_eq!(code(&pods), Some(FailureCode::Conflict as u8));

        assert_eq!(
            code(&pods.join("newer")),
            Some(FailureCode::Permission as u8),
            "it cannot be listed"
        );

        std::fs::remove_dir_all(&pods).expect("the removal");
    }
}
