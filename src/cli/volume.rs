//! `kontiki volume`. A command writes a record for each group of claims, and follows it; the servers decide and do the rest.

mod list;
mod restored;
mod results;
mod session;

use std::collections::BTreeMap;
use std::path::Path;

use api_objects::provisioning::hostname;
use api_objects::tree::str_at;
use clap::{ArgGroup, Args, Subcommand};
use command::failure::{Failure, FailureCode};
use command::process::run;
use command::progress::ProgressReporter;
use json_tree::{Value, json};
use kontiki_backup::folder::Backup;
use kontiki_volumes::operations::objects::{CLAIMS, NODES, ObjectLookup as _, VOLUMES};
use kontiki_volumes::operations::record::{self, MoveParams, OperationRecord, RecoverParams};
use kontiki_volumes::operations::{claims_on, leave_replicas, left_on};
pub(super) use restored::follow_restore;
pub(super) use results::OperationResults;
use results::UndoHint;
pub(super) use session::VolumeSession;

use super::member::{ConnectionFlags, OutputFormat};
use super::parts;

#[derive(Debug, Subcommand)]
pub(super) enum VolumeVerb {
    /// List the claims with their size, use, node and last backup.
    List(list::VolumeListArgs),
    /// Move volumes to another node: copy them while their pods run, stop the pods, copy the rest, and start the pods again.
    #[command(group(ArgGroup::new("what").required(true).args(["claims", "from_node"])))]
    Move {
        /// The claims. The other volumes of their pods move with them.
        #[arg(value_name = "CLAIM")]
        claims: Vec<String>,
        /// The namespace of the claims.
        #[arg(short, long, default_value = "default", conflicts_with = "from_node")]
        namespace: String,
        /// Move all volumes of this node.
        #[arg(long, value_name = "NODE")]
        from_node: Option<String>,
        #[command(flatten)]
        request: VolumeOperationFlags,
    },
    /// Start the volumes of a lost node on other nodes, from their latest backups or from old data that another node still has. Later writes stay on that node.
    Recover {
        /// The lost node.
        #[arg(long, value_name = "NODE")]
        from_node: String,
        #[command(flatten)]
        request: VolumeOperationFlags,
    },
    /// Cancel operations. Their volumes keep the old data, and their pods start again.
    Cancel {
        /// The id of an operation, or the part before its dash for all operations of one command.
        id: String,
        #[command(flatten)]
        common: VolumeCommonFlags,
    },
    /// Wait for operations, and show their results.
    Wait {
        /// As for cancel; by default all unfinished operations, and those of a restored cluster.
        id: Option<String>,
        #[command(flatten)]
        common: VolumeCommonFlags,
    },
}

#[derive(Debug, Args)]
pub(super) struct VolumeOperationFlags {
    /// The new node; by default the one with the most room on which the pods may run.
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// Only show what would happen.
    #[arg(long)]
    dry_run: bool,
    /// Print the ids of the operations, and do not wait for their end.
    #[arg(long, conflicts_with = "dry_run")]
    no_wait: bool,
    #[command(flatten)]
    common: VolumeCommonFlags,
}

