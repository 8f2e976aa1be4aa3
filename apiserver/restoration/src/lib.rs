//! The rules by which restore, undelete, revert and import bring objects back. They compare an earlier state with the present
//! one, and return what to write and what the user must know. They write nothing themselves.
//! docs/decisions/0015-bringing-objects-back.md has the reasons.
//!
//! Start at [`plan`], which turns a [`RestorationRequest`] into a [`RestorationPlan`]. `state` and `lookups` read the two states,
//! and each other module adds its rules to the planner:
//!
//! | Module | Decides |
//! |---|---|
//! | `sequence` | the order of the rules |
//! | `selection`, `records` | which objects are written, deleted, left out, or left to their controllers |
//! | `versions` | the version and the fields of a custom resource |
//! | `owners` | the references to owners, and what becomes of the dependents of an object that goes |
//! | `lives` | what an existing object keeps, and what a returning one forgets |
//! | `credentials`, `present_access` | that revoked tokens stay invalid, and that bindings and policies stay as they are |
//! | `permissions` | which permissions are announced if they come back nevertheless |
//! | `addresses` | the addresses and node ports of a Service |
//! | `runs` | what happens to Jobs, CronJobs and pods |
//! | `claims` | the policies that delete the data of volumes |
//! | `dependencies`, `rollouts` | what is left to do until the application runs |
//! | `clusters`, `later_access` | the same for a whole cluster, which has no present state |

mod addresses;
mod claims;
mod clusters;
mod credentials;
mod dependencies;
mod later_access;
mod lives;
mod lookups;
mod owners;
mod permissions;
mod present_access;
mod records;
mod rollouts;
mod runs;
mod selection;
mod sequence;
mod state;
#[cfg(test)]
mod tests;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use jiff::Timestamp;
use json_tree::Value;
use mvcc::Key;
use values::command_line;

pub use claims::is_claim_of;
pub use clusters::{imported, revived};
pub use credentials::forget_token;
pub use dependencies::missing_class;
pub use later_access::later_access;
pub use lives::{begin_life, continued};
pub use records::is_of_servers;
pub use selection::is_recreated;
pub use state::{StateAtRevision, shown};

/// The command that brings objects back. It determines how they are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreMode {
    /// Writes to the store, without admission. Objects keep their uids unless a rule says otherwise.
    Restore,
    /// Creates new objects through the API.
    Undelete,
    /// Updates one object through the API.
    Revert,
    /// Fills the store of a new cluster.
    Import,
}

/// The objects to bring back, and the cluster that they come into.
#[derive(Clone, Copy)]
pub struct RestorationRequest<'a> {
    /// The command.
    pub mode: RestoreMode,
    /// The present cluster.
    pub now: StateAtRevision<'a>,
    /// The earlier state. Only for a restore it has more than the objects of `keys`.
    pub then: StateAtRevision<'a>,
    /// The objects that become as they were. One that the earlier state lacks is deleted.
    pub keys: &'a BTreeSet<Key>,
    /// The object that the user has named. If it cannot come back, the request is refused.
    pub named: Option<&'a Key>,
    /// Whether this is a namespace as it was right before its deletion, so that no permission was removed afterwards.
    pub is_last_state: bool,
    /// The present time.
    pub time: Timestamp,
    /// The first and the last node port.
    pub node_ports: (u16, u16),
    /// Returns a uid that was never used.
    pub new_uid: &'a dyn Fn() -> String,
    /// Whether the user may list a resource in a namespace. Warnings name no other objects.
    pub may_list: &'a dyn Fn(&str, &str) -> bool,
}

/// What happens to the objects. One without a decision is neither written nor reported.
#[derive(Debug, Default)]
pub struct RestorationPlan {
    /// The decisions. They can concern dependents that were not selected.
    pub decisions: BTreeMap<Key, ObjectDecision>,
    /// What the user must know.
    pub warnings: Vec<RestorationWarning>,
    /// The owners outside the plan that must keep their uids until it is written.
    pub owners: BTreeSet<Key>,
    /// What a restore does not take back. The caller knows the command that would.
    pub kept_access: Vec<KeptAccess>,
}

/// An object that stays as it is, or absent, because it controls access. Of a namespace and of the settings, only
/// such fields stay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptAccess {
    /// The object.
    pub key: Key,
    /// Whether the earlier state lacks it.
    pub is_new: bool,
}

/// What happens to one object.
#[derive(Clone, Debug, PartialEq)]
pub enum ObjectDecision {
    /// The object is written with this content; without one, exactly as it was.
    Write(Option<Value>),
    /// The object is deleted.
    Delete,
    /// The garbage collector deletes the object, because its owners go.
    Collect,
    /// The object differs from its earlier version, and stays as it is.
    Keep,
}

/// A sentence about an object. It is shown after `RESOURCE/NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorationWarning {
    /// The subject of the sentence.
    pub key: Key,
    /// The rest of the sentence, with the next step if there is one.
    pub text: String,
}

/// Why nothing is brought back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorationRefusal {
    /// The object and its obstacle.
    pub what: String,
    /// The next step.
    pub fix: String,
}

