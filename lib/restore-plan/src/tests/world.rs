//! The model of one claim, one name of an image and the objects. It knows every state that there ever was, and which of them
//! still exist. It uses nothing of the planner, and reasons differently: states have parents, where the planner compares times.

use std::collections::BTreeSet;

/// The number of a state in [`RestoreModel::states`].
pub(super) type StateId = usize;

/// The claim during one step. A restore continues the state that it has taken the data from.
#[derive(Clone, Debug)]
pub(super) struct ClaimState {
    pub(super) parent: Option<StateId>,
    pub(super) content: u32,
    /// Counts how often the claim was created again, each time with another volume.
    pub(super) volume: u32,
    pub(super) image: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DatasetState {
    InUse,
    Kept,
    /// Its host was away when it was replaced.
    Stray,
    Expired,
}

/// The files of a volume on one host.
#[derive(Clone, Debug)]
pub(super) struct ModelDataset {
    pub(super) volume: u32,
    pub(super) host: usize,
    pub(super) fate: DatasetState,
    pub(super) content: u32,
    /// The states that they have been in since their last change.
    pub(super) shows: Vec<StateId>,
}

#[derive(Clone, Debug)]
pub(super) struct ModelBackup {
    pub(super) state: StateId,
    pub(super) files: usize,
    pub(super) is_manual: bool,
}

#[derive(Debug, Default)]
pub(super) struct RestoreModel {
    /// The number of a state is also its time, and the revision of the objects.
    pub(super) states: Vec<ClaimState>,
    pub(super) files: Vec<ModelDataset>,
    /// The files that the claim has.
    pub(super) own: usize,
    pub(super) backups: Vec<ModelBackup>,
    pub(super) lost_host: Option<usize>,
    pub(super) images_on_nodes: BTreeSet<u32>,
    pub(super) images_in_backups: BTreeSet<u32>,
    /// The oldest state of the objects in the history.
    pub(super) history_from: StateId,
}

impl RestoreModel {
    pub(super) fn now(&self) -> StateId {
        self.states.len() - 1
    }

    pub(super) fn present(&self) -> &ClaimState {
        &self.states[self.now()]
    }

    /// Begins the next step, in which the claim continues a state with these files.
    pub(super) fn step(&mut self, parent: Option<StateId>, files: usize) {
        let ModelDataset { volume, content, .. } = self.files[files];

        self.states.push(ClaimState {
            parent,
            content,
            volume,
            image: self.states.last().and_then(|last| last.image),
        });

        self.own = files;
        self.files[files].fate = DatasetState::InUse;
        self.files[files].shows.push(self.states.len() - 1);
    }

    pub(super) fn add_files(&mut self, volume: u32, host: usize, content: u32) -> usize {
        self.files.push(ModelDataset {
            volume,
            host,
            fate: DatasetState::InUse,
            content,
            shows: Vec::new(),
        });

        self.files.len() - 1
    }

    pub(super) fn can_read(&self, files: &ModelDataset) -> bool {
        files.fate != DatasetState::Expired && self.lost_host != Some(files.host)
    }

    /// The content of the nearest ancestor of a state that still exists. Without one, that of the last backup until then;
    /// a recovery prefers one of the files that were lost.
    pub(super) fn expected_content(&self, moment: StateId) -> Option<u32> {
        let volume = self.states[moment].volume;

        let exists = |state: &StateId| {
            let shows = |files: &ModelDataset| {
                self.can_read(files) && files.fate != DatasetState::Stray && files.shows.contains(state)
            };

            self.backups.iter().any(|backup| backup.state == *state) || self.files.iter().any(shows)
        };

        let ancestors = std::iter::successors(Some(moment), |state| self.states[*state].parent);

        let of_lost = self
            .backups
            .iter()
            .filter(|one| self.lost_host.is_some() && one.files == self.own);

        let mut backups = self
            .backups
            .iter()
            .chain(of_lost)
            .rev()
            .map(|backup| backup.state);

        let any = || backups.find(|state| *state <= moment && self.states[*state].volume == volume);

        let found = ancestors
            .take_while(|state| self.states[*state].volume == volume)
            .find(exists)
            .or_else(any);

        found.map(|state| self.states[state].content)
    }

    /// What the name means after the restore of the namespace. An image that is gone takes the place of none that exists.
    pub(super) fn expected_image(&self, moment: StateId) -> Option<u32> {
        let exists =
            |image: &u32| self.images_on_nodes.contains(image) || self.images_in_backups.contains(image);

        let then = self.states[moment].image;
        then.filter(exists).or(self.present().image).or(then)
    }

    pub(super) fn expected_revision(&self, moment: StateId) -> Option<StateId> {
        let has_it = |state: &StateId| {
            *state >= self.history_from || self.backups.iter().any(|one| one.state == *state)
        };

        (0..=moment).rev().find(has_it)
    }
}
