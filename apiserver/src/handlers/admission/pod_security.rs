//! Pod Security: refuses pods that violate the level that their namespace
//! enforces, and warns about pods and templates. The standards are in the kinds
//! crate; this module reads the namespace and its pods.
//!
//! Upstream: `plugin/pkg/admission/security/podsecurity`, `k8s.io/pod-security-admission/admission`.

use super::{AdmissionOperation, PluginRequest};
use crate::resources::settings::PodSecuritySettings;
use crate::resources::status::{ApiError, ApiResult};
use kinds::pod_security::{
    self as standards, CheckedPod, SecurityLevel, SecurityPolicy, SecurityStandard, details, reasons,
    violations,
};
use kinds::{FeatureGates, Subresource, field, tree};
use schema::Tree;
use schema::go::quote;
use std::collections::{BTreeMap, HashSet};

/// Number of pods that are checked when a namespace becomes stricter, as upstream.
const PODS_MAX: usize = 3000;

pub(super) fn validate(request: &PluginRequest<'_>, object: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    if request.operation == AdmissionOperation::Delete {
        return Ok(());
    }

    let resource = &request.kind.resource;

    match (resource.group.as_str(), resource.plural.as_str()) {
        ("", "namespaces") if request.sub == Subresource::None => namespace(request, object, old),
        ("", "pods") => pod(request, object, old),
        _ if request.sub == Subresource::None => template(request, object),
        _ => Ok(()),
    }
}

fn policy_of(request: &PluginRequest<'_>, namespace: &str) -> Option<SecurityPolicy> {
    let entry = request.view.find("namespaces", "", namespace)?;
    let defaults = request.context.server.settings.load().pod_security.defaults;

    Some(SecurityPolicy::with_defaults(
        entry.object.labels.iter().map(|(key, value)| (&**key, &**value)),
        defaults,
    ))
}

/// Whether the settings exempt a pod or a template. The audit log says why.
fn is_exempt(request: &PluginRequest<'_>, namespace: &str, pod: &Tree) -> bool {
    let settings = request.context.server.settings.load();

    let PodSecuritySettings {
        exempt_namespaces,
        exempt_users,
        exempt_runtime_classes,
        ..
    } = &settings.pod_security;

    let reasons = [
        ("namespace", exempt_namespaces.contains(namespace)),
        ("user", exempt_users.contains(&request.context.user.name)),
        (
            "runtimeClass",
            exempt_runtime_classes.contains(tree::str_at(pod, "spec.runtimeClassName")),
        ),
    ];

    let reason = reasons.into_iter().find(|(_, applies)| *applies);

    reason
        .inspect(|(reason, _)| annotate(request, "exempt", (*reason).to_owned()))
        .is_some()
}

fn annotate(request: &PluginRequest<'_>, key: &str, value: String) {
    request
        .context
        .annotations
        .add(vec![(format!("pod-security.kubernetes.io/{key}"), value)]);
}

/// The message about an object that violates a standard which is not enforced.
fn would_violate(
    request: &PluginRequest<'_>,
    standard: SecurityStandard,
    subject: &CheckedPod<'_>,
) -> Option<String> {
    let broken = violations(request.context.catalog.gates, standard, subject);

    (!broken.is_empty()).then(|| {
        format!(
            "would violate PodSecurity {}: {}",
            quote(&standard.to_string()),
            details(&broken)
        )
    })
}

fn audit(request: &PluginRequest<'_>, policy: &SecurityPolicy, subject: &CheckedPod<'_>) {
    if !policy.errors.is_empty() {
        annotate(
            request,
            "error",
            format!("Failed to parse policy: {}", field::summary(&policy.errors)),
        );
    }

    if let Some(text) = would_violate(request, policy.audit, subject) {
        annotate(request, "audit-violations", text);
    }
}

