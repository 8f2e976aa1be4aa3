//! Reviewers: admission plugins that wait for an answer, as webhooks do. Keeps the answers about one write, so that
//! reviewers are asked again only about an object that has changed. `admission` decides when they are asked.

use crate::filters::authorization::{PermissionCache, PermissionSnapshot};
use crate::filters::bodies::CpuLimiter;
use crate::filters::metrics::admission::AdmissionMetrics;
use crate::filters::parties::party;
use crate::remote::{EgressScope, EndpointResolver, EndpointSliceIndex};
use crate::resources::catalog::{Catalog, ServedKind};
use crate::resources::status::ApiResult;
use crate::resources::storage::codec::StorageCodec;
use crate::resources::storage::locks::WriterGuard;
use crate::resources::storage::objects::StoredObjectView;
use crate::state::options::ServerOptions;
use access::UserInfo;
use futures::future::BoxFuture;
use mvcc::View;
use raft_store::{Env, Store};
use schema::Tree;
use std::sync::Arc;

use parking_lot::Mutex;

/// The operation of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AdmissionOperation {
    Create,
    Update,
    Delete,
    /// Opens a connection to a pod, a Service or a node.
    Connect,
}

impl AdmissionOperation {
    /// The name in AdmissionReviews and in rules.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// The phases of admission in which reviewers are asked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AdmissionPhase {
    Mutating,
    Validating,
}

/// Reads the state of the cluster while a write is reviewed.
#[derive(Clone, Copy)]
pub(crate) struct AdmissionContext<'a> {
    pub(crate) store: &'a Store,
    /// The earlier writes of a transaction.
    pub(crate) staging: Option<&'a crate::resources::storage::staging::TransactionStaging>,
    pub(crate) codec: &'a StorageCodec,
    pub(crate) catalog: &'a Catalog,
    pub(crate) env: &'a Env,
    pub(crate) slices: &'a EndpointSliceIndex,
    pub(crate) reach: EgressScope,
    pub(crate) permissions: &'a PermissionCache,
    pub(crate) metrics: &'a AdmissionMetrics,
    pub(crate) server_options: &'a ServerOptions,
    pub(crate) processors: &'a CpuLimiter,
}

impl<'a> AdmissionContext<'a> {
    /// The objects as the reviewed write finds them.
    pub(crate) fn view(&self) -> mvcc::View {
        self.staging
            .map_or_else(|| self.store.view(), |staging| staging.view())
    }

    /// The permissions after all writes applied so far.
    pub(crate) fn permissions(&self) -> Arc<PermissionSnapshot> {
        self.permissions.snapshot(self.store, self.codec)
    }

    /// The Services of the cluster.
    pub(crate) fn services(&self) -> EndpointResolver<'a> {
        EndpointResolver {
            store: self.store,
            codec: self.codec,
            catalog: self.catalog,
            env: self.env,
            slices: self.slices,
            reach: self.reach,
        }
    }

    /// The objects of a view.
    pub(crate) fn objects(&self, view: &'a View) -> StoredObjectView<'a> {
        StoredObjectView {
            codec: self.codec,
            catalog: self.catalog,
            view,
        }
    }
}

/// The operation and the resource of a write. They decide whether a reviewer is asked at all.
#[derive(Clone, Copy)]
pub(crate) struct WriteTarget<'a> {
    pub(crate) kind: &'a ServedKind,
    /// The subresource; empty for the object itself.
    pub(crate) sub: &'a str,
    pub(crate) operation: AdmissionOperation,
    /// Empty for resources that are in none.
    pub(crate) namespace: &'a str,
    pub(crate) cluster: AdmissionContext<'a>,
}

impl WriteTarget<'_> {
    /// Whether the write is about a Namespace. Its namespace is the object itself.
    pub(crate) fn is_namespace(&self) -> bool {
        self.kind.resource.group.is_empty() && self.kind.resource.plural == "namespaces"
    }
}

/// Runs the plugins that change an object.
pub(crate) type RunPlugins<'a> = dyn Fn(&mut Tree) -> ApiResult<()> + Send + Sync + 'a;

