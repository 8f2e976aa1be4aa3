//! Admission webhooks: calls the servers that MutatingWebhookConfigurations and ValidatingWebhookConfigurations
//! name. Mutating webhooks are called one after the other, validating ones at the same time.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/webhook/mutating`,
//! `k8s.io/apiserver/pkg/admission/plugin/webhook/validating`.

mod fail_open;
mod hook;
mod review;

use super::expression::{ExpressionError, ExpressionInputs, VariableValues};
use super::form::{self, ReviewedForm};
use super::self_repair;
use crate::config_files::AdmissionManifests;
use crate::filters::audit::redact;
use crate::filters::metrics::admission::{WebhookCall, WebhookOutcome};
use crate::remote::{WebhookCredentials, WebhookError};
use crate::resources::catalog::ConversionCache;
use crate::resources::clock;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::options::AdmissionPlugin;
use crate::state::reviewers::{
    AdmissionPhase, AdmissionReviewer, ReinvocationContext, ReviewedWrite, WriteTarget,
};
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use hook::{AdmissionWebhook, WebhookSource};
use json_tree::json;
use kinds::gates::GatedBehavior;
use mvcc::View;
use review::AdmissionResponse;
use schema::Tree;
use schema::go::quote;
use std::time::Instant;

/// The API group of the configurations.
const GROUP: &str = "admissionregistration.k8s.io";
/// Prefix of the audit annotations about changes by mutating webhooks.
const MUTATED: &str = "mutation.webhook.admission.k8s.io";
/// Prefix of those about webhooks that did not answer and whose failure was ignored.
const FAILED_OPEN: &str = "failed-open";
/// The audit annotation of a webhook that a copy of a cluster does not call.
const NOT_CALLED: &str = "not-called";

/// The webhooks of a cluster.
pub(crate) struct AdmissionWebhooks {
    mutating: WebhookSource,
    validating: WebhookSource,
}

impl AdmissionWebhooks {
    pub(crate) fn new(credentials: &WebhookCredentials, manifests: &AdmissionManifests) -> Self {
        Self {
            mutating: WebhookSource::new(
                "mutatingwebhookconfigurations",
                &["mutatingwebhookconfigurations.admissionregistration.k8s.io"],
                manifests.mutating_webhooks.clone(),
                credentials.mutating.clone(),
            ),
            validating: WebhookSource::new(
                "validatingwebhookconfigurations",
                &["validatingwebhookconfigurations.admissionregistration.k8s.io"],
                manifests.validating_webhooks.clone(),
                credentials.validating.clone(),
            ),
        }
    }
}

/// What happened to the call of one webhook.
enum CallOutcome {
    /// The webhook is not called about this object, or its failure is ignored.
    Skipped,
    Answered(AdmissionResponse),
}

/// One call of a webhook.
struct WebhookInvocation<'a> {
    hook: &'a AdmissionWebhook,
    /// Its place among all webhooks, for audit annotations.
    index: usize,
    /// 1 when the webhook is called again.
    round: usize,
    mutates: bool,
}

/// Whether a webhook may be called about a write.
fn concern(source: &WebhookSource, target: &WriteTarget<'_>) -> bool {
    let gates = target.cluster.catalog.gates;
    let is_hidden = self_repair::is_review(target) && gates.enables(GatedBehavior::HideReviewsFromWebhooks);

    if is_hidden || self_repair::is_system_lease(target) {
        return false;
    }

    let hooks = source.eligible(target);
    hooks.iter().any(|hook| hook.kind(target).is_some())
}

impl AdmissionReviewer for AdmissionWebhooks {
    fn is_configured(&self, view: &View, phase: AdmissionPhase) -> bool {
        match phase {
            AdmissionPhase::Mutating => self.mutating.exists(view),
            AdmissionPhase::Validating => self.validating.exists(view),
        }
    }

    fn mutates(&self, target: &WriteTarget<'_>) -> bool {
        target
            .cluster
            .server_options
            .has(AdmissionPlugin::MutatingAdmissionWebhook)
            && concern(&self.mutating, target)
    }

    fn validates(&self, target: &WriteTarget<'_>) -> bool {
        target
            .cluster
            .server_options
            .has(AdmissionPlugin::ValidatingAdmissionWebhook)
            && concern(&self.validating, target)
    }