#[derive(Debug, Args)]
pub(super) struct VolumeCommonFlags {
    #[command(flatten)]
    connection: ConnectionFlags,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

impl VolumeVerb {
    pub(super) fn run(self, progress: &ProgressReporter) -> Result<(), Failure> {
        match self {
            Self::List(list) => list.run(),
            Self::Move {
                claims,
                namespace,
                from_node,
                request,
            } => {
                let claims = claims
                    .iter()
                    .map(|claim| claim.strip_prefix("pvc/").unwrap_or(claim).to_owned());

                let named = BTreeMap::from([(namespace, claims.collect())]);

                let asked = record::OperationRequest::Move(MoveParams {
                    to: request.to.clone(),
                });

                run(request.execute(asked, (from_node, named), progress))
            }
            Self::Recover { from_node, request } => {
                let asked = RecoverParams {
                    lost: from_node.clone(),
                    to: request.to.clone(),
                    ..RecoverParams::default()
                };

                run(request.execute(
                    record::OperationRequest::Recover(asked),
                    (Some(from_node), BTreeMap::new()),
                    progress,
                ))
            }
            Self::Cancel { id, common } => run(async {
                let ended = VolumeSession::new(&common.connection, progress)?
                    .cancel(&id)
                    .await?;

                common.print(&ended).and(ended.result_of_cancel())
            }),
            Self::Wait { id, mut common } => run(async {
                common.connection = common.connection.reading();

                let ended = VolumeSession::new(&common.connection, progress)?
                    .wait(id.as_deref())
                    .await?;

                common.print(&ended).and(ended.result())
            }),
        }
    }
}

/// Backs up volumes as a part of a backup of the objects, on the same server.
pub(super) async fn back_up(
    connection: &ConnectionFlags,
    volumes: &[Value],
    destination: &Path,
    of_objects: &Backup,
    progress: &ProgressReporter,
) -> Result<OperationResults, Failure> {
    let session = VolumeSession::new(connection, progress)?;
    let mut claims = BTreeMap::<String, Vec<String>>::new();

    for volume in volumes {
        let namespace = str_at(volume, "spec.claimRef.namespace");
        let name = str_at(volume, "spec.claimRef.name");

        claims
            .entry(namespace.to_owned())
            .or_default()
            .push(name.to_owned());
    }

    let backup = record::BackupParams {
        destination: destination.to_owned(),
        of_objects: Some(of_objects.time),
    };

    let request = OperationRecord {
        server: of_objects.server.clone(),
        ..OperationRecord::new(record::OperationRequest::Backup(backup), "", [])
    };

    let created = session.create(session.grouped(&request, claims).await?).await?;

    let mut ended = session.follow(&created).await?;

    if ended.result().is_err()
        && let Ok(present) = session.read(&[CLAIMS], "").await
    {
        ended.excuse_deleted(|namespace, name| present.get(CLAIMS, namespace, name).is_none());
    }

    Ok(ended)
}

impl VolumeOperationFlags {
    /// Acts on all claims of a node, or else on the named ones.
    async fn execute(
        &self,
        request: record::OperationRequest,
        (node, mut claims): (Option<String>, BTreeMap<String, Vec<String>>),
        progress: &ProgressReporter,
    ) -> Result<(), Failure> {
        let session = VolumeSession::begin(&self.common.connection, progress).await?;
        let mut left = Vec::new();

        if let Some(name) = &node {
            let objects = session.read(&[NODES, VOLUMES, CLAIMS], "").await?;
            let object = objects.get(NODES, "", name);
            let host = object.as_ref().map_or(name.as_str(), hostname);
            claims = claims_on(&objects, Some(host));
            left = left_on(&objects, host);

            if matches!(request, record::OperationRequest::Recover(_)) && self.to.is_none() {
                left.extend(leave_replicas(&objects, host, &mut claims));
            }

            if object.is_none() && claims.is_empty() && left.is_empty() {
                return Err(
                    Failure::new(FailureCode::NotFound, format!("no such node: {name}"))
                        .fix("see `kontiki volume list -A`"),
                );
            }
        }

        let request = OperationRecord {
            is_dry_run: self.dry_run,
            ..OperationRecord::new(request, "", [])
        };

        let created = session.create(session.grouped(&request, claims).await?).await?;

        let mut ended = if self.no_wait {
            OperationResults::of(created)
        } else {
            session.follow(&created).await?
        };

        ended
            .notes
            .extend(left.iter().map(|volume| format!("! {}", volume.text)));

        self.common.print(&ended).and(ended.result())?;

        match left.iter().find(|volume| volume.is_lasting) {
            Some(volume) => Err(Failure::new(FailureCode::Degraded, "the node still has data")
                .why(&volume.text)
                .fix("keep the disk of the node until you have saved or deleted its volumes")),
            None => Ok(()),
        }
    }
}

impl VolumeCommonFlags {
    fn print(&self, ended: &OperationResults) -> Result<(), Failure> {
        let parts = ended.parts();
        let undo = ended.undo_commands(&self.connection.flags());
        let own = Some(ended.text()).filter(|text| !text.is_empty());

        let lines: Vec<_> = own
            .into_iter()
            .chain(parts::text(&parts))
            .chain(undo.iter().map(UndoHint::line))
            .collect();

        let mut json = json!({"operations": ended.json(), "notes": ended.notes});

        if !parts.is_empty() {
            json["plan"] = json!(parts);
            json["undo"] = undo.iter().map(|undo| json!(undo.command)).collect();
        }

        self.output.print(
            &json,
            &if lines.is_empty() {
                "nothing to do".to_owned()
            } else {
                lines.join("\n")
            },
        )
    }
}
