//! A seed plays an operator, who changes an application and goes back with each command to random moments. This file describes
//! the `world` to the planner, executes its plans as the servers do, and compares the result with what the `world` expects.
//!
//! State N lasts from second 10 N. Its backup is made at 10 N + 1 for the objects and at 10 N + 2 for the volume, and a user
//! names it as 10 N + 5.

use api_objects::ids::{DatasetId, SnapshotId, VolumeName};
use api_objects::images::{PushedImage, PushedImageRecord};
use api_objects::kept::{DatasetLineage, FormerDataset, HostDataset};

use super::second;
use super::world::{DatasetState, ModelBackup, RestoreModel, StateId};
use crate::*;

const SEEDS: u64 = 5000;
const STEPS: usize = 40;
const HOSTS: usize = 3;

/// What version 0.3.0 did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Bug {
    /// A named backup got the data of the latest one.
    IgnoresTheName,
    /// A restore with data took a backup although the node had kept later data.
    IgnoresKeptData,
    /// A deleted volume came back with the dataset that it had at the moment.
    NamesTheEarlierDataset,
}

struct Operator {
    world: RestoreModel,
    random: u64,
    bug: Option<Bug>,
    /// The volume in each state, and the record of the image.
    lineages: Vec<DatasetLineage>,
    record: Option<PushedImageRecord>,
    log: Vec<String>,
}

type Checked = Result<(), String>;

fn time(state: StateId, offset: i64) -> Timestamp {
    second(state as i64 * 10 + offset)
}

fn state_at(time: Timestamp) -> StateId {
    time.as_second() as StateId / 10
}

fn same<T: PartialEq + std::fmt::Debug>(what: &str, found: T, expected: T) -> Checked {
    if found == expected {
        Ok(())
    } else {
        Err(format!("{what} is {found:?} instead of {expected:?}"))
    }
}

fn record(image: u32) -> PushedImageRecord {
    let image = PushedImage {
        name: "app".to_owned(),
        digest: image.to_string(),
        nodes: vec!["n".to_owned()],
        ..PushedImage::default()
    };

    PushedImageRecord {
        image,
        ..PushedImageRecord::default()
    }
}

fn play(seed: u64, bug: Option<Bug>) -> Checked {
    let mut world = RestoreModel::default();
    let first = world.add_files(0, 0, 0);
    world.step(None, first);

    let mut operator = Operator {
        world,
        random: seed,
        bug,
        lineages: Vec::new(),
        record: None,
        log: Vec::new(),
    };

    operator.lineages.push(DatasetLineage {
        named: operator.at(first),
        former: Vec::new(),
    });

    (0..STEPS)
        .try_for_each(|_| operator.act())
        .map_err(|error| format!("seed {seed}: {}: {error}", operator.log.join(", ")))
}