    fn mutate<'a>(
        &'a self,
        write: &'a ReviewedWrite<'a>,
        mut object: Tree,
        old: Option<&'a Tree>,
        rounds: &'a mut ReinvocationContext,
    ) -> BoxFuture<'a, ApiResult<Tree>> {
        Box::pin(async move {
            let hooks = self.mutating.eligible(&write.target);
            let hooks: Vec<&AdmissionWebhook> = hooks.iter().collect();

            for (index, hook) in hooks.into_iter().enumerate() {
                let id = || format!("{}/{}", hook.configuration, hook.name);

                if !rounds.includes(id) {
                    continue;
                }

                let call = WebhookInvocation {
                    hook,
                    index,
                    round: rounds.number(),
                    mutates: true,
                };

                let CallOutcome::Answered(answer) = call.run(write, &object, old).await? else {
                    continue;
                };

                if !answer.allowed {
                    return Err(answer.refusal(&hook.name));
                }

                let mut changed = false;

                if let Some(operations) = &answer.patch {
                    let new = call.patched(write, &object, operations).await?;
                    call.note_patch(write, operations);
                    changed = new != object;
                    object = new;
                }

                call.note_change(write, changed);
                rounds.ran(hook.is_reinvoked, id, changed);
            }

            Ok(object)
        })
    }

    fn validate<'a>(
        &'a self,
        write: &'a ReviewedWrite<'a>,
        object: &'a Tree,
        old: Option<&'a Tree>,
    ) -> BoxFuture<'a, ApiResult<()>> {
        Box::pin(async move {
            let hooks = self.validating.eligible(&write.target);
            let hooks: Vec<&AdmissionWebhook> = hooks.iter().collect();

            let calls = hooks.into_iter().enumerate().map(|(index, hook)| {
                let call = WebhookInvocation {
                    hook,
                    index,
                    round: 0,
                    mutates: false,
                };

                call.check(write, object, old)
            });

            join_all(calls).await.into_iter().collect()
        })
    }
}

