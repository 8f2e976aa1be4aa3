//! Requests: one change of an object, sent with one operation.

use json_tree::Value;

use crate::bases::{Base, Target};
use crate::mutation::{self, Mutation};
use crate::place::Place;

/// The query of every request. No change is stored.
const DRY: &str = "dryRun=All&fieldManager=fields";

/// An operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaseOperation {
    /// A create with strict validation of fields.
    Create,
    /// A create without the parameter fieldValidation.
    Lax,
    /// An update of the object.
    Update,
    /// An update of the status.
    Status,
    /// A merge patch of the object.
    Patch,
}

impl CaseOperation {
    fn name(self) -> &'static str {
        match self {
            CaseOperation::Create => "create",
            CaseOperation::Lax => "lax",
            CaseOperation::Update => "update",
            CaseOperation::Status => "status",
            CaseOperation::Patch => "patch",
        }
    }

    /// Whether the object must exist before.
    pub fn needs_stored(self) -> bool {
        matches!(
            self,
            CaseOperation::Update | CaseOperation::Status | CaseOperation::Patch
        )
    }
}

/// One change of one base, sent with one operation.
pub struct Case<'a> {
    pub base: &'a Base,
    pub act: CaseOperation,
    pub mutation: Mutation,
}

/// A request without credentials.
pub struct CaseRequest {
    pub method: &'static str,
    /// Path and query.
    pub path: String,
    pub media: &'static str,
    pub body: Value,
}

impl Case<'_> {
    /// The unique id `BASE ACT PLACE WAY`.
    pub fn id(&self) -> String {
        format!(
            "{} {} {} {}",
            self.base.id,
            self.act.name(),
            self.mutation.place,
            self.mutation.way
        )
    }

    /// The request for a stored object. Returns `None` if the object has no value at this place.
    pub fn ask(&self, stored: &Value) -> Option<CaseRequest> {
        let Mutation { place, value, .. } = &self.mutation;
        let base = self.base;
        let object = |collection: &str| format!("{collection}/{}", base.name());
        let strict = format!("{DRY}&fieldValidation=Strict");

        let put = |path: String, body: Value| CaseRequest {
            method: "PUT",
            path,
            media: "application/json",
            body,
        };

        Some(match (&base.target, self.act) {
            (
                Target::Collection { path, .. } | Target::Post(path),
                CaseOperation::Create | CaseOperation::Lax,
            ) => {
                let query = if self.act == CaseOperation::Lax {
                    DRY
                } else {
                    &strict
                };

                let body = place.changed(&base.tree, value.as_ref())?;

                CaseRequest {
                    method: "POST",
                    path: format!("{path}?{query}"),
                    media: "application/json",
                    body,
                }
            }
            (Target::Put(path), _) => put(
                format!("{path}?{strict}"),
                place.changed(&base.tree, value.as_ref())?,
            ),
            (Target::Collection { path, .. }, CaseOperation::Update) => put(
                format!("{}?{strict}", object(path)),
                changed(place, stored, value.as_ref())?,
            ),
            (Target::Collection { path, .. }, CaseOperation::Status) => put(
                format!("{}/status?{strict}", object(path)),
                changed(place, stored, value.as_ref())?,
            ),
            (Target::Collection { path, .. }, CaseOperation::Patch) => CaseRequest {
                method: "PATCH",
                path: format!("{}?{strict}", object(path)),
                media: "application/merge-patch+json",
                body: place.merge_patch(value.as_ref()),
            },
            (Target::Post(_), _) => return None,
        })
    }
}

/// Changes a stored object. Returns `None` if the result is the same.
fn changed(place: &Place, stored: &Value, value: Option<&Value>) -> Option<Value> {
    place.changed(stored, value).filter(|changed| changed != stored)
}

/// All cases of a base.
pub fn all(base: &Base) -> Vec<Case<'_>> {
    let mutations = mutation::all(base.schema, &base.tree).into_iter();
    let mutations = mutations.filter(|mutation| !is_asked_elsewhere(base, mutation));

    mutations
        .flat_map(|mutation| {
            let acts = acts(base, &mutation).into_iter();

            acts.map(move |act| Case {
                base,
                act,
                mutation: mutation.clone(),
            })
        })
        .collect()
}

/// Pod templates are the same in all workloads, so missing fields of their spec are only added to a Deployment.
fn is_asked_elsewhere(base: &Base, mutation: &Mutation) -> bool {
    const WHOLE: &str = "deployments.apps/deployment";
    mutation.is_new && base.id != WHOLE && mutation.place.form().contains(".template.spec.")
}

fn acts(base: &Base, mutation: &Mutation) -> Vec<CaseOperation> {
    let Target::Collection { has_status, .. } = base.target else {
        return match base.target {
            Target::Put(_) => vec![CaseOperation::Update],
            _ => vec![CaseOperation::Create],
        };
    };

    if mutation.place.first() == "status" {
        return if has_status {
            vec![CaseOperation::Status]
        } else {
            Vec::new()
        };
    }

    let mut acts = vec![CaseOperation::Create];

    if mutation.way == mutation::UNKNOWN {
        acts.push(CaseOperation::Lax);
    }

    if mutation::OF_UPDATES.contains(&mutation.way) {
        acts.push(CaseOperation::Update);
    }

    if mutation::OF_PATCHES.contains(&mutation.way) && mutation.place.is_mergeable() {
        acts.push(CaseOperation::Patch);
    }

    acts
}
