//! Admission changes a write and checks it against the rest of the cluster. Each plugin is a file, and this module
//! calls the plugins in their order.
//!
//! There are two kinds of phases. In a **pinned** phase, plugins read one view
//! of the store and nothing else, and never wait; what they read becomes
//! preconditions of the write. In an **asynchronous** phase, reviewers such as
//! webhooks are asked. No view of the store, lock or turn is held while they
//! answer. Every try of a write goes through the phases in this order:
//!
//! 1. [`ask_to_mutate`] (asynchronous): reviewers change the object. They see
//!    it as the plugins of the next phase would leave it.
//! 2. [`mutate`], [`allocate`], [`validate`], [`charge`] (pinned, on a view that is newer
//!    than the answers): plugins change, complete and check the object. The
//!    kind's strategy prepares and validates it in between.
//! 3. [`ask_to_validate`] (asynchronous): reviewers accept or refuse the object
//!    as it will be stored.
//!
//! Then the write is proposed. If one of its preconditions does not hold any
//! more, it is tried again, and a reviewer is asked again only if the object it
//! saw, or the stored object that this replaces, has changed.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission`, `pkg/kubeapiserver/options`.

mod backup_interval;
mod certificates;
mod claim_resize;
mod connections;
mod default_ingress_class;
mod default_tolerations;
mod device_claims;
mod expression;
mod form;
mod from_files;
mod joining;
mod json_patch;
pub(crate) mod key_secrets;
mod limit_ranger;
mod namespace_lifecycle;
mod node_claims;
mod node_features;
mod node_restriction;
mod optional;
mod options;
mod owner_permissions;
mod pod_certificates;
mod pod_group;
mod pod_resize;
mod pod_security;
mod policy;
mod priority;
mod rehearsal;
mod resource_quota;
mod role_escalation;
mod rule;
mod runtime_class;
mod selectors;
mod self_repair;
mod server_records;
mod service_account;
pub(crate) mod service_addresses;
pub(crate) mod service_allocation;
mod settings;
mod storage_class;
mod storage_protection;
mod taint_nodes;
mod topology_labels;
mod variables;
mod watched;
mod webhook;

use crate::resources::catalog::ServedKind;
use crate::resources::request::options::DeleteOptions;
use crate::resources::status::ApiResult;
use crate::resources::storage::objects::StoredObjectView;
use crate::state::context::RequestContext;
use crate::state::options::AdmissionPlugin;
pub(crate) use crate::state::reviewers::AdmissionOperation;
use crate::state::reviewers::{
    AdmissionContext, AdmissionPhase, AdmissionReviewer, NoteLists, ReviewNotes, ReviewedWrite, RunPlugins,
    WriteAttempts, WriteTarget,
};
pub(crate) use connections::ask_to_connect;
use kinds::Subresource;
use mvcc::{Precondition, View};
pub(crate) use policy::{AdmissionPolicies, follow_types};
use schema::Tree;
pub(crate) use service_account::await_default_account;
use std::sync::Arc;
pub(crate) use webhook::AdmissionWebhooks;

/// What admission adds to a write: preconditions that must hold when it is applied, and operations on other objects in the
/// same transaction. The object itself is written last, so that the last revision of the transaction is its own.
#[derive(Debug, Default)]
pub(crate) struct AdmissionEffects {
    pub(crate) preconditions: Vec<Precondition>,
    operations: Vec<mvcc::WriteOperation>,
}

impl AdmissionEffects {
    /// Starts with the precondition for the written object itself.
    pub(crate) fn requiring(precondition: Precondition) -> Self {
        Self {
            preconditions: vec![precondition],
            operations: Vec::new(),
        }
    }

    /// The parts of the transaction, with `last` as the last operation. Allocated in their exact size, because the log keeps
    /// them.
    pub(crate) fn with(self, last: mvcc::WriteOperation) -> (Vec<Precondition>, Vec<mvcc::WriteOperation>) {
        let mut operations = Vec::with_capacity(self.operations.len() + 1);
        operations.extend(self.operations);
        operations.push(last);

        let mut preconditions = Vec::with_capacity(self.preconditions.len());
        preconditions.extend(self.preconditions);

        (preconditions, operations)
    }
}