impl WebhookInvocation<'_> {
    /// Fails if the webhook refuses the object.
    async fn check(self, write: &ReviewedWrite<'_>, object: &Tree, old: Option<&Tree>) -> ApiResult<()> {
        match self.run(write, object, old).await? {
            CallOutcome::Answered(answer) if !answer.allowed => Err(answer.refusal(&self.hook.name)),
            _ => Ok(()),
        }
    }

    /// Calls the webhook if it is configured for the write.
    async fn run(
        &self,
        write: &ReviewedWrite<'_>,
        object: &Tree,
        old: Option<&Tree>,
    ) -> ApiResult<CallOutcome> {
        let Self { hook, mutates, .. } = *self;
        let metrics = write.target.cluster.metrics;

        let asked = WebhookCall {
            webhook: &hook.name,
            mutates,
            operation: write.target.operation.name(),
        };

        let translated = ConversionCache::default();

        let Some(form) = self.form(write, &translated) else {
            return Ok(CallOutcome::Skipped);
        };

        if !hook.selectors.select(write, object, old)? {
            return Ok(CallOutcome::Skipped);
        }

        let held = || write.evaluate(|| self.conditions_hold(write, form, object, old));

        match translated.complete(write.target.kind, held).await? {
            Ok(true) => {}
            Ok(false) => {
                metrics.excluded(&asked, false);
                return Ok(CallOutcome::Skipped);
            }
            Err(_) if hook.ignores_failures || fail_open::is_accepted_without(hook, write, object, old) => {
                metrics.excluded(&asked, true);
                return Ok(CallOutcome::Skipped);
            }
            Err(why) => {
                metrics.excluded(&asked, true);
                let name = form::name(write, object);

                return Err(ApiError::forbidden(
                    &write.target.kind.group_resource,
                    name,
                    why.to_string(),
                ));
            }
        }

        if let Some(why) = hook.client.refusal(write.target.cluster.services()) {
            write.notes.warn(&format!(
                "the webhook {} was not called: {why}",
                quote(&hook.name)
            ));

            write.notes.annotate(&format!("{}/{NOT_CALLED}", hook.name), why);
            return Ok(CallOutcome::Skipped);
        }

        if write.dry_run && !hook.supports_dry_run {
            let text = format!("admission webhook {} does not support dry run", quote(&hook.name));
            return Err(ApiError::BadRequest(text));
        }

        let began = Instant::now();
        let uid = clock::uid(write.target.cluster.env);
        let request = || Ok(review::request(write, form, &uid, object, old));
        let request = translated.complete(write.target.kind, request).await?;

        let why = match self.ask(write, request, &uid).await {
            Ok(answer) => {
                self.report(write, &answer);

                let answered = if answer.allowed {
                    WebhookOutcome::Allowed
                } else {
                    WebhookOutcome::Refused(answer.code())
                };

                metrics.called(&asked, answered, began.elapsed());
                return Ok(CallOutcome::Answered(answer));
            }
            Err(why) => why,
        };

        let text = format!("failed calling webhook {}: {why}", quote(&hook.name));

        if !hook.ignores_failures && !fail_open::is_accepted_without(hook, write, object, old) {
            metrics.called(&asked, WebhookOutcome::FailedClosed, began.elapsed());
            return Err(ApiError::Internal(text));
        }

        metrics.called(&asked, WebhookOutcome::FailedOpen, began.elapsed());
        tracing::warn!(configuration = %hook.configuration, "accepted a write although a webhook failed: {text}");
        let kind = if mutates { "mutation" } else { "validating" };
        let place = format!("round_{}_index_{}", self.round, self.index);

        write.notes.annotate(
            &format!("{FAILED_OPEN}.{kind}.webhook.admission.k8s.io/{place}"),
            &hook.name,
        );

        Ok(CallOutcome::Skipped)
    }

    /// How the webhook sees the objects of a write; `None` if no rule matches.
    fn form<'a>(
        &self,
        write: &ReviewedWrite<'a>,
        translated: &'a ConversionCache,
    ) -> Option<ReviewedForm<'a>> {
        self.hook
            .kind(&write.target)
            .map(|kind| ReviewedForm::new(&write.target, kind, translated))
    }

    fn conditions_hold(
        &self,
        write: &ReviewedWrite<'_>,
        form: ReviewedForm<'_>,
        object: &Tree,
        old: Option<&Tree>,
    ) -> Result<bool, ExpressionError> {
        let conditions = &self.hook.conditions;

        if conditions.is_empty() {
            return Ok(true);
        }

        let inputs = ExpressionInputs::new(write, form, object, old);

        conditions.hold(&VariableValues {
            variables: inputs.full(None, &Tree::Null),
            variables_cost: None,
        })
    }

    async fn ask(
        &self,
        write: &ReviewedWrite<'_>,
        request: Tree,
        uid: &str,
    ) -> Result<AdmissionResponse, String> {
        let hook = self.hook;
        let body = Bytes::from(review::review(hook.version, request).to_string());
        let services = write.target.cluster.services();

        let answer = hook
            .client
            .post(services, body, hook.timeout)
            .await
            .map_err(|error| match error {
                WebhookError::Configuration(_) => error.to_string(),
                WebhookError::Call(why) => format!("failed to call webhook: {why}"),
            })?;

        review::read(&answer, uid, hook.version, self.mutates)
    }

    /// Passes on the warnings and audit annotations of an answer.
    fn report(&self, write: &ReviewedWrite<'_>, answer: &AdmissionResponse) {
        answer.warnings.iter().for_each(|text| write.notes.warn(text));

        for (key, value) in &answer.annotations {
            write.notes.annotate(&format!("{}/{key}", self.hook.name), value);
        }
    }

    async fn patched(&self, write: &ReviewedWrite<'_>, object: &Tree, operations: &Tree) -> ApiResult<Tree> {
        if object.is_null() {
            return Err(ApiError::Internal(format!(
                "admission webhook {} attempted to modify the object, which is not supported for this operation",
                quote(&self.hook.name)
            )));
        }

        let translated = ConversionCache::default();
        let form = self.form(write, &translated).expect("the webhook was called");
        let patched = || review::patched(form, object, operations).map_err(ApiError::Internal);
        translated.complete(write.target.kind, patched).await
    }

    fn note_patch(&self, write: &ReviewedWrite<'_>, operations: &Tree) {
        let AdmissionWebhook {
            configuration, name, ..
        } = self.hook;

        let patch = redact::body(&write.target.kind.resource.plural, operations.clone());
        let value = json!({"configuration": configuration, "webhook": name, "patch": patch, "patchType": "JSONPatch"});

        let key = format!(
            "{}round_{}_index_{}",
            redact::PATCH_PREFIX,
            self.round,
            self.index
        );

        write.notes.annotate(&key, &value.to_string());
    }

    fn note_change(&self, write: &ReviewedWrite<'_>, mutated: bool) {
        let AdmissionWebhook {
            configuration, name, ..
        } = self.hook;

        let value = json!({"configuration": configuration, "webhook": name, "mutated": mutated});
        let place = format!("round_{}_index_{}", self.round, self.index);

        write
            .notes
            .annotate(&format!("{MUTATED}/{place}"), &value.to_string());
    }
}
