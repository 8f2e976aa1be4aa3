//! The plan for a whole cluster, which has nothing but a destination of backups. The first server chooses the backups of the
//! volumes again with the same rules, because it may see more than this command.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use api_objects::images::PushedImageRecord;
use command::failure::Failure;
use command::process::run;
use kontiki_backup::images::{self, ImageBackups, ImageKey, ImageRestoreNote};
use kontiki_volumes::backups::{VolumeBackupDestination, described};
use kontiki_volumes::inventory::BuiltInVolume;
use kontiki_volumes::operations::claims_of_each;
use kontiki_volumes::operations::restored::VolumeRestore;
use restore_plan::{
    BlobLocation, CurrentVolume, DataChoice, ImageStates, ObjectSource, ObjectsAtRevision, RestoreCommand,
    RestoreInventory, RestorePoint, RestoreReportRow, RestoreRequest, RestoreScope, VolumeStates,
};

use super::{BackupState, destination};
use crate::cli::parts;

/// What a restored cluster or a copy gets.
pub(in crate::cli) struct ClusterPlan {
    pub(in crate::cli) parts: Vec<RestoreReportRow>,
    pub(in crate::cli) warnings: Vec<String>,
    /// The names of the volumes that have a backup.
    backed_up: Result<BTreeSet<String>, Failure>,
    images: Option<ImageRestoreNote>,
}

impl BackupState {
    /// For a copy without real nodes.
    pub(super) fn plan_of_objects(&self) -> ClusterPlan {
        let objects = ObjectsAtRevision {
            source: ObjectSource::Backup,
            revision: self.state.revision().0,
            time: self.loaded.time,
        };

        ClusterPlan {
            parts: vec![objects.part(None)],
            warnings: Vec::new(),
            backed_up: Ok(BTreeSet::new()),
            images: None,
        }
    }

    /// The data of volumes is included only with `volumes`.
    pub(in crate::cli) fn plan(&self, volumes: Option<&VolumeRestore>) -> Result<ClusterPlan, Failure> {
        let mut plan = self.plan_of_objects();

        if let Some(restore) = volumes {
            plan.backed_up = run(self.add_volumes(restore, &mut plan.parts));
        }

        plan.warnings.extend(plan.backed_up.as_ref().err().map(|failure| {
            format!(
                "persistentvolumes/* get their backups once the server can list them: {}",
                failure.summary()
            )
        }));

        self.add_images(&mut plan).map(|()| plan)
    }

    async fn add_volumes(
        &self,
        restore: &VolumeRestore,
        parts: &mut Vec<RestoreReportRow>,
    ) -> Result<BTreeSet<String>, Failure> {
        let folder = VolumeBackupDestination::new(&restore.destination);
        let password = self.password();
        let mut by_namespace = BTreeMap::<String, BTreeMap<String, VolumeStates>>::new();

        for volume in
            BuiltInVolume::all(&self.state).filter(|volume| volume.bound_claim(&self.state).is_some())
        {
            let snapshots = match &password {
                Some(password) => folder.snapshots(&volume.name, password).await?,
                None => Vec::new(),
            };

            let claim = volume.claim.clone();
            let backups = Some(snapshots.iter().map(described).collect());

            let states = VolumeStates {
                claim,
                name: volume.name,
                then: None,
                present: CurrentVolume::Other,
                held: Vec::new(),
                backups,
            };

            by_namespace
                .entry(volume.namespace)
                .or_default()
                .insert(volume.claim, states);
        }

        let moment = RestorePoint {
            at: Some(restore.at),
            revision: None,
            named: restore.named,
        };

        let mut backed_up = BTreeSet::new();

        for (namespace, all) in by_namespace {
            let groups = restore_plan::groups(
                &claims_of_each(&self.state, &namespace),
                &all.keys().cloned().collect::<Vec<_>>(),
            );

            let volumes = groups
                .iter()
                .map(|group| group.iter().map(|claim| all[claim].clone()).collect())
                .collect();

            for (claim, data) in choose(
                moment,
                &RestoreInventory {
                    volumes,
                    ..RestoreInventory::default()
                },
            )
            .volumes
            {
                parts.push(data.part(&namespace, &claim, None));
                backed_up.extend((data != DataChoice::Nothing).then(|| all[&claim].name.to_string()));
            }
        }

        Ok(backed_up)
    }

    fn add_images(&self, plan: &mut ClusterPlan) -> Result<(), Failure> {
        let records = images::all_with_keys(&self.state, &|object| self.state.open(object));

        let key = self
            .password()
            .filter(|_| !records.is_empty())
            .map(|password| ImageKey::derive(password.all()));

        let destination = destination(&self.from);

        let stored = key
            .clone()
            .map(|key| ImageBackups::new(&destination, key).stored())
            .transpose()?
            .unwrap_or_default();

        let described = |(_, record): &(_, PushedImageRecord)| {
            ImageStates::new(
                record.clone(),
                None,
                std::iter::empty(),
                stored.has_image(record).then(|| destination.clone()),
            )
        };

        let inventory = RestoreInventory {
            images: records.iter().map(described).collect(),
            ..RestoreInventory::default()
        };

        let mut saved = BTreeSet::new();

        for ((key, record), image) in records
            .iter()
            .zip(choose(RestorePoint::default(), &inventory).images)
        {
            plan.parts.push(image.part(&record.image.namespace));

            plan.warnings.extend(match self.keys {
                Some(_) => image.warning(&record.image.namespace, self.state.revision().0),
                None => Some(format!(
                    "images/{} is missing until you push it: its backup needs --keys",
                    record.label()
                )),
            });

            saved.extend(matches!(image.source, BlobLocation::Backup(_)).then(|| key.name.to_string()));
        }

        plan.images = key.filter(|_| !saved.is_empty()).map(|key| ImageRestoreNote {
            destination,
            key,
            records: saved,
        });

        Ok(())
    }
}

impl ClusterPlan {
    /// The table, after a line break.
    pub(in crate::cli) fn text(&self) -> String {
        parts::text(&self.parts)
            .map(|table| format!("\n{table}"))
            .unwrap_or_default()
    }

    /// Tells the first server where the images are.
    pub(in crate::cli) fn leave(&self, server_dir: &Path) -> Result<(), Failure> {
        self.images.iter().try_for_each(|images| images.leave(server_dir))
    }

    pub(super) fn backed_up(&self) -> Result<&BTreeSet<String>, Failure> {
        self.backed_up.as_ref().map_err(Failure::clone)
    }
}

fn choose(moment: RestorePoint, inventory: &RestoreInventory) -> restore_plan::RestorePlan {
    restore_plan::plan(
        &RestoreRequest {
            command: RestoreCommand::RestoreData,
            scope: RestoreScope::Whole,
            moment,
        },
        inventory,
    )
}