/// The attributes of a write that are the same in all of its attempts.
#[derive(Clone, Copy)]
pub(crate) struct WriteAttributes<'a> {
    pub(crate) context: &'a RequestContext,
    pub(crate) kind: &'a ServedKind,
    pub(crate) sub: &'a str,
    pub(crate) operation: AdmissionOperation,
    pub(crate) dry_run: bool,
    /// The options of a deletion.
    pub(crate) delete: Option<&'a DeleteOptions>,
}

impl<'a> WriteAttributes<'a> {
    fn target(&self) -> WriteTarget<'a> {
        let Self {
            context,
            kind,
            sub,
            operation,
            ..
        } = *self;

        let server = &context.server;

        let cluster = AdmissionContext {
            store: &server.store,
            staging: context.staging.as_deref(),
            codec: &server.codec,
            catalog: &context.catalog,
            env: &server.env,
            slices: &server.slices,
            reach: server.reach(),
            permissions: &server.permissions,
            metrics: &server.metrics.admission,
            server_options: &server.config.server_options,
            processors: &server.bodies.processors,
        };

        WriteTarget {
            kind,
            sub,
            operation,
            namespace: context.namespace(),
            cluster,
        }
    }

    /// The reviewers that may change the object or refuse the write, usually none.
    fn reviewers(&self, phase: AdmissionPhase) -> Vec<&'a Arc<dyn AdmissionReviewer>> {
        let server = &self.context.server;
        let view = server.store.view();
        let mut concerned = Vec::new();

        for reviewer in server.reviewers.iter() {
            if !reviewer.is_configured(&view, phase) {
                continue;
            }

            let is_concerned = match phase {
                AdmissionPhase::Mutating => reviewer.mutates(&self.target()),
                AdmissionPhase::Validating => reviewer.validates(&self.target()),
            };

            if is_concerned {
                concerned.push(reviewer);
            }
        }

        concerned
    }

    /// Whether any reviewer may change the object.
    pub(crate) fn is_mutated(&self) -> bool {
        !self.reviewers(AdmissionPhase::Mutating).is_empty()
    }

    fn write(&self, notes: &'a ReviewNotes, plugins: &'a RunPlugins<'a>) -> ReviewedWrite<'a> {
        let staging = self.context.staging.as_ref();
        let is_in_dry_transaction = staging.is_some_and(|staging| staging.dry_run);

        ReviewedWrite {
            target: self.target(),
            name: &self.context.info.path_name,
            user: &self.context.user,
            dry_run: self.dry_run || is_in_dry_transaction,
            options: options::of(self),
            notes,
            plugins,
        }
    }

    /// Gives the warnings of the reviewers to the client, and their annotations to the audit log. A refused write has them too.
    fn report(&self, notes: ReviewNotes) {
        let NoteLists {
            warnings,
            annotations,
        } = notes.into_inner();

        for warning in warnings {
            self.context.warnings.add(warning);
        }

        self.context.annotations.add(annotations);
    }
}

/// Lets the reviewers change an object before it is admitted.
pub(crate) async fn ask_to_mutate(
    subject: WriteAttributes<'_>,
    mut object: Tree,
    old: Option<&Tree>,
    tries: &mut WriteAttempts,
) -> ApiResult<Tree> {
    let reviewers = subject.reviewers(AdmissionPhase::Mutating);

    if reviewers.is_empty() {
        return Ok(object);
    }

    let WriteAttributes {
        context,
        kind,
        sub,
        operation,
        dry_run,
        ..
    } = subject;

    let sub = Subresource::parse(sub).unwrap_or(Subresource::None);

    let plugins = |object: &mut Tree| {
        // The effects are dropped: the pinned phase runs again on the view that the write is decided on.
        let view = subject.target().cluster.view();
        let mut effects = AdmissionEffects::default();
        let mut request = PluginRequest::new(context, kind, sub, operation, &view, dry_run, &mut effects);
        mutate(&mut request, object, old)
    };

    plugins(&mut object)?;

    let notes = ReviewNotes::default();
    let _span = context.span("mutating admission");

    // Boxed, so that what few writes need is not part of every write's future.
    let asked = Box::pin(async {
        let write = subject.write(&notes, &plugins);
        tries.mutate(&reviewers, &write, object, old).await
    });

    let outcome = asked.await;
    subject.report(notes);
    outcome
}