/// Applies all rules.
///
/// # Errors
/// The named object cannot come back, or an object needs something that the user must decide about.
pub fn plan(request: RestorationRequest<'_>) -> Result<RestorationPlan, RestorationRefusal> {
    let mut planner = RestorationPlanner::new(request);
    planner.select()?;
    planner.choose_uids();

    for key in planner.written() {
        planner.adapt(&key)?;
    }

    planner.follow_dependents();
    planner.announce();

    Ok(planner.finish())
}

/// The state of a plan in the making. Each module adds its rules as methods.
struct RestorationPlanner<'a> {
    request: RestorationRequest<'a>,
    plan: RestorationPlan,
    /// Whether the objects must be confined to a copy of a cluster.
    is_copy: bool,
    /// The uids that differ from those of the earlier state.
    uids: BTreeMap<Key, String>,
    /// Warnings that hold only if their object is written in the end.
    remarks: BTreeMap<Key, Vec<String>>,
    definitions: lookups::DefinitionLookup,
    owner_kinds: lookups::OwnerKinds,
    /// The addresses and node ports that the plan has assigned.
    assigned: BTreeSet<String>,
    /// Read when the first Service with a load balancer returns.
    balancers: Option<lookups::LoadBalancerAddresses>,
    /// The pods of the namespace by the names of the ConfigMaps and Secrets that they use. Read when the first of those changes.
    readers: Option<BTreeMap<String, BTreeSet<Key>>>,
}

/// An object that is being adapted to the present cluster.
struct ObjectDraft<'k> {
    key: &'k Key,
    object: Value,
    present: Option<Value>,
    /// Whether it is an update of the present object, and not a new one.
    is_continued: bool,
}

/// Why an object cannot come back, and the next step.
struct RestorationObstacle {
    why: String,
    fix: String,
}

impl RestorationPlanner<'_> {
    fn warn(&mut self, key: &Key, text: impl Into<String>) {
        self.plan.warnings.push(RestorationWarning {
            key: key.clone(),
            text: text.into(),
        });
    }

    fn remark(&mut self, key: &Key, text: impl Into<String>) {
        self.remarks.entry(key.clone()).or_default().push(text.into());
    }

    fn is_named(&self, key: &Key) -> bool {
        self.request.named == Some(key)
    }

    fn is_written(&self, key: &Key) -> bool {
        matches!(self.plan.decisions.get(key), Some(ObjectDecision::Write(_)))
    }

    fn written(&self) -> Vec<Key> {
        self.plan
            .decisions
            .keys()
            .filter(|key| self.is_written(key))
            .cloned()
            .collect()
    }

    /// The object as it is once the plan is written.
    fn after(&self, key: &Key) -> Option<Value> {
        match self.plan.decisions.get(key) {
            Some(ObjectDecision::Write(Some(object))) => Some(object.clone()),
            Some(ObjectDecision::Write(None)) => self.request.then.get(key),
            Some(ObjectDecision::Delete | ObjectDecision::Collect) => None,
            Some(ObjectDecision::Keep) | None => self.request.now.get(key),
        }
    }

    /// The uid that the object has once the plan is written. An undeleted object counts with its earlier one.
    fn uid_after(&self, key: &Key) -> Option<&str> {
        match self.plan.decisions.get(key) {
            Some(ObjectDecision::Write(_)) if self.request.mode != RestoreMode::Revert => {
                match self.uids.get(key) {
                    Some(new_uid) => Some(new_uid.as_str()),
                    None => self.request.then.uid(key),
                }
            }
            Some(ObjectDecision::Delete | ObjectDecision::Collect) => None,
            _ => self.request.now.uid(key),
        }
    }

    /// Whether the present object is deleted, or replaced by one with another uid.
    fn goes(&self, key: &Key) -> bool {
        let Some(present_uid) = self.request.now.uid(key) else {
            return false;
        };

        self.uid_after(key) != Some(present_uid)
    }

    /// A step, and how an object that was left out comes back afterwards. A namespace cannot be undeleted twice.
    fn then_again(&self, step: &str, key: &Key) -> String {
        match self.request.mode {
            RestoreMode::Undelete if !self.is_named(key) => {
                let command = command_line!("kontiki undelete {}", state::arguments(key));
                format!("{step}; then run: {command}")
            }
            _ => format!("{step}; then repeat the command"),
        }
    }

    /// The step that brings back an object that was not selected.
    fn retrieval(&self, key: &Key) -> String {
        let RestorationRequest { mode, then, .. } = self.request;
        let arguments = state::arguments(key);

        match mode {
            RestoreMode::Restore if then.has(key) && !self.request.keys.contains(key) => {
                format!(
                    "restore it with: {}",
                    command_line!(
                        "kontiki restore {} --at rev:{}",
                        arguments,
                        then.view.revision().0
                    )
                )
            }
            RestoreMode::Restore | RestoreMode::Import => "create it".to_owned(),
            RestoreMode::Undelete | RestoreMode::Revert => {
                let command = command_line!("kontiki undelete {}", arguments);
                format!("create it, or run: {command}")
            }
        }
    }
}

impl RestorationObstacle {
    fn new(why: impl Into<String>, fix: impl Into<String>) -> Self {
        Self {
            why: why.into(),
            fix: fix.into(),
        }
    }
}

impl fmt::Display for RestorationWarning {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", shown(&self.key), self.text)
    }
}