/// The attributes of a write that a reviewer gets besides the object.
pub(crate) struct ReviewedWrite<'a> {
    pub(crate) target: WriteTarget<'a>,
    /// The name in the request path.
    pub(crate) name: &'a str,
    pub(crate) user: &'a UserInfo,
    pub(crate) dry_run: bool,
    /// The options of the request; `null` for connections.
    pub(crate) options: Tree,
    pub(crate) notes: &'a ReviewNotes,
    /// Run after a reviewer has changed the object.
    pub(crate) plugins: &'a RunPlugins<'a>,
}

impl ReviewedWrite<'_> {
    /// Evaluates stored expressions without delaying other requests. The function may run twice, so it must have no effects.
    pub(crate) fn evaluate<T>(&self, expressions: impl Fn() -> T) -> ApiResult<T> {
        self.target
            .cluster
            .processors
            .repeatable(party(self.user), self.target.kind.id, expressions)
    }
}

/// The warnings and audit annotations that reviewers add.
#[derive(Default)]
pub(crate) struct ReviewNotes(Mutex<NoteLists>);

/// Warnings for the client and annotations for the audit log.
#[derive(Default)]
pub(crate) struct NoteLists {
    pub(crate) warnings: Vec<String>,
    pub(crate) annotations: Vec<(String, String)>,
}

impl ReviewNotes {
    pub(crate) fn warn(&self, text: &str) {
        self.0.lock().warnings.push(text.to_owned());
    }

    /// Adds an audit annotation. An invalid key is ignored with a log line.
    pub(crate) fn annotate(&self, key: &str, value: &str) {
        let problems = schema::selectors::names::key_problems(key);

        if !key.contains('/') || !problems.is_empty() {
            tracing::warn!(key, "ignored an audit annotation with an invalid key");
            return;
        }

        let mut noted = self.0.lock();
        noted.annotations.push((key.to_owned(), value.to_owned()));
    }

    pub(crate) fn into_inner(self) -> NoteLists {
        self.0.into_inner()
    }
}

/// An admission plugin that decides by configurations of the cluster, such as webhooks and policies.
pub(crate) trait AdmissionReviewer: Send + Sync {
    /// Whether the reviewer has a configuration for a phase. Without one, it is asked nothing else in that phase.
    fn is_configured(&self, _view: &View, _phase: AdmissionPhase) -> bool {
        true
    }

    /// Whether the reviewer may change such an object. Asked for every write, so it must be fast.
    fn mutates(&self, target: &WriteTarget<'_>) -> bool;

    /// Whether the reviewer may refuse such a write. Asked for every write, so it must be fast.
    fn validates(&self, target: &WriteTarget<'_>) -> bool;

    /// Whether the reviewer answers without waiting. It is asked again by every try of a write, because keeping its answer
    /// would cost a copy of the object.
    fn is_immediate(&self) -> bool {
        false
    }

    /// Returns the object as it shall be written. `old` is the stored object, absent on create.
    fn mutate<'a>(
        &'a self,
        write: &'a ReviewedWrite<'a>,
        object: Tree,
        old: Option<&'a Tree>,
        rounds: &'a mut ReinvocationContext,
    ) -> BoxFuture<'a, ApiResult<Tree>>;

    /// Accepts or refuses the object as it will be stored; `null` on delete.
    fn validate<'a>(
        &'a self,
        write: &'a ReviewedWrite<'a>,
        object: &'a Tree,
        old: Option<&'a Tree>,
    ) -> BoxFuture<'a, ApiResult<()>>;
}

/// Which parts of a reviewer, such as webhooks, change an object in which round. After the first round, parts are repeated that
/// want to see later changes.
#[derive(Default)]
pub(crate) struct ReinvocationContext {
    number: usize,
    /// Whether the object was changed since the reviewer was last asked.
    changed: bool,
    /// Whether the reviewer has changed the object in any round.
    has_changed: bool,
    /// Parts that ran and want to see later changes.
    ran: Vec<String>,
    repeated: Vec<String>,
}

impl ReinvocationContext {
    /// The number of the round: 0 or 1.
    pub(crate) fn number(&self) -> usize {
        self.number
    }

    /// Whether a part runs in this round.
    pub(crate) fn includes(&self, part: impl FnOnce() -> String) -> bool {
        self.number == 0 || self.repeated.contains(&part())
    }

    /// Notes that a part ran, whether it wants to see later changes, and whether it changed the object.
    pub(crate) fn ran(&mut self, is_repeated: bool, part: impl FnOnce() -> String, changed: bool) {
        if changed {
            self.changed = true;
            self.repeat();
        }

        if is_repeated {
            self.ran.push(part());
        }
    }