/// Asks the reviewers whether an object may be stored. The caller holds no view of the store.
pub(crate) async fn ask_to_validate(
    subject: WriteAttributes<'_>,
    object: &Tree,
    old: Option<&Tree>,
    tries: &mut WriteAttempts,
) -> ApiResult<()> {
    let reviewers = subject.reviewers(AdmissionPhase::Validating);

    if reviewers.is_empty() {
        return Ok(());
    }

    let notes = ReviewNotes::default();
    let _span = subject.context.span("validating admission");

    let asked = Box::pin(async {
        let write = subject.write(&notes, &no_plugins);
        tries.validate(&reviewers, &write, object, old).await
    });

    let outcome = asked.await;
    subject.report(notes);
    outcome
}

/// Asks the reviewers whether an object may be deleted. Mutating webhooks are called too: they can refuse the deletion.
pub(crate) async fn ask_to_delete(
    subject: WriteAttributes<'_>,
    old: &Tree,
    tries: &mut WriteAttempts,
) -> ApiResult<()> {
    let reviewers = subject.reviewers(AdmissionPhase::Mutating);

    if !reviewers.is_empty() {
        let notes = ReviewNotes::default();
        let _span = subject.context.span("mutating admission");

        let asked = Box::pin(async {
            let write = subject.write(&notes, &no_plugins);
            tries.mutate(&reviewers, &write, Tree::Null, Some(old)).await
        });

        let outcome = asked.await;
        subject.report(notes);
        outcome?;
    }

    ask_to_validate(subject, &Tree::Null, Some(old), tries).await
}

/// Asks the reviewers about an object that is not stored itself, such as a binding, a review or the options of a
/// connection. Returns it with their changes.
pub(crate) async fn ask_about(subject: WriteAttributes<'_>, object: Tree) -> ApiResult<Tree> {
    let mutating = subject.reviewers(AdmissionPhase::Mutating);
    let validating = subject.reviewers(AdmissionPhase::Validating);

    if mutating.is_empty() && validating.is_empty() {
        return Ok(object);
    }

    let notes = ReviewNotes::default();

    let asked = Box::pin(async {
        let write = subject.write(&notes, &no_plugins);
        let mut tries = WriteAttempts::default();
        let object = tries.mutate(&mutating, &write, object, None).await?;
        tries.validate(&validating, &write, &object, None).await?;
        Ok(object)
    });

    let outcome = asked.await;
    subject.report(notes);
    outcome
}

/// For the reviews in which no plugin has to see the changes of a reviewer.
fn no_plugins(_object: &mut Tree) -> ApiResult<()> {
    Ok(())
}

/// Runs the plugins for a Binding, before the reviewers see it.
pub(crate) fn prepare_binding(
    context: &RequestContext,
    kind: &ServedKind,
    binding: &mut Tree,
) -> ApiResult<()> {
    let view = context.server.store.view();
    let server_options = &context.server.config.server_options;

    if server_options.has(AdmissionPlugin::NamespaceLifecycle) {
        namespace_lifecycle::admit_binding(&view, kind, context.namespace(), binding)?;
    }

    if server_options.has(AdmissionPlugin::PodTopologyLabels) {
        topology_labels::mutate_binding(&view, binding);
    }

    Ok(())
}

/// A write that admission plugins check.
pub(crate) struct PluginRequest<'a> {
    pub(crate) context: &'a RequestContext,
    pub(crate) kind: &'a ServedKind,
    pub(crate) sub: Subresource,
    pub(crate) operation: AdmissionOperation,
    pub(crate) view: &'a View,
    pub(crate) dry_run: bool,
    effects: &'a mut AdmissionEffects,
}

