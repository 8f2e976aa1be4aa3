//! `kontiki restore`: an object or a namespace in a running cluster, or a lost cluster into a new data directory.

mod report;

use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args};
use command::failure::{Code, Failure};
use command::process::run;
use command::progress::Progress;
use jiff::{SignedDuration, Timestamp};
use json_tree::json;
use kontiki_backup::folder::LoadedState;
use kontiki_backup::history;
use kontiki_backup::moment::Moment;
use kontiki_backup::request::{Report, Request, RestoreReport};
use kontiki_backup::selection::Selection;
use kontiki_cluster::data_dir;
use kontiki_cluster::peers::FOUNDER;
use kontiki_volumes::inventory::{State, Volume};
use kontiki_volumes::operations::objects::{CLAIMS, VOLUMES};
use kontiki_volumes::operations::record::{Kind, Record};
use kontiki_volumes::operations::restored::{Restored, VolumeRestore};

use super::backup::{CommandOutput, directory};
use super::keys::Keys;
use super::member::{Connection, Output};
use super::volume;
use report::report;

/// The default of `--wait-for-nodes`.
const NODE_WAIT: SignedDuration = SignedDuration::from_mins(2);

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("what").required(true).multiple(true).args(["object", "namespace", "cluster"])))]
pub(super) struct Restore {
    /// One object, such as deployment/web.
    #[arg(value_name = "RESOURCE/NAME", value_parser = object)]
    object: Option<(String, String)>,
    /// The namespace of the object. Without an object, the whole namespace is restored.
    #[arg(short, long)]
    namespace: Option<String>,
    /// Create the data of a new first server in --data-dir, after all servers were lost or stopped.
    #[arg(long, conflicts_with_all = ["object", "namespace"], requires_all = ["from", "keys"])]
    cluster: bool,
    /// The file from `kontiki backup export-keys`.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["object", "namespace"])]
    keys: Option<PathBuf>,
    /// A time, "10m ago", rev:NUMBER, or latest.
    #[arg(long, value_name = "WHEN")]
    at: Moment,
    /// Directory or URL with backups; by default the one that the server writes to. DIR/NAME.json selects one backup.
    #[arg(long, value_name = "DIR", value_parser = directory)]
    from: Option<PathBuf>,
    /// Also restore the data in the volumes, from their newest backups at or before --at. Their pods are stopped and started.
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
    connection: Connection,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
}

fn object(text: &str) -> Result<(String, String), &'static str> {
    let (resource, name) = text.split_once('/').ok_or("expected RESOURCE/NAME, such as deployment/web")?;
    let resource = match resource.to_lowercase().as_str() {
        "pvc" | "persistentvolumeclaim" => CLAIMS.to_owned(),
        "pv" => VOLUMES.to_owned(),
        other => other.to_owned(),
    };
    Ok((resource, name.to_owned()))
}