    /// Repeats all parts that ran, because the object has changed.
    fn repeat(&mut self) {
        self.repeated.append(&mut self.ran);
    }
}

/// Lets all reviewers change an object, one after the other, and those that want it again after later changes.
async fn change(
    reviewers: &[&Arc<dyn AdmissionReviewer>],
    write: &ReviewedWrite<'_>,
    mut object: Tree,
    old: Option<&Tree>,
) -> ApiResult<Tree> {
    let mut all: Vec<ReinvocationContext> =
        reviewers.iter().map(|_| ReinvocationContext::default()).collect();

    for number in [0, 1] {
        for (at, reviewer) in reviewers.iter().enumerate() {
            let rounds = &mut all[at];
            rounds.number = number;

            if number == 1 && rounds.repeated.is_empty() {
                continue;
            }

            object = reviewer.mutate(write, object, old, rounds).await?;

            if std::mem::take(&mut rounds.changed) {
                let others = all.iter_mut().enumerate().filter(|(other, _)| *other != at);
                others.for_each(|(_, rounds)| rounds.repeat());
                all[at].has_changed = true;
            }
        }

        if number == 1 || !all.iter().any(|rounds| rounds.has_changed) {
            break;
        }

        // The plugins see the changes, and their own changes are shown to reviewers too.
        let before = all
            .iter()
            .any(|rounds| !rounds.ran.is_empty())
            .then(|| object.clone());

        (write.plugins)(&mut object)?;

        if before.is_some_and(|before| before != object) {
            all.iter_mut().for_each(ReinvocationContext::repeat);
        }
    }

    Ok(object)
}

/// What one write keeps while it is tried again: the answers of the reviewers, and its turn among the writers that conflict
/// with it.
#[derive(Default)]
pub(crate) struct WriteAttempts {
    mutated: Option<(ReviewedObjects, Tree)>,
    accepted: Option<ReviewedObjects>,
    /// Given up before every wait for a reviewer: other writers wait for it.
    pub(crate) turn: Option<WriterGuard>,
}

/// The objects that the reviewers were asked about.
struct ReviewedObjects {
    object: Tree,
    old: Option<Tree>,
}

impl ReviewedObjects {
    fn new(object: &Tree, old: Option<&Tree>) -> Self {
        Self {
            object: object.clone(),
            old: old.cloned(),
        }
    }

    fn is(&self, object: &Tree, old: Option<&Tree>) -> bool {
        self.object == *object && self.old.as_ref() == old
    }
}

impl WriteAttempts {
    /// The object as the reviewers change it.
    pub(crate) async fn mutate(
        &mut self,
        reviewers: &[&Arc<dyn AdmissionReviewer>],
        write: &ReviewedWrite<'_>,
        object: Tree,
        old: Option<&Tree>,
    ) -> ApiResult<Tree> {
        if reviewers.iter().all(|reviewer| reviewer.is_immediate()) {
            return change(reviewers, write, object, old).await;
        }

        if let Some((seen, answer)) = &self.mutated
            && seen.is(&object, old)
        {
            return Ok(answer.clone());
        }

        self.turn = None;
        let seen = ReviewedObjects::new(&object, old);
        let object = change(reviewers, write, object, old).await?;
        self.mutated = Some((seen, object.clone()));
        Ok(object)
    }

    /// Fails if a reviewer refuses the object. Those that do not wait are asked first, and the others at the same time.
    pub(crate) async fn validate(
        &mut self,
        reviewers: &[&Arc<dyn AdmissionReviewer>],
        write: &ReviewedWrite<'_>,
        object: &Tree,
        old: Option<&Tree>,
    ) -> ApiResult<()> {
        for reviewer in reviewers {
            if reviewer.is_immediate() {
                reviewer.validate(write, object, old).await?;
            }
        }

        let waits = reviewers.iter().any(|reviewer| !reviewer.is_immediate());

        if !waits || self.accepted.as_ref().is_some_and(|seen| seen.is(object, old)) {
            return Ok(());
        }

        self.turn = None;
        let mut reviews = Vec::new();

        for reviewer in reviewers {
            if !reviewer.is_immediate() {
                reviews.push(reviewer.validate(write, object, old));
            }
        }

        futures::future::try_join_all(reviews).await?;
        self.accepted = Some(ReviewedObjects::new(object, old));
        Ok(())
    }
}