impl<'a> PluginRequest<'a> {
    pub(crate) fn new(
        context: &'a RequestContext,
        kind: &'a ServedKind,
        sub: Subresource,
        operation: AdmissionOperation,
        view: &'a View,
        dry_run: bool,
        effects: &'a mut AdmissionEffects,
    ) -> Self {
        Self {
            context,
            kind,
            sub,
            operation,
            view,
            dry_run,
            effects,
        }
    }

    /// Makes the store refuse the write unless the precondition holds.
    pub(crate) fn require(&mut self, precondition: Precondition) {
        self.effects.preconditions.push(precondition);
    }

    /// Adds an operation on another object to the transaction.
    pub(crate) fn add_operation(&mut self, operation: mvcc::WriteOperation) {
        self.effects.operations.push(operation);
    }

    /// Runs a plugin that may refuse the write, if it is enabled.
    fn run(
        &mut self,
        plugin: AdmissionPlugin,
        run: impl FnOnce(&mut Self) -> ApiResult<()>,
    ) -> ApiResult<()> {
        if self.context.server.config.server_options.has(plugin) {
            run(self)
        } else {
            Ok(())
        }
    }

    /// Runs a plugin that only changes the object, if it is enabled.
    fn change(&self, plugin: AdmissionPlugin, change: impl FnOnce(&Self)) {
        if self.context.server.config.server_options.has(plugin) {
            change(self);
        }
    }

    /// The objects of the view.
    pub(crate) fn objects(&self) -> StoredObjectView<'a> {
        self.context.objects(self.view)
    }

    /// Whether the write is on this core resource, and not on a subresource.
    pub(crate) fn is_core(&self, plural: &str) -> bool {
        self.kind.resource.group.is_empty()
            && self.kind.resource.plural == plural
            && self.sub == Subresource::None
    }

    /// Whether the write is on this subresource of a resource of any group.
    pub(crate) fn is_on(&self, group: &str, plural: &str, sub: Subresource) -> bool {
        self.kind.resource.group == group && self.kind.resource.plural == plural && self.sub == sub
    }
}

/// Runs the plugins that change the object, in upstream's order.
pub(crate) fn mutate(
    request: &mut PluginRequest<'_>,
    object: &mut Tree,
    old: Option<&Tree>,
) -> ApiResult<()> {
    request.run(AdmissionPlugin::NamespaceLifecycle, |request| {
        namespace_lifecycle::admit(request, object)
    })?;

    request.run(AdmissionPlugin::LimitRanger, |request| {
        limit_ranger::mutate(request, object, old)
    })?;

    request.run(AdmissionPlugin::ServiceAccount, |request| {
        service_account::mutate(request, object)
    })?;

    request.run(AdmissionPlugin::NodeRestriction, |request| {
        node_restriction::admit(request, object, old)
    })?;

    request.change(AdmissionPlugin::TaintNodesByCondition, |request| {
        taint_nodes::mutate(request, object)
    });

    request.change(AdmissionPlugin::AlwaysPullImages, |request| {
        optional::pull_always(request, object, old)
    });

    request.run(AdmissionPlugin::Priority, |request| {
        priority::mutate(request, object, old)
    })?;

    request.change(AdmissionPlugin::DefaultTolerationSeconds, |request| {
        default_tolerations::mutate(request, object)
    });

    request.change(AdmissionPlugin::ExtendedResourceToleration, |request| {
        optional::tolerate_resources(request, object)
    });

    request.change(AdmissionPlugin::DefaultIngressClass, |request| {
        default_ingress_class::mutate(request, object)
    });

    let is_pod_group = request.is_on("scheduling.k8s.io", "podgroups", Subresource::None);

    let protection = if is_pod_group {
        AdmissionPlugin::PodGroupProtection
    } else {
        AdmissionPlugin::StorageObjectInUseProtection
    };

    request.change(protection, |request| storage_protection::mutate(request, object));

    request.run(AdmissionPlugin::RuntimeClass, |request| {
        runtime_class::mutate(request, object)
    })?;

    request.change(AdmissionPlugin::DefaultStorageClass, |request| {
        storage_class::mutate(request, object)
    });

    request.change(AdmissionPlugin::PodTopologyLabels, |request| {
        topology_labels::mutate(request, object)
    });

    key_secrets::mutate(request, object);
    rehearsal::mutate(request, object, old);
    Ok(())
}

