//! Gives an undeleted claim its volume back, if the data still exists and still belongs to that claim.
//!
//! The volume is written with the identity of the volume controller, so a tenant needs no permission for volumes. It names
//! the uid of the new claim from the start: a reservation by name alone would hold for the next tenant of the namespace too.

use super::item::{GeneratedItem, ItemLink, TransactionItem};
use crate::handlers::history::unreadable;
use crate::resources::status::ApiResult;
use crate::state::context::RequestContext;
use api_objects::datasets::{Dataset, LOCK};
use api_objects::directories::{self, DeletedDataState, HOSTNAME, RECLAIMING, USED};
use api_objects::provisioning::{self, FILLED_BY, SELECTED_NODE};
use api_objects::volume_backups::VolumeBackupStatus;
use kinds::tree::{self, str_at};
use mvcc::{Key, Revision, View};
use raft_store::history::{HistoryReader, HistoryScope};
use schema::Tree;
use values::command_line;

const VOLUMES: &str = "persistentvolumes";
const POLICY: &str = "spec.persistentVolumeReclaimPolicy";

/// A deleted claim.
pub(super) struct DeletedClaim<'a> {
    pub(super) key: &'a Key,
    pub(super) uid: &'a str,
    /// The revision that it comes from.
    pub(super) revision: Revision,
    /// Whether it comes back into the namespace that it had, and not into a later one of that name.
    pub(super) is_at_home: bool,
}

/// The volume that is restored with a claim, and the warning for the user.
#[derive(Default)]
pub(super) struct UndeletedClaim {
    pub(super) volume: Option<GeneratedItem>,
    /// The volume with the revision that the decision relies on; none if it does not exist.
    pub(super) read: Option<(Key, Option<Revision>)>,
    pub(super) warning: Option<String>,
    /// `None` if the claim had no volume, or one of a driver.
    pub(super) data: Option<restore_plan::DataChoice>,
}

/// What becomes of a claim, with the rest of a sentence about it.
enum ClaimOutcome {
    Bound(Tree, Option<String>),
    /// It asks for its volume as any new claim can.
    Waits(Option<String>),
    Empty(String),
}