fn pod(request: &PluginRequest<'_>, pod: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    if matches!(
        request.sub,
        Subresource::Status | Subresource::Binding | Subresource::Eviction
    ) {
        return Ok(());
    }

    let namespace = tree::str_at(pod, "metadata.namespace");

    let Some(policy) = policy_of(request, namespace) else {
        return Ok(());
    };

    if old.is_some_and(|old| !standards::is_significant(pod, old)) || is_exempt(request, namespace, pod) {
        return Ok(());
    }

    let subject = CheckedPod::of(pod);

    if policy.enforce.level != SecurityLevel::Privileged {
        annotate(request, "enforce-policy", policy.enforce.to_string());
    }

    audit(request, &policy, &subject);
    let broken = violations(request.context.catalog.gates, policy.enforce, &subject);

    if broken.is_empty() {
        warn(request, &policy, &subject);
        return Ok(());
    }

    let text = format!(
        "violates PodSecurity {}: {}",
        quote(&policy.enforce.to_string()),
        details(&broken)
    );

    Err(ApiError::forbidden(
        &request.kind.group_resource,
        tree::str_at(pod, "metadata.name"),
        text,
    ))
}

/// Objects with pod templates only get warnings; their pods are refused when they are created.
fn template(request: &PluginRequest<'_>, object: &Tree) -> ApiResult<()> {
    let resource = &request.kind.resource;

    let path = match (resource.group.as_str(), resource.plural.as_str()) {
        ("", "podtemplates") => "template",
        ("", "replicationcontrollers")
        | ("apps", "replicasets" | "deployments" | "statefulsets" | "daemonsets")
        | ("batch", "jobs") => "spec.template",
        ("batch", "cronjobs") => "spec.jobTemplate.spec.template",
        _ => return Ok(()),
    };

    let namespace = tree::str_at(object, "metadata.namespace");

    if let Some(policy) = policy_of(request, namespace)
        && let Some(template) = tree::at(object, path)
        && !is_exempt(request, namespace, template)
    {
        let subject = CheckedPod::of(template);
        audit(request, &policy, &subject);
        warn(request, &policy, &subject);
    }

    Ok(())
}

fn warn(request: &PluginRequest<'_>, policy: &SecurityPolicy, subject: &CheckedPod<'_>) {
    if let Some(text) = would_violate(request, policy.warn, subject) {
        request.context.warnings.add(text);
    }
}

/// Validates the labels of a namespace. If it becomes stricter, warnings name the pods that violate the new level.
fn namespace(request: &PluginRequest<'_>, new: &Tree, old: Option<&Tree>) -> ApiResult<()> {
    let settings = request.context.server.settings.load_full();

    let PodSecuritySettings {
        defaults,
        exempt_namespaces,
        ..
    } = &settings.pod_security;

    let policy_of = |namespace: &Tree| {
        SecurityPolicy::with_defaults(tree::entries_at(namespace, "metadata.labels"), *defaults)
    };

    let policy = policy_of(new);
    let before = old.map(policy_of);

    let known = before
        .as_ref()
        .is_some_and(|before| before.errors == policy.errors);

    let name = tree::str_at(new, "metadata.name");

    if !policy.errors.is_empty() && !known {
        return Err(ApiError::invalid("", "Namespace", name, &policy.errors));
    }

    if exempt_namespaces.contains(name) {
        if policy
            .enforce
            .asks_more_than(before.map_or(defaults.enforce, |before| before.enforce))
        {
            let name = quote(name);
            let standard = policy.enforce;

            let text = format!(
                "namespace {name} is exempt from Pod Security, and the policy (enforce={standard}) will be ignored"
            );

            request.context.warnings.add(text);
        }
    } else if before.is_some_and(|before| policy.enforce.asks_more_than(before.enforce)) {
        for text in warnings_about_pods(request, name, policy.enforce)? {
            request.context.warnings.add(text);
        }
    }

    Ok(())
}

fn warnings_about_pods(
    request: &PluginRequest<'_>,
    namespace: &str,
    standard: SecurityStandard,
) -> ApiResult<Vec<String>> {
    let mut pods = pods_of(request, namespace)?;
    let settings = request.context.server.settings.load_full();

    pods.retain(|pod| {
        !settings
            .pod_security
            .exempt_runtime_classes
            .contains(tree::str_at(pod, "spec.runtimeClassName"))
    });

    Ok(describe(
        request.context.catalog.gates,
        &pods,
        namespace,
        standard,
    ))
}

