//! An authorization webhook: its settings, the reviews that it gets, and the meaning of its answers. The caller sends the
//! reviews.
//!
//! Upstream: `k8s.io/apiserver/plugin/pkg/authorizer/webhook`.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use json_tree::json;
use serde::Deserialize;
use values::go;

use crate::Tree;
use crate::authn::configuration::{duplicate, invalid, required};
use crate::expression::{CompiledExpressions, ExpressionKind};
use crate::rbac::{RequestAttributes, RequirementOperator, SelectorRequirement, WebhookVerdict};
use crate::user::UserInfo;

/// The limits of upstream.
const TIMEOUT_MAX: Duration = Duration::from_secs(30);
const CONDITIONS_MAX: usize = 64;
/// Characters of a reason that are kept, which bounds the size of a cache of answers.
const REASON_CHARS_MAX: usize = 1024;

/// The settings of a webhook.
#[derive(Clone, Debug)]
pub struct AuthorizationWebhookConfig {
    /// The name of the authorizer.
    pub name: String,
    /// Kubeconfig with the address and the credentials.
    pub kubeconfig: PathBuf,
    /// Time limit of a review with all its attempts.
    pub timeout: Duration,
    /// How long an answer that allows is cached.
    pub authorized_ttl: Duration,
    /// How long other answers are cached.
    pub unauthorized_ttl: Duration,
    version: String,
    denies_on_failure: bool,
    conditions: Vec<String>,
    programs: CompiledExpressions,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RawConfiguration {
    timeout: String,
    #[serde(rename = "authorizedTTL")]
    authorized_ttl: String,
    #[serde(rename = "unauthorizedTTL")]
    unauthorized_ttl: String,
    cache_authorized_requests: Option<bool>,
    cache_unauthorized_requests: Option<bool>,
    subject_access_review_version: String,
    match_condition_subject_access_review_version: String,
    failure_policy: String,
    connection_info: Tree,
    match_conditions: Option<Vec<Tree>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AccessReviewStatus {
    allowed: bool,
    denied: bool,
    reason: String,
}

impl AuthorizationWebhookConfig {
    /// The settings that decide which requests the webhook allows or denies.
    pub fn rules(&self) -> Tree {
        json!({"conditions": self.conditions, "deniesOnFailure": self.denies_on_failure})
    }

    /// Reads the field `webhook` of an authorizer. The result is valid only if no error was added.
    pub(super) fn read(name: &str, tree: &Tree, path: &str, errors: &mut Vec<String>) -> Option<Self> {
        if tree.is_null() {
            errors.push(required(path, "required when type=Webhook"));
            return None;
        }

        let written = RawConfiguration::deserialize(tree)
            .map_err(|error| errors.push(format!("{path}: {error}")))
            .ok()?;

        let mut time = |field: &str, text: &str| {
            let time = values::duration::parse(if text.is_empty() { "0s" } else { text });
            let time = time.ok().and_then(|time| Duration::try_from(time).ok());

            errors.extend(
                time.is_none()
                    .then(|| invalid(&format!("{path}.{field}"), text, "must be a time such as 3s")),
            );

            time.filter(|time| !time.is_zero())
        };

        let authorized = time("authorizedTTL", &written.authorized_ttl).unwrap_or(Duration::from_secs(300));

        let unauthorized =
            time("unauthorizedTTL", &written.unauthorized_ttl).unwrap_or(Duration::from_secs(30));

        let timeout = time("timeout", &written.timeout).filter(|timeout| *timeout <= TIMEOUT_MAX);

        if timeout.is_none() {
            errors.push(invalid(
                &format!("{path}.timeout"),
                &written.timeout,
                "must be > 0s and <= 30s",
            ));
        }

        written.check_choices(path, errors);

        let cached = |is_cached: Option<bool>, time| {
            if is_cached == Some(false) {
                Duration::ZERO
            } else {
                time
            }
        };

        let conditions = written.match_conditions.iter().flatten();

        let mut webhook = Self {
            name: name.to_owned(),
            kubeconfig: written.kubeconfig(&format!("{path}.connectionInfo"), errors),
            timeout: timeout.unwrap_or_default(),
            authorized_ttl: cached(written.cache_authorized_requests, authorized),
            unauthorized_ttl: cached(written.cache_unauthorized_requests, unauthorized),
            version: written.subject_access_review_version.clone(),
            denies_on_failure: written.failure_policy == "Deny",
            conditions: conditions
                .map(|one| one["expression"].as_str().unwrap_or_default().to_owned())
                .collect(),
            programs: CompiledExpressions::default(),
        };

        webhook.compile(&format!("{path}.matchConditions"), errors);
        Some(webhook)
    }

    fn compile(&mut self, path: &str, errors: &mut Vec<String>) {
        let count = self.conditions.len();
        let mut seen = BTreeSet::new();

        if count > CONDITIONS_MAX {
            return errors.push(format!(
                "{path}: Too many: {count}: must have at most {CONDITIONS_MAX} items"
            ));
        }

        for (at, source) in self.conditions.iter().enumerate() {
            let path = format!("{path}[{at}].expression");

            if source.trim().is_empty() {
                errors.push(required(&path, ""));
            } else if !seen.insert(source) {
                errors.push(duplicate(&path, source));
            } else if let Err(why) = self.programs.add(ExpressionKind::MatchCondition, source) {
                errors.push(invalid(&path, source, &why));
            }
        }
    }

    /// Returns the SubjectAccessReview for a request in JSON.
    ///
    /// # Errors
    /// The match conditions decide without the webhook: one is false, or none is false and one fails.
    pub fn review(&self, user: &UserInfo, attributes: &RequestAttributes) -> Result<String, WebhookVerdict> {
        let mut spec = specification(user, attributes);
        let mut errors = Vec::new();

        for source in &self.conditions {
            match self
                .programs
                .evaluate(ExpressionKind::MatchCondition, source, &spec)
            {
                Ok(Tree::Bool(true)) => {}
                Ok(Tree::Bool(false)) => return Err(WebhookVerdict::default()),
                Ok(_) => errors.push(format!(
                    "cel evaluation error: expression '{source}' must return a boolean"
                )),
                Err(why) => errors.push(format!("cel evaluation error: {why}")),
            }
        }

        if !errors.is_empty() {
            return Err(self.failure(&go::aggregate(&errors)));
        }

        if self.version == "v1beta1" {
            spec["group"] = spec["groups"].take();
        }

        omit_empty(&mut spec);
        let version = format!("authorization.k8s.io/{}", self.version);
        let status = json!({"allowed": false});

        Ok(json!({"kind": "SubjectAccessReview", "apiVersion": version, "metadata": {}, "spec": spec, "status": status})
            .to_string())
    }

    /// Returns what the failure policy makes of an error.
    pub fn failure(&self, why: &str) -> WebhookVerdict {
        let error = format!("authorization webhook {}: {why}", go::quote(&self.name));

        WebhookVerdict {
            denied: self.denies_on_failure,
            ..WebhookVerdict::failed(error)
        }
    }

    /// Reads an answer of the webhook.
    ///
    /// # Errors
    /// It is no SubjectAccessReview.
    pub fn verdict(&self, answer: &Tree) -> Result<WebhookVerdict, String> {
        if answer
            .get("kind")
            .is_some_and(|kind| kind != "SubjectAccessReview")
            || !answer["status"].is_object()
        {
            return Err("the answer is not a SubjectAccessReview with a status".to_owned());
        }

        let AccessReviewStatus {
            allowed,
            denied,
            reason,
        } = AccessReviewStatus::deserialize(&answer["status"]).map_err(|error| error.to_string())?;

        if allowed && denied {
            return Ok(WebhookVerdict::failed(
                "webhook subject access review returned both allow and deny response",
            ));
        }

        Ok(WebhookVerdict {
            allowed,
            denied,
            reason: reason.chars().take(REASON_CHARS_MAX).collect(),
            error: String::new(),
        })
    }
}

impl RawConfiguration {
    fn check_choices(&self, path: &str, errors: &mut Vec<String>) {
        let mut choice = |field: &str, value: &str, known: &[&str]| {
            if value.is_empty() {
                errors.push(required(&format!("{path}.{field}"), ""));
            } else if !known.contains(&value) {
                let known = known
                    .iter()
                    .map(|name| go::quote(name))
                    .collect::<Vec<_>>()
                    .join(", ");

                errors.push(format!(
                    "{path}.{field}: Unsupported value: {}: supported values: {known}",
                    go::quote(value)
                ));
            }
        };

        choice(
            "subjectAccessReviewVersion",
            &self.subject_access_review_version,
            &["v1", "v1beta1"],
        );

        let version = &self.match_condition_subject_access_review_version;

        if !version.is_empty() || self.match_conditions.as_ref().is_some_and(|all| !all.is_empty()) {
            choice("matchConditionSubjectAccessReviewVersion", version, &["v1"]);
        }

        choice("failurePolicy", &self.failure_policy, &["NoOpinion", "Deny"]);

        // kube-apiserver refuses InClusterConfig too.
        choice(
            "connectionInfo.type",
            self.connection_info["type"].as_str().unwrap_or_default(),
            &["KubeConfigFile"],
        );
    }

    fn kubeconfig(&self, path: &str, errors: &mut Vec<String>) -> PathBuf {
        let file = self.connection_info["kubeConfigFile"]
            .as_str()
            .unwrap_or_default();

        if !file.starts_with('/') {
            errors.push(invalid(
                &format!("{path}.kubeConfigFile"),
                file,
                "must be an absolute path",
            ));
        }

        file.into()
    }
}

/// The spec of a review as match conditions see it, with the empty fields.
fn specification(user: &UserInfo, attributes: &RequestAttributes) -> Tree {
    let mut spec = json!({"user": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});

    let RequestAttributes {
        verb,
        namespace,
        group,
        version,
        resource,
        subresource,
        name,
        path,
        ..
    } = attributes;

    if !attributes.is_resource {
        spec["nonResourceAttributes"] = json!({"verb": verb, "path": path});
        return spec;
    }

    spec["resourceAttributes"] = json!({
        "namespace": namespace, "verb": verb, "group": group, "version": version, "resource": resource,
        "subresource": subresource, "name": name,
    });

    for (field, requirements) in [
        ("fieldSelector", &attributes.fields),
        ("labelSelector", &attributes.labels),
    ] {
        if !requirements.is_empty() {
            spec["resourceAttributes"][field] =
                json!({"requirements": Tree::from_iter(requirements.iter().map(requirement))});
        }
    }

    spec
}

fn requirement(
    SelectorRequirement {
        key,
        operator,
        values,
    }: &SelectorRequirement,
) -> Tree {
    let operator = match operator {
        RequirementOperator::Equals | RequirementOperator::In => "In",
        RequirementOperator::NotEquals | RequirementOperator::NotIn => "NotIn",
        RequirementOperator::Exists => "Exists",
        RequirementOperator::DoesNotExist => "DoesNotExist",
    };

    json!({"key": key, "operator": operator, "values": values})
}

/// Removes the fields that Go does not write.
fn omit_empty(tree: &mut Tree) {
    let Tree::Object(fields) = tree else { return };

    fields.retain(|_, value| match value {
        Tree::String(text) => !text.is_empty(),
        Tree::Array(items) => !items.is_empty(),
        Tree::Object(fields) => !fields.is_empty(),
        other => !other.is_null(),
    });

    fields
        .get_mut("resourceAttributes")
        .into_iter()
        .for_each(omit_empty);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(more: Tree) -> Result<AuthorizationWebhookConfig, String> {
        let mut tree = json!({
            "timeout": "3s", "subjectAccessReviewVersion": "v1", "failurePolicy": "Deny",
            "matchConditionSubjectAccessReviewVersion": "v1",
            "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": "/hook"},
        });

        tree.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());

        let mut errors = Vec::new();
        let webhook = AuthorizationWebhookConfig::read("hook", &tree, "w", &mut errors);
        webhook.filter(|_| errors.is_empty()).ok_or(errors.join("; "))
    }