impl Operator {
    /// `SplitMix64`.
    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        ((mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb) >> 33) as usize % bound
    }

    /// Operators mostly go back only a little.
    fn moment(&mut self) -> StateId {
        let count = self.world.states.len();
        self.below(count).max(self.below(count))
    }

    fn act(&mut self) -> Checked {
        let choice = self.below(20);
        let moment = self.moment();
        let mut say = |name: &str| self.log.push(format!("{} {name}", self.world.now() + 1));

        match choice {
            0..=3 => (say("write"), self.write()).1,
            4..=6 => (say("back up"), self.back_up(choice == 4)).1,
            7 | 8 => (say("move"), self.move_volume()).1,
            9 => (say("push or remove"), self.push()).1,
            10 => (say("expire"), self.expire()).1,
            11 => (say("create the claim again"), self.create_again()).1,
            12..=14 => return (say(&format!("restore {moment}")), self.restore(moment, false)).1,
            15 => {
                return (
                    say(&format!("delete and restore {moment}")),
                    self.restore(moment, true),
                )
                    .1;
            }
            16 => return (say("restore by name"), self.restore_by_name()).1,
            17 => return (say("recover"), self.recover()).1,
            _ => {
                return (
                    say(&format!("delete, undelete or revert {moment}")),
                    self.without_data(moment),
                )
                    .1;
            }
        }

        Ok(())
    }

    fn idle(&mut self) {
        self.world.step(Some(self.world.now()), self.world.own);
        self.lineages.extend(self.lineages.last().cloned());
    }

    fn write(&mut self) {
        let content = self.world.states.len() as u32;
        let own = self.world.own;
        self.world.files[own].content = content;
        self.world.files[own].shows = Vec::new();
        self.idle();
    }

    fn back_up(&mut self, is_manual: bool) {
        self.idle();

        self.world.backups.push(ModelBackup {
            state: self.world.now(),
            files: self.world.own,
            is_manual,
        });

        let image = self
            .world
            .present()
            .image
            .filter(|image| self.world.images_on_nodes.contains(image));

        self.world.images_in_backups.extend(image);
    }

    fn move_volume(&mut self) {
        let own = self.world.files[self.world.own].clone();
        let host = (own.host + 1 + self.below(HOSTS - 1)) % HOSTS;
        let new = self.world.add_files(own.volume, host, own.content);
        self.switch(new, (self.world.now(), None), None);
    }

    fn push(&mut self) {
        self.idle();
        let image = (self.below(4) > 0).then(|| self.world.now() as u32);
        self.set_record(image.map(record));
    }

    fn set_record(&mut self, record: Option<PushedImageRecord>) {
        let number = |digest: &str| digest.parse::<u32>().expect("a number");

        let kept = record
            .iter()
            .flat_map(PushedImageRecord::kept)
            .filter(|(_, nodes)| !nodes.is_empty());

        self.world.images_on_nodes = kept.map(|(digest, _)| number(digest)).collect();

        self.world.states.last_mut().expect("a state").image =
            record.as_ref().map(|one| number(&one.image.digest));

        self.record = record;
    }

    fn expire(&mut self) {
        self.idle();
        let files = self.below(self.world.files.len());

        if self.world.files[files].fate == DatasetState::Kept {
            self.world.files[files].fate = DatasetState::Expired;
        }

        let oldest = self.world.backups.iter().position(|backup| !backup.is_manual);

        oldest
            .filter(|_| self.below(2) == 0)
            .map(|at| self.world.backups.remove(at));

        self.world.history_from = self.world.history_from.max(self.below(self.world.states.len()));
    }

    fn create_again(&mut self) {
        let own = self.world.own;
        let host = self.below(HOSTS);
        self.world.files[own].fate = DatasetState::Kept;
        let new = self.world.add_files(self.world.present().volume + 1, host, 0);
        self.world.step(None, new);

        self.lineages.push(DatasetLineage {
            named: self.at(new),
            former: Vec::new(),
        });
    }

    fn restore(&mut self, moment: StateId, is_deleted: bool) -> Checked {
        let content = self.world.expected_content(moment);
        let image = self.world.expected_image(moment);

        let at = RestorePoint {
            at: Some(time(moment, 5)),
            ..RestorePoint::default()
        };

        let request = RestoreRequest {
            command: RestoreCommand::RestoreData,
            scope: RestoreScope::Whole,
            moment: at,
        };

        let before = self.world.present().clone();
        let plan = self.execute(&request, moment, is_deleted);

        same(
            "the revision",
            plan.objects.map(|state| state.revision as StateId),
            self.world.expected_revision(moment),
        )?;

        same(
            "the data",
            self.world.present().content,
            content.unwrap_or(before.content),
        )?;

        same("the image", self.world.present().image, image)?;
        self.check_report(&plan)?;

        if plan.volumes[0].1.time().is_some() && self.below(2) == 0 {
            self.undo(&before)
        } else {
            Ok(())
        }
    }

    fn restore_by_name(&mut self) -> Checked {
        let manual: Vec<_> = self
            .world
            .backups
            .iter()
            .filter(|one| one.is_manual)
            .map(|one| one.state)
            .collect();

        let Some(&state) = manual.get(self.below(manual.len().max(1))) else {
            return Ok(());
        };

        let named = NamedBackup {
            end: time(state, 1),
            manual_until: Timestamp::MAX,
        };

        let moment = RestorePoint {
            named: (self.bug != Some(Bug::IgnoresTheName)).then_some(named),
            ..RestorePoint::default()
        };

        let plan = self.execute(
            &RestoreRequest {
                command: RestoreCommand::RestoreData,
                scope: RestoreScope::Object,
                moment,
            },
            state,
            false,
        );

        same(
            "the data",
            self.world.present().content,
            self.world.states[state].content,
        )
        .and(self.check_report(&plan))
    }

    fn recover(&mut self) -> Checked {
        let before = self.world.present().clone();
        let now = self.world.now();
        self.world.lost_host = Some(self.world.files[self.world.own].host);
        let content = self.world.expected_content(now);

        let plan = self.execute(
            &RestoreRequest {
                command: RestoreCommand::Recover,
                scope: RestoreScope::Object,
                moment: RestorePoint::default(),
            },
            now,
            false,
        );

        self.world.lost_host = None;

        same(
            "the data",
            plan.volumes[0].1.time().map(|_| self.world.present().content),
            content,
        )?;

        if content.is_some() && self.below(2) == 0 {
            self.undo(&before)
        } else {
            Ok(())
        }
    }

    /// These commands replace no data. Only the restore of a namespace changes its image.
    fn without_data(&mut self, moment: StateId) -> Checked {
        let command = [
            RestoreCommand::Undelete,
            RestoreCommand::Revert,
            RestoreCommand::RestoreObjects,
        ][self.below(3)];

        let before = self.world.present().clone();

        if self.world.states[moment].volume != before.volume {
            return Ok(());
        }

        let (scope, image) = match command {
            RestoreCommand::Revert => (RestoreScope::Object, before.image),
            RestoreCommand::Undelete => (
                RestoreScope::Whole,
                before.image.or(self.world.states[moment].image),
            ),
            _ => (RestoreScope::Whole, self.world.expected_image(moment)),
        };

        let request = RestoreRequest {
            command,
            scope,
            moment: RestorePoint {
                at: Some(time(moment, 5)),
                ..RestorePoint::default()
            },
        };

        let plan = self.execute(&request, moment, command != RestoreCommand::Revert);

        let is_other = self.world.states[moment]
            .image
            .is_some_and(|then| Some(then) != image);

        same(
            "the warning",
            plan.images.iter().any(|one| one.obstacle.is_some()),
            is_other,
        )?;

        same("the data", self.world.present().content, before.content).and(same(
            "the image",
            self.world.present().image,
            image,
        ))
    }

    /// The application writes in between, and the undo still gives what it had before the restore.
    fn undo(&mut self, before: &super::world::ClaimState) -> Checked {
        let revision = self.world.now() - 1;
        self.log.push("undo".to_owned());

        let has_image = self
            .record
            .as_ref()
            .is_some_and(|record| record.replaced.first().is_some_and(|one| !one.nodes.is_empty()));

        match self.below(3) {
            0 => self.write(),
            1 => self.move_volume(),
            _ => {}
        }

        let moment = RestorePoint {
            at: Some(time(revision, 0)),
            revision: Some(revision as u64),
            named: None,
        };

        self.execute(
            &RestoreRequest {
                command: RestoreCommand::RestoreData,
                scope: RestoreScope::Whole,
                moment,
            },
            revision,
            false,
        );

        let is_image_due = has_image
            && before
                .image
                .is_some_and(|image| self.world.images_on_nodes.contains(&image));

        same(
            "the image after the undo",
            self.world.present().image.filter(|_| is_image_due),
            before.image.filter(|_| is_image_due),
        )?;

        same(
            "the data after the undo",
            self.world.present().content,
            before.content,
        )
    }

    /// The row of the volume names a time at which the claim had the data that it has now.
    fn check_report(&self, plan: &RestorePlan) -> Checked {
        let data = &plan.volumes[0].1;

        let Some(stated) = data.part("shop", "data", Some("n")).time else {
            return Ok(());
        };

        let state = state_at(
            stated - jiff::SignedDuration::from_secs(matches!(data, DataChoice::Kept { .. }).into()),
        );

        same(
            "the data of the reported time",
            self.world.states[state].content,
            self.world.present().content,
        )
    }

    /// Plans as the servers do: first without the backups of the volume and its data in use, and if necessary with them.
    fn execute(&mut self, request: &RestoreRequest, moment: StateId, is_deleted: bool) -> RestorePlan {
        let mut inventory = self.inventory(moment, is_deleted);
        let mut result = plan(request, &inventory);

        if result.volumes[0].1 == DataChoice::Undecided {
            inventory = self.inventory(moment, false);
            self.add_backups(&mut inventory.volumes[0][0], request);
            result.volumes = plan(request, &inventory).volumes;
        }

        let revision = self.world.now() as u64;

        match result.volumes[0].1.clone() {
            DataChoice::Backup { snapshot, time } => {
                let state: StateId = snapshot.parse().expect("a number");
                let new = self.new_files(self.world.states[state].content);
                self.switch(new, (state, Some(time)), Some(revision));
            }
            DataChoice::Kept { at, time, .. } => {
                let kept = self.files_of(&at);
                let own = &self.world.files[self.world.own];
                let files = &self.world.files[kept];
                let is_in_place = (files.volume, files.host) == (own.volume, own.host);

                let last = files
                    .shows
                    .iter()
                    .copied()
                    .rfind(|state| self::time(*state, 0) < time)
                    .expect("a state");

                let new = if is_in_place {
                    kept
                } else {
                    self.new_files(files.content)
                };

                self.switch(new, (last, Some(time)), Some(revision));
            }
            DataChoice::Left { .. } if is_deleted && self.bug == Some(Bug::NamesTheEarlierDataset) => {
                self.switch(self.files_of(&self.lineages[moment].named), (moment, None), None);
            }
            _ => self.idle(),
        }

        if let Some(image) = result.images.first() {
            let mut record = image.record_at(time(self.world.now(), 0));

            // A server copies an image from its backup to a node, and the leader finds that no node has a lost one.
            for one in record.iter_mut().filter(|_| image.obstacle.is_none()) {
                one.image.nodes = (image.source != BlobLocation::Lost)
                    .then(|| "n".to_owned())
                    .into_iter()
                    .collect::<Vec<_>>();
            }

            self.set_record(record.or(self.record.clone()));
        }

        result
    }

    fn inventory(&self, moment: StateId, is_deleted: bool) -> RestoreInventory {
        let world = &self.world;
        let then = &self.world.states[moment];
        let now = self.lineages[world.now()].clone();

        let present = match (then.volume == world.present().volume, is_deleted) {
            (false, _) => CurrentVolume::Other,
            (true, false) => CurrentVolume::Same(now),
            (true, true) => CurrentVolume::Deleted(now),
        };

        let is_listed = |at: &usize| {
            let files = &world.files[*at];

            files.volume == then.volume
                && world.can_read(files)
                && (files.fate != DatasetState::InUse || is_deleted)
        };

        let listed = (0..world.files.len())
            .filter(is_listed)
            .filter(|_| self.bug != Some(Bug::IgnoresKeptData) || !is_deleted);

        let name = VolumeName::new(then.volume.to_string());
        let held = listed.map(|at| self.held(at)).collect();
        let then_lineage = Some(self.lineages[moment].clone());

        let volume = VolumeStates {
            claim: "data".to_owned(),
            name,
            then: then_lineage,
            present,
            held,
            backups: None,
        };

        let saved = world
            .backups
            .iter()
            .map(|one| one.state)
            .rfind(|state| *state <= moment);

        let sources = [
            (ObjectSource::Backup, saved),
            (
                ObjectSource::History,
                Some(moment).filter(|it| *it >= world.history_from),
            ),
        ];

        let state = |(source, state): (_, Option<StateId>)| {
            Some(ObjectsAtRevision {
                source,
                revision: state? as u64,
                time: time(state?, 0),
            })
        };

        let image = then.image.map(|image| {
            let backup = world
                .images_in_backups
                .contains(&image)
                .then(|| "/backups".into());

            ImageStates::new(record(image), self.record.clone(), self.record.iter(), backup)
        });

        RestoreInventory {
            objects: sources.into_iter().filter_map(state).collect(),
            volumes: vec![vec![volume]],
            images: image.into_iter().collect(),
        }
    }

    fn add_backups(&self, volume: &mut VolumeStates, request: &RestoreRequest) {
        let own = self
            .world
            .backups
            .iter()
            .filter(|one| self.world.states[one.state].volume.to_string() == *volume.name);

        let backup = |saved: &ModelBackup| BackupCandidate {
            id: SnapshotId::new(saved.state.to_string()),
            time: time(saved.state, 2),
            kind: if saved.is_manual {
                BackupKind::Manual(Some(time(saved.state, 1)))
            } else {
                BackupKind::Scheduled
            },
            dataset_id: self.at(saved.files).dataset_id,
            partners: Vec::new(),
        };

        volume.backups = Some(own.map(backup).collect());

        if volume.candidate_in_use().is_some()
            && request.command != RestoreCommand::Recover
            && self.bug != Some(Bug::IgnoresKeptData)
        {
            volume.held.push(self.held(self.world.own));
        }
    }

    fn new_files(&mut self, content: u32) -> usize {
        let own = &self.world.files[self.world.own];
        let host = (own.host + usize::from(self.world.lost_host == Some(own.host))) % HOSTS;
        self.world.add_files(own.volume, host, content)
    }

    /// The volume gets other files, which continue a state.
    fn switch(
        &mut self,
        new: usize,
        (parent, rewound_to): (StateId, Option<Timestamp>),
        undo_revision: Option<u64>,
    ) {
        let old = self.world.own;
        let until = time(self.world.now() + 1, 0);

        self.world.files[old].fate = if self.world.can_read(&self.world.files[old]) {
            DatasetState::Kept
        } else {
            DatasetState::Stray
        };

        let mut former = self.lineages[self.world.now()].former.clone();

        former.insert(
            0,
            FormerDataset {
                at: self.at(old),
                until,
                rewound_to,
                undo_revision,
            },
        );

        self.world.step(Some(parent), new);

        self.lineages.push(DatasetLineage {
            named: self.at(new),
            former,
        });
    }

    fn at(&self, files: usize) -> HostDataset {
        HostDataset {
            host: self.world.files[files].host.to_string(),
            dataset_id: Some(DatasetId::new(files.to_string())),
        }
    }

    fn files_of(&self, at: &HostDataset) -> usize {
        at.dataset_id
            .as_deref()
            .and_then(|id| id.parse().ok())
            .expect("a number")
    }

    fn held(&self, at: usize) -> HeldDataset {
        let files = &self.world.files[at];

        HeldDataset {
            at: self.at(at),
            changed: (files.fate != DatasetState::Stray).then(|| time(files.shows[0], 0)),
        }
    }
}

#[test]
fn each_step_back_gives_the_latest_state_that_is_not_after_the_moment() {
    let failures: Vec<_> = (0..SEEDS).filter_map(|seed| play(seed, None).err()).collect();

    assert!(
        failures.is_empty(),
        "{} seeds fail, such as {}",
        failures.len(),
        failures.iter().min_by_key(|text| text.len()).unwrap()
    );
}

#[test]
fn the_operator_finds_the_faults_of_an_earlier_version() {
    for bug in [
        Bug::IgnoresTheName,
        Bug::IgnoresKeptData,
        Bug::NamesTheEarlierDataset,
    ] {
        let is_found = |seed| play(seed, Some(bug)).is_err_and(|error| error.contains("the data is"));
        assert!((0..100).any(is_found), "{bug:?} was not found");
    }
}