/// The warnings about the first pods of a list that violate a standard.
fn describe(gates: FeatureGates, pods: &[Tree], namespace: &str, standard: SecurityStandard) -> Vec<String> {
    let mut by_reason: BTreeMap<String, Vec<&str>> = BTreeMap::new();

    for pod in pods.iter().take(PODS_MAX) {
        let broken = violations(gates, standard, &CheckedPod::of(pod));

        if !broken.is_empty() {
            by_reason
                .entry(reasons(&broken))
                .or_default()
                .push(tree::str_at(pod, "metadata.name"));
        }
    }

    let mut warnings = Vec::new();

    if pods.len() > PODS_MAX {
        let total = pods.len();

        warnings.push(format!(
            "new PodSecurity enforce level only checked against the first {PODS_MAX} of {total} existing pods"
        ));
    }

    if !by_reason.is_empty() {
        let namespace = quote(namespace);
        let standard = quote(&standard.to_string());

        warnings.push(format!(
            "existing pods in namespace {namespace} violate the new PodSecurity enforce level {standard}"
        ));
    }

    let mut named: Vec<String> = by_reason
        .into_iter()
        .map(|(reason, pods)| format!("{}: {reason}", some_of(&pods)))
        .collect();

    named.sort();
    warnings.extend(named);
    warnings
}

/// The first pod by name, and the number of others.
fn some_of(pods: &[&str]) -> String {
    let first = pods.iter().min().copied().unwrap_or_default();

    match pods.len() {
        0 | 1 => first.to_owned(),
        2 => format!("{first} (and 1 other pod)"),
        count => format!("{first} (and {} other pods)", count - 1),
    }
}

/// The pods of a namespace, starting with one pod of each controller.
fn pods_of(request: &PluginRequest<'_>, namespace: &str) -> ApiResult<Vec<Tree>> {
    let Some(kind) = request.context.catalog.find("", "v1", "pods") else {
        return Ok(Vec::new());
    };

    let entries = request.view.list("pods", Some(namespace), None);
    let pods = entries.map(|entry| request.context.server.codec.tree(kind, entry, entry.revision));
    Ok(distinct_first(pods.collect::<ApiResult<_>>()?))
}

fn distinct_first(pods: Vec<Tree>) -> Vec<Tree> {
    let mut seen: HashSet<String> = HashSet::new();
    let mut first = Vec::new();
    let mut others = Vec::new();

    for pod in pods {
        let owners = tree::list_at(&pod, "metadata.ownerReferences").iter();

        let controller = owners
            .filter(|owner| tree::bool_at(owner, "controller") == Some(true))
            .map(|owner| tree::str_at(owner, "uid"))
            .next();

        let is_new = controller.is_none_or(|uid| seen.insert(uid.to_owned()));
        if is_new { first.push(pod) } else { others.push(pod) }
    }

    first.extend(others);
    first
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn of_too_many_pods_one_of_each_controller_is_checked_first() {
        let pod = |name: &str, spec: Tree| json!({"metadata": {"name": name, "ownerReferences": [{"controller": true, "uid": &name[..1]}]}, "spec": spec});
        let mut pods = vec![pod("a", json!({})); PODS_MAX];

        pods.extend([
            pod("a-last", json!({"hostIPC": true})),
            pod("b", json!({"hostPID": true})),
        ]);

        let standard = SecurityPolicy::of([("pod-security.kubernetes.io/enforce", "baseline")]).enforce;

        assert_eq!(
            describe(FeatureGates::default(), &distinct_first(pods), "n", standard),
            [
                "new PodSecurity enforce level only checked against the first 3000 of 3002 existing pods",
                "existing pods in namespace \"n\" violate the new PodSecurity enforce level \"baseline:latest\"",
                "b: host namespaces",
            ]
        );
    }

    #[test]
    fn several_pods_are_summarized() {
        assert_eq!(some_of(&["b"]), "b");
        assert_eq!(some_of(&["b", "a"]), "a (and 1 other pod)");
        assert_eq!(some_of(&["b", "a", "c"]), "a (and 2 other pods)");
    }
}