    fn conditions(sources: &[&str]) -> Tree {
        json!({"matchConditions": Tree::from_iter(sources.iter().map(|source| json!({"expression": source})))})
    }

    #[test]
    fn settings_are_checked() {
        let webhook = read(json!({"authorizedTTL": "0s", "cacheUnauthorizedRequests": false})).unwrap();

        assert_eq!(
            (
                webhook.authorized_ttl.as_secs(),
                webhook.unauthorized_ttl.as_secs()
            ),
            (300, 0)
        );

        for (more, part) in [
            (
                json!({"timeout": "31s"}),
                "w.timeout: Invalid value: \"31s\": must be > 0s and <= 30s",
            ),
            (json!({"authorizedTTL": "-1s"}), "w.authorizedTTL: Invalid value"),
            (
                json!({"failurePolicy": "Allow"}),
                "supported values: \"NoOpinion\", \"Deny\"",
            ),
            (
                json!({"connectionInfo": {"type": "InClusterConfig"}}),
                "w.connectionInfo.type: Unsupported",
            ),
            (conditions(&["request.usr == ''"]), "undefined field 'usr'"),
            (conditions(&["request.user"]), "must evaluate to bool"),
            (
                conditions(&["true", "true"]),
                "w.matchConditions[1].expression: Duplicate value",
            ),
        ] {
            let why = read(more).expect_err(part);
            assert!(why.contains(part), "{why}");
        }
    }

    #[test]
    fn match_conditions_select_the_requests() {
        let user = UserInfo::new("una", &["team"]);
        let pods = RequestAttributes::resource("get", "", "pods").in_namespace("a");
        let review = |more: Tree| read(more).unwrap().review(&user, &pods);

        assert!(
            review(conditions(&[
                "request.resourceAttributes.namespace == 'a'",
                "'team' in request.groups"
            ]))
            .is_ok()
        );

        let failing = "request.nonResourceAttributes.path == '/'";

        assert_eq!(
            review(conditions(&[failing, "request.uid != ''"])),
            Err(WebhookVerdict::default())
        );

        assert!(review(conditions(&[failing, "true"])).is_err_and(|verdict| verdict.denied));

        let old: Tree =
            serde_json::from_str(&review(json!({"subjectAccessReviewVersion": "v1beta1"})).unwrap()).unwrap();

        let attributes = json!({"namespace": "a", "verb": "get", "version": "*", "resource": "pods"});

        assert_eq!(
            old["spec"],
            json!({"user": "una", "group": ["team"], "resourceAttributes": attributes})
        );
    }
}