impl DeletedClaim<'_> {
    /// Changes the binding of the claim's object to what is possible now.
    pub(super) fn renew(
        &self,
        context: &RequestContext,
        reader: &mut HistoryReader,
        object: &mut Tree,
    ) -> ApiResult<UndeletedClaim> {
        let key = Key::new(VOLUMES, "", str_at(object, "spec.volumeName"));

        // That operation would not fill the new claim.
        forget(object, "/metadata/annotations", &|name| name == FILLED_BY);

        if key.name.is_empty() {
            forget(object, "/metadata/annotations", &|name| name == SELECTED_NODE);
            return Ok(UndeletedClaim::default());
        }

        let present = reader.now().entry(&key).map(|entry| entry.revision);
        let outcome = self.outcome(context, reader, &key)?;

        if !matches!(outcome, ClaimOutcome::Bound(..)) {
            let is_of_binding = |name: &str| name.starts_with("pv.kubernetes.io/") || name == SELECTED_NODE;
            forget(object, "/metadata/annotations", &is_of_binding);
        }

        let data = match &outcome {
            ClaimOutcome::Bound(volume, _) => {
                super::sources::data_of(context, reader.now(), self.key, volume)
            }
            ClaimOutcome::Waits(_) => None,
            ClaimOutcome::Empty(_) => Some(restore_plan::DataChoice::Nothing),
        };

        let (volume, warning) = match outcome {
            ClaimOutcome::Bound(volume, warning) => {
                provisioning::take_size(object, &volume);
                (Some(self.write(volume, present)), warning)
            }
            ClaimOutcome::Waits(warning) => (None, warning),
            ClaimOutcome::Empty(why) => {
                tree::remove(object, "spec.volumeName");

                (
                    None,
                    Some(format!(
                        "gets a new, empty volume, because {VOLUMES}/{} {why}",
                        key.name
                    )),
                )
            }
        };

        Ok(UndeletedClaim {
            volume,
            read: Some((key, present)),
            warning,
            data,
        })
    }

    fn outcome(
        &self,
        context: &RequestContext,
        reader: &mut HistoryReader,
        key: &Key,
    ) -> ApiResult<ClaimOutcome> {
        let name = &*key.name;
        let exists = reader.now().entry(key).is_some();

        let view = reader
            .view_at(&[HistoryScope::of(key)], self.revision)
            .map_err(unreadable)?;

        let Some(view) = view else {
            return Ok(match exists {
                true => ClaimOutcome::Waits(Some(format!(
                    "asks for {VOLUMES}/{name}, whose earlier versions have left the history; an administrator can bind them by removing spec.claimRef.uid of the volume"
                ))),
                false => ClaimOutcome::Empty("was deleted, and has left the history".to_owned()),
            });
        };

        let then = tree_of(context, &view, key)?.filter(|volume| directories::claim_uid(volume) == self.uid);

        let Some((then, mut last)) = then.zip(last_version(context, reader, key)?) else {
            return Ok(match exists {
                true => {
                    ClaimOutcome::Waits(Some(format!("asks for {VOLUMES}/{name}, which it did not have")))
                }
                false => ClaimOutcome::Empty("was deleted".to_owned()),
            });
        };

        if exists && tree::at(&last, "spec.claimRef").is_none() {
            return Ok(ClaimOutcome::Waits(None));
        }

        let reserved = ["namespace", "name"].map(|part| str_at(&last["spec"]["claimRef"], part));

        if exists
            && directories::claim_uid(&last).is_empty()
            && reserved == [&*self.key.namespace, &*self.key.name]
        {
            return Ok(ClaimOutcome::Waits(None));
        }

        if !self.is_at_home {
            let step = if exists {
                "stays as it is".to_owned()
            } else {
                revival(name)
            };

            return Ok(ClaimOutcome::Empty(format!(
                "belongs to an earlier namespace of this name, and {step}"
            )));
        }

        if directories::owner(&last) != directories::owner(&then) {
            return Ok(ClaimOutcome::Empty("was given to another claim".to_owned()));
        }

        if Dataset::of(&last).is_none() {
            return Ok(self.of_driver(last, exists));
        }

        if exists {
            return Ok(ClaimOutcome::Bound(last, None));
        }

        tree::carry_over(&mut last, &then, "metadata.finalizers");
        let backup = self.way_to_backup(&then);

        Ok(match missing_data(context, reader.now(), &last)? {
            Some(VolumeAbsence::Gone(why)) => {
                let step = backup
                    .as_deref()
                    .unwrap_or("fill the new one from your own copy of the files");

                ClaimOutcome::Empty(format!("was deleted, and {why}; {step}"))
            }
            Some(VolumeAbsence::Perhaps(text)) => ClaimOutcome::Bound(
                last,
                Some(backup.iter().fold(text, |text, step| format!("{text}; {step}"))),
            ),
            None => ClaimOutcome::Bound(last, None),
        })
    }

    /// An undelete reads no backups, so it names the command that does.
    fn way_to_backup(&self, volume: &Tree) -> Option<String> {
        let Key { namespace, name, .. } = self.key;

        let command = command_line!(
            "kontiki restore --volumes -n {} pvc/{} --at rev:{}",
            **namespace,
            **name,
            self.revision.0
        );
        Some(format!(
            "an administrator gets its backup of {:.0} with: {command}",
            VolumeBackupStatus::of(volume).last?.time
        ))
    }

    /// The outcome for a volume that the built-in provisioner has not created.
    fn of_driver(&self, volume: Tree, exists: bool) -> ClaimOutcome {
        let name = str_at(&volume, "metadata.name");

        let is_deleted = str_at(&volume, POLICY) == "Delete"
            && directories::annotation(&volume, directories::PROVISIONED_BY).is_some();

        let Key {
            namespace,
            name: claim,
            ..
        } = self.key;

        let again = command_line!("kontiki undelete -n {} pvc/{}", **namespace, **claim);

        match (exists, is_deleted) {
            (true, false) if tree::at(&volume, "metadata.deletionTimestamp").is_none() => {
                ClaimOutcome::Bound(volume, None)
            }
            (true, _) => ClaimOutcome::Waits(Some(format!(
                "waits for {VOLUMES}/{name}, which is being deleted. If its driver has not begun, save it: {}. \
                 Once it is gone, delete the claim, and get an empty one: {again}",
                command_line!(
                    "kubectl patch pv {} -p '{{\"spec\": {{\"persistentVolumeReclaimPolicy\": \"Retain\", \"claimRef\": {{\"uid\": null}}}}}}'",
                    name
                )
            ))),
            (false, true) => ClaimOutcome::Empty(
                "was deleted by its driver; fill the new one from a snapshot or your own copy of the files"
                    .to_owned(),
            ),
            (false, false) => ClaimOutcome::Empty(format!(
                "was deleted. If its storage still exists, delete the new claim, and run: {}",
                command_line!(
                    "kontiki undelete pv/{} && {} --at rev:{}",
                    name,
                    again,
                    self.revision.0
                )
            )),
        }
    }

    /// A present volume keeps its marks, which make the controller take back what it has told the node.
    fn write(&self, mut volume: Tree, present: Option<Revision>) -> GeneratedItem {
        let item = match present {
            Some(revision) => {
                tree::set(&mut volume, "metadata.resourceVersion", revision.to_string());
                TransactionItem::Update(volume)
            }
            None => {
                unmark(&mut volume);
                restoration::begin_life(&mut volume);
                TransactionItem::Create(volume)
            }
        };

        GeneratedItem {
            item,
            links: vec![ItemLink::Claim(self.key.clone())],
        }
    }
}