impl Restore {
    pub(super) fn run(self, progress: &Progress) -> Result<(), Failure> {
        match (&self.from, &self.keys) {
            (Some(from), Some(keys)) => self.print(self.whole(from, &Keys::read(keys)?)?),
            _ if self.volumes => run(self.with_data(progress)),
            _ => run(self.objects()).and_then(|restored| self.print((json!(restored), report(&restored)))),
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

    fn namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or("default")
    }

    async fn objects(&self) -> Result<RestoreReport, Failure> {
        let selection = Selection {
            namespace: self.namespace().to_owned(),
            object: self.object.clone(),
            with_data: self.volumes,
        };
        let dry_run = self.dry_run || self.into.is_some();
        let request = Request::Restore { from: self.from.clone(), at: self.at, selection, dry_run };
        self.connection.members()?.backups(&request).await
    }

    /// Restores the objects and then the data, and prints what was done also if a volume has failed.
    async fn with_data(&self, progress: &Progress) -> Result<(), Failure> {
        if self.object.as_ref().is_some_and(|(resource, _)| resource != CLAIMS) {
            return Err(Failure::new(Code::Usage, "--volumes restores a claim, a namespace or a cluster")
                .fix("name the claim as pvc/NAME, or only its namespace"));
        }
        let session = volume::Session::begin(&self.connection, progress).await?;
        // The servers know the destination of a schedule.
        let destination = match &self.from {
            Some(from) => Some(destination(from)),
            None => {
                let Report { schedule, directory, .. } =
                    self.connection.members()?.backups(&Request::Report).await?;
                directory.filter(|_| schedule.is_none())
            }
        };
        let (asked, restored) = (Timestamp::now(), self.objects().await?);
        let at = Some(self.data_time(restored.time, asked)).filter(|_| self.at != Moment::Latest);
        let request = Record {
            at,
            destination,
            is_dry_run: self.dry_run,
            ..Record::new(Kind::Restore, self.namespace(), [])
        };
        let ended = match (&self.object, restored.claims.first()) {
            (Some((_, name)), None) => {
                Err(Failure::new(Code::NotFound, format!("the claim {name} had no volume then"))
                    .fix("choose another time with --at; the claims of ephemeral volumes are not restored"))
            }
            _ => session.restore(request, &restored.claims, self.into.as_deref()).await,
        };
        let (mut json, mut lines) =
            (json!(restored), Vec::from_iter(self.into.is_none().then(|| report(&restored))));
        if let Ok(ended) = &ended {
            json["operations"] = ended.json();
            lines.extend(Some(ended.text()).filter(|text| !text.is_empty()));
        }
        self.print((json, lines.join("\n"))).and(ended?.result())
    }

    /// The time up to which backups of volumes count, for a state of the objects that was recorded at `recorded`.
    fn data_time(&self, recorded: Timestamp, now: Timestamp) -> Timestamp {
        match self.at {
            Moment::Latest => now,
            Moment::Time(time) => time,
            Moment::Revision(_) => recorded,
        }
    }

    /// The directory gets its name only when it is complete.
    fn whole(&self, from: &Path, keys: &Keys) -> CommandOutput {
        let parent = &self.connection.new_server_dir()?;
        let (dir, unfinished) = (parent.join("server"), parent.join("server.restoring"));
        if dir.exists() && !self.dry_run {
            let fix =
                format!("stop all servers of the cluster, and move it away: mv {0} {0}.old", dir.display());
            return Err(Failure::new(Code::Conflict, format!("{} exists", dir.display()))
                .why("a restore never replaces the data of a server")
                .fix(fix));
        }
        let (LoadedState { state, time }, highest) = history::load(from, None, self.at)?;
        keys.check(state.view())?;
        let (revision, objects) = (state.view().revision().0, state.view().len());
        let volumes = Volume::all(&State::new(state.view().clone(), Some(keys.keyring()?.into()))).count();
        let mut text = format!("revision {revision} of {time:.0} has {objects} objects");
        if !self.dry_run {
            let failed =
                |error: std::io::Error| data_dir::explained(parent, "cannot write the restored data", &error);
            // What an interrupted attempt has left.
            unfinished.exists().then(|| std::fs::remove_dir_all(&unfinished)).transpose().map_err(failed)?;
            std::fs::create_dir_all(parent)
                .and_then(|()| std::fs::DirBuilder::new().mode(0o700).create(&unfinished))
                .map_err(failed)?;
            keys.install(&unfinished)?;
            // Clients may have seen the revisions of any history in the directory.
            let first = state.advanced(highest).create_cluster(&unfinished, FOUNDER).map_err(failed)?;
            let volumes = self.volumes.then(|| VolumeRestore {
                at: self.data_time(time, Timestamp::now()),
                destination: destination(from),
                wait: self.wait_for_nodes.unwrap_or(NODE_WAIT),
            });
            Restored { revision: first.0, volumes }.leave(&unfinished)?;
            std::fs::rename(&unfinished, &dir)
                .and_then(|()| std::fs::File::open(parent)?.sync_all())
                .map_err(failed)?;
            text += &format!(
                "\nrestored to {}; start this server without --join, and let the others join it without their data",
                dir.display()
            );
        }
        match (volumes, self.volumes) {
            (0, _) => {}
            (_, true) => {
                text += &format!(
                    "\nthe server restores the data in the volumes ({volumes}) when it starts, and waits {:#} for their nodes; follow it with: kontiki volume wait",
                    self.wait_for_nodes.unwrap_or(NODE_WAIT)
                )
            }
            (_, false) => {
                text += &format!(
                    "\nthe data in the volumes ({volumes}) stays as it is on their nodes; --volumes restores it too"
                )
            }
        }
        Ok((json!({"revision": revision, "time": time, "objects": objects, "volumes": volumes}), text))
    }
}

/// The directory of the backups, also if `--from` names one of them.
fn destination(from: &Path) -> PathBuf {
    let is_one = from.extension().is_some_and(|end| end == "json") && !from.is_dir();
    from.parent().filter(|_| is_one).unwrap_or(from).to_owned()
}