/// Sets fields that depend on the cluster or the request: addresses and ports, the requester, times. Runs after the strategy
/// has prepared the object.
pub(crate) fn allocate(
    request: &mut PluginRequest<'_>,
    object: &mut Tree,
    old: Option<&Tree>,
) -> ApiResult<()> {
    certificates::complete(request, object, old);
    device_claims::complete(request, object);
    device_claims::check(request, object, old)?;
    service_allocation::allocate(request, object, old)
}

/// Releases addresses before an object is deleted.
pub(crate) fn release(request: &mut PluginRequest<'_>, old: &Tree) {
    service_addresses::release(request, None, old);
}

/// Plugins that accept or refuse the object, after the strategy has validated it.
pub(crate) fn validate(request: &mut PluginRequest<'_>, object: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    // These two plugins run in `mutate`, which a deletion skips.
    if request.operation == AdmissionOperation::Delete {
        request.run(AdmissionPlugin::NamespaceLifecycle, |request| {
            namespace_lifecycle::admit(request, object)
        })?;

        request.run(AdmissionPlugin::NodeRestriction, |request| {
            node_restriction::admit(request, object, old)
        })?;
    }

    let server_options = &request.context.server.config.server_options;

    if !server_options.allows_privileged {
        optional::refuse_privileged(request, object)?;
    }

    request.run(AdmissionPlugin::LimitPodHardAntiAffinityTopology, |request| {
        optional::limit_anti_affinity(request, object)
    })?;

    request.run(AdmissionPlugin::LimitRanger, |request| {
        limit_ranger::validate(request, object, old)
    })?;

    request.run(AdmissionPlugin::PodSecurity, |request| {
        pod_security::validate(request, object, old)
    })?;

    request.run(AdmissionPlugin::Priority, |request| {
        priority::validate(request, object)
    })?;

    request.run(AdmissionPlugin::OwnerReferencesPermissionEnforcement, |request| {
        owner_permissions::validate(request, object, old)
    })?;

    request.run(AdmissionPlugin::PersistentVolumeClaimResize, |request| {
        claim_resize::validate(request, object, old)
    })?;

    request.run(AdmissionPlugin::RuntimeClass, |request| {
        runtime_class::validate(request, object)
    })?;

    request.run(AdmissionPlugin::PodGroupWorkloadExists, |request| {
        pod_group::validate(request, object)
    })?;

    request.run(AdmissionPlugin::NodeDeclaredFeatureValidator, |request| {
        node_features::validate(request, object, old)
    })?;

    request.run(AdmissionPlugin::PodResizeValidator, |request| {
        pod_resize::validate(request, object, old)
    })?;

    certificates::validate(request, object, old)?;

    request.run(AdmissionPlugin::ClusterTrustBundleAttest, |request| {
        pod_certificates::attest(request, object, old)
    })?;

    pod_certificates::validate_answer(request, object, old)?;

    request.run(AdmissionPlugin::DenyServiceExternalIPs, |request| {
        optional::deny_external_ips(request, object, old)
    })?;

    request.run(AdmissionPlugin::NodeRestriction, |request| {
        node_claims::validate(request, object, old)
    })?;

    role_escalation::validate(request, object, old)?;
    policy::validate_params(request, object, old)?;

    // The remaining checks are Kontiki's own, and a standalone server behaves like upstream's.
    if server_options.is_standalone() {
        return Ok(());
    }

    backup_interval::validate(request, object, old)?;
    server_records::validate(request, object, old)?;
    rehearsal::validate(request, object, old)?;
    settings::validate(request, object, old)
}

/// Adds the usage of a create or an update to the quotas. The caller reports a refusal after [`ask_to_validate`], because
/// quotas are the last of upstream's plugins.
pub(crate) fn charge(request: &mut PluginRequest<'_>, object: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    request.run(AdmissionPlugin::ResourceQuota, |request| {
        resource_quota::validate(request, object, old)
    })
}

#[cfg(test)]
mod tests;