/// The deletion and the operation that marked a deleted volume have ended.
fn unmark(volume: &mut Tree) {
    directories::unmark(volume);
    forget(volume, "/metadata/annotations", &|name| name == LOCK);
}

fn revival(name: &str) -> String {
    let command = command_line!("kontiki undelete pv/{}", name);
    format!("comes back alone with: {command}")
}

/// Prepares a volume that comes back without its claim, and returns what its user must know.
pub(super) fn renew_volume(
    context: &RequestContext,
    now: &View,
    volume: &mut Tree,
) -> ApiResult<Vec<String>> {
    let mut warnings = Vec::new();

    let [namespace, name, uid] =
        ["namespace", "name", "uid"].map(|part| str_at(&volume["spec"]["claimRef"], part).to_owned());

    let has_claim = now
        .find("persistentvolumeclaims", &namespace, &name)
        .is_some_and(|claim| *claim.object.uid == *uid);

    if Dataset::of(volume).is_some() {
        warnings.extend(missing_data(context, now, volume)?.map(|missing| match missing {
            VolumeAbsence::Gone(why) => format!("has no data, because {why}; {}", start_empty(volume)),
            VolumeAbsence::Perhaps(text) => text,
        }));

        unmark(volume);

        if !uid.is_empty() {
            directories::record_owner(volume, &uid);
        }
    }

    if !uid.is_empty() && !has_claim {
        tree::set(volume, POLICY, "Retain");

        let command = command_line!("kontiki undelete -n {} pvc/{}", namespace, name);
        warnings.push(format!(
            "comes back with the policy Retain, because its claim is gone; run {command}, or remove \
             spec.claimRef to bind another claim"
        ));
    }

    Ok(warnings)
}

enum VolumeAbsence {
    Gone(String),
    Perhaps(String),
}

/// Why a deleted volume of the built-in provisioner has no data or may have none.
fn missing_data(context: &RequestContext, now: &View, volume: &Tree) -> ApiResult<Option<VolumeAbsence>> {
    let host = directories::hostname(volume);

    let Some(node) = now
        .list("nodes", None, None)
        .find(|node| node.object.label(HOSTNAME).is_some_and(|label| **label == *host))
    else {
        return Ok(Some(VolumeAbsence::Perhaps(format!(
            "has its data on the node {host}, which is not in the cluster; let that node join, or delete the claim and create a new one"
        ))));
    };

    // A node that was never told has the directory in its place.
    if directories::annotation(volume, RECLAIMING).is_none() {
        return Ok(None);
    }

    Ok(
        match directories::data(&context.server.codec.stored_tree(&node.object)?, volume) {
            DeletedDataState::Kept => None,
            DeletedDataState::Gone | DeletedDataState::Overwritten => Some(VolumeAbsence::Gone(format!(
                "the node {host} does not have its data"
            ))),
            DeletedDataState::Unknown => Some(VolumeAbsence::Perhaps(format!(
                "may have no data on the node {host}; if its pods do not start, {}",
                start_empty(volume)
            ))),
        },
    )
}

fn start_empty(volume: &Tree) -> String {
    let command = command_line!(
        "kubectl annotate pv {} {}-",
        str_at(volume, "metadata.name"),
        USED
    );
    format!("continue with an empty directory: {command}")
}

fn tree_of(context: &RequestContext, view: &View, key: &Key) -> ApiResult<Option<Tree>> {
    view.entry(key)
        .map(|entry| context.server.codec.stored_tree(&entry.object))
        .transpose()
}

/// The present object, or the one that was deleted last.
fn last_version(context: &RequestContext, reader: &mut HistoryReader, key: &Key) -> ApiResult<Option<Tree>> {
    if let Some(present) = tree_of(context, reader.now(), key)? {
        return Ok(Some(present));
    }

    let mut last = None;

    let read = reader.changes_of(key, &mut |record| {
        last = record.previous()?;
        Ok(false)
    });

    read.map_err(unreadable)?;

    last.map(|entry| context.server.codec.stored_tree(&entry.object))
        .transpose()
}

/// Removes entries of a map.
fn forget(object: &mut Tree, pointer: &str, is_outdated: &dyn Fn(&str) -> bool) {
    if let Some(map) = object.pointer_mut(pointer).and_then(Tree::as_object_mut) {
        map.retain(|name, _| !is_outdated(name));
    }
}
