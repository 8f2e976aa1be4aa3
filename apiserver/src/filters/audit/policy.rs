//! Audit policies: which requests are recorded at which level. The first rule that matches a request decides.
//!
//! Upstream: `k8s.io/apiserver/pkg/audit/policy`.

use crate::resources::request::info::RequestInfo;
use access::UserInfo;
use schema::Tree;
use schema::decode::{YamlNumbers, yaml_file};

/// How much of a request is recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AuditLevel {
    /// Nothing.
    #[default]
    None,
    /// User, time, verb, object and response code.
    Metadata,
    /// Also the request body.
    Request,
    /// Also the response body.
    RequestResponse,
}

/// The stage of a request at which an event is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AuditStage {
    RequestReceived,
    /// The headers of a long-running response are sent.
    ResponseStarted,
    ResponseComplete,
    Panic,
}

const SHAPE: &str = "apiVersion kind metadata omitStages omitManagedFields rules{
    level users userGroups verbs namespaces nonResourceURLs omitStages omitManagedFields resources}";

/// Unknown keys here only cause a warning, because servers must continue to start with the files that they have.
const SHAPE_OF_RESOURCES: &str = "rules{resources{group resources resourceNames} *} *";

const LEVELS: [(&str, AuditLevel); 4] = [
    ("None", AuditLevel::None),
    ("Metadata", AuditLevel::Metadata),
    ("Request", AuditLevel::Request),
    ("RequestResponse", AuditLevel::RequestResponse),
];

const STAGES: [(&str, AuditStage); 4] = [
    ("RequestReceived", AuditStage::RequestReceived),
    ("ResponseStarted", AuditStage::ResponseStarted),
    ("ResponseComplete", AuditStage::ResponseComplete),
    ("Panic", AuditStage::Panic),
];

impl AuditLevel {
    pub(crate) fn name(self) -> &'static str {
        LEVELS[self as usize].0
    }
}

impl AuditStage {
    pub(crate) fn name(self) -> &'static str {
        STAGES[self as usize].0
    }
}

/// What a policy records of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AuditDecision {
    pub(crate) level: AuditLevel,
    /// Whether no event is written, by stage.
    omitted: [bool; STAGES.len()],
    pub(crate) omit_managed_fields: bool,
    /// Whether a request that succeeds has no event.
    pub(super) only_failures: bool,
}

impl AuditDecision {
    /// Whether an event is written at a stage.
    pub(crate) fn records(&self, stage: AuditStage) -> bool {
        self.level > AuditLevel::None && !self.omitted[stage as usize]
    }

    /// Adds the stages in a list to the omitted ones.
    fn omit(&mut self, stages: &Tree) -> Result<(), String> {
        for name in texts(stages) {
            let found = STAGES.iter().find(|(known, _)| *known == name);
            let (_, stage) = found.ok_or_else(|| format!("unknown stage {name:?}"))?;
            self.omitted[*stage as usize] = true;
        }

        Ok(())
    }
}

/// An `audit.k8s.io/v1` Policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AuditPolicy {
    rules: Vec<AuditRule>,
    /// Applies when no rule matches: records nothing.
    fallback: AuditDecision,
    pub(super) is_builtin: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct AuditRule {
    decision: AuditDecision,
    users: Vec<String>,
    groups: Vec<String>,
    verbs: Vec<String>,
    resources: Vec<GroupResources>,
    namespaces: Vec<String>,
    paths: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct GroupResources {
    group: String,
    resources: Vec<String>,
    names: Vec<String>,
}

/// Records the metadata of every request once, except for health checks, metrics and the reads of the status.
const DEFAULT: &str = r#"{
    "apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"],
    "rules": [
        {"level": "None", "nonResourceURLs": ["/healthz*", "/livez*", "/readyz*", "/metrics*"]},
        {"level": "None", "users": ["system:kontiki-status"], "userGroups": ["system:masters"], "verbs": ["get", "list"]},
        {"level": "Metadata"}
    ]
}"#;

impl AuditPolicy {
    /// The policy of a server that is started without one.
    pub(crate) fn builtin() -> Self {
        Self {
            is_builtin: true,
            ..Self::parse(DEFAULT).expect("the default policy is valid")
        }
    }

    /// Reads a policy in YAML or JSON. The error says what is wrong with it.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let tree = yaml_file(text, YamlNumbers::Resolved).map_err(|error| error.to_string())?;

        // With a misspelled field, a policy could record less than intended.
        values::keys::check(&tree, SHAPE).map_err(|error| error.to_string())?;

        if let Err(unknown) = values::keys::check(&tree, SHAPE_OF_RESOURCES) {
            tracing::warn!(
                unknown = unknown.to_string(),
                "ignoring fields of the audit policy"
            );
        }

        if tree["apiVersion"] != "audit.k8s.io/v1" || tree["kind"] != "Policy" {
            return Err("apiVersion and kind must be audit.k8s.io/v1 and Policy".into());
        }

        let mut fallback = AuditDecision {
            omit_managed_fields: tree["omitManagedFields"].as_bool().unwrap_or_default(),
            ..AuditDecision::default()
        };

        fallback.omit(&tree["omitStages"])?;
        let rules: Vec<&Tree> = tree["rules"].as_array().into_iter().flatten().collect();

        if rules.is_empty() {
            return Err("rules must not be empty".into());
        }

        let read =
            |(index, rule)| AuditRule::parse(rule, &fallback).map_err(|why| format!("rules[{index}]: {why}"));

        let rules = rules
            .into_iter()
            .enumerate()
            .map(read)
            .collect::<Result<_, _>>()?;

        Ok(Self {
            rules,
            fallback,
            is_builtin: false,
        })
    }

    /// Returns what is recorded of a request.
    pub(crate) fn decide(&self, user: &UserInfo, info: &RequestInfo) -> &AuditDecision {
        let rule = self.rules.iter().find(|rule| rule.matches(user, info));
        rule.map_or(&self.fallback, |rule| &rule.decision)
    }
}

impl AuditRule {
    fn parse(tree: &Tree, policy: &AuditDecision) -> Result<Self, String> {
        let name = tree["level"].as_str().unwrap_or_default();
        let level = LEVELS.iter().find(|(known, _)| *known == name);
        let mut decision = *policy;
        decision.omit(&tree["omitStages"])?;
        decision.level = level.ok_or_else(|| format!("unknown level {name:?}"))?.1;

        if let Some(omit) = tree["omitManagedFields"].as_bool() {
            decision.omit_managed_fields = omit;
        }

        let rule = Self {
            decision,
            users: texts(&tree["users"]),
            groups: texts(&tree["userGroups"]),
            verbs: texts(&tree["verbs"]),
            resources: tree["resources"]
                .as_array()
                .into_iter()
                .flatten()
                .map(GroupResources::parse)
                .collect(),
            namespaces: texts(&tree["namespaces"]),
            paths: texts(&tree["nonResourceURLs"]),
        };

        if !rule.paths.is_empty() && (!rule.resources.is_empty() || !rule.namespaces.is_empty()) {
            return Err("nonResourceURLs cannot be combined with resources or namespaces".into());
        }

        Ok(rule)
    }

    fn matches(&self, user: &UserInfo, info: &RequestInfo) -> bool {
        let any =
            |list: &[String], holds: &dyn Fn(&String) -> bool| list.is_empty() || list.iter().any(holds);

        if !any(&self.users, &|name| *name == user.name)
            || !any(&self.groups, &|group| user.in_group(group))
            || !any(&self.verbs, &|verb| *verb == info.verb)
        {
            return false;
        }

        if !self.namespaces.is_empty() || !self.resources.is_empty() {
            return info.is_resource
                && any(&self.namespaces, &|namespace| *namespace == info.namespace)
                && (self.resources.is_empty() || self.resources.iter().any(|some| some.match_(info)));
        }

        self.paths.is_empty()
            || (!info.is_resource && self.paths.iter().any(|path| path_matches(path, &info.path)))
    }
}

impl GroupResources {
    fn parse(tree: &Tree) -> Self {
        Self {
            group: tree["group"].as_str().unwrap_or_default().to_owned(),
            resources: texts(&tree["resources"]),
            names: texts(&tree["resourceNames"]),
        }
    }

    fn match_(&self, info: &RequestInfo) -> bool {
        if self.group != "*" && self.group != info.group {
            return false;
        }

        let named = self.names.is_empty() || self.names.contains(&info.name);

        let fits = |pattern: &String| {
            let (resource, subresource) = pattern
                .split_once('/')
                .map_or((pattern.as_str(), None), |(all, sub)| (all, Some(sub)));

            match (resource, subresource) {
                ("*", None) => true,
                ("*", Some(sub)) => !info.subresource.is_empty() && sub == info.subresource,
                (resource, Some("*")) => resource == info.resource,
                (resource, sub) => resource == info.resource && sub.unwrap_or_default() == info.subresource,
            }
        };

        self.resources.is_empty() || (named && self.resources.iter().any(fits))
    }
}

fn path_matches(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => path.starts_with(start),
        None => path == pattern,
    }
}

fn texts(tree: &Tree) -> Vec<String> {
    tree.as_array()
        .into_iter()
        .flatten()
        .filter_map(Tree::as_str)
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use access::rbac::RequestAttributes;

    /// A request for an object of the core group.
    fn core(verb: &str, namespace: &str, resource: &str, name: &str) -> RequestInfo {
        in_group("", verb, namespace, resource, name)
    }

    fn in_group(group: &str, verb: &str, namespace: &str, resource: &str, name: &str) -> RequestInfo {
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));

        RequestAttributes::resource(verb, group, resource)
            .subresource(subresource)
            .in_namespace(namespace)
            .named(name)
            .into()
    }

    fn get_path(path: &str) -> RequestInfo {
        RequestAttributes::path("get", path).into()
    }

    fn check(rules: &str, user: &UserInfo, request: RequestInfo, level: &str) {
        let text = format!("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules:\n{rules}");
        let policy = AuditPolicy::parse(&text).expect("a policy");

        assert_eq!(
            policy.decide(user, &request).level.name(),
            level,
            "{request:?} under {rules}"
        );
    }

    #[test]
    fn the_first_rule_that_matches_decides() {
        let rules = "
- {level: None, users: [quiet]}
- {level: Request, userGroups: [admins], verbs: [delete]}
- {level: RequestResponse, resources: [{group: '', resources: [secrets, pods/*, '*/status'], resourceNames: [a]}]}
- {level: Metadata, namespaces: [kube-system]}
- {level: Metadata, nonResourceURLs: [/api*, /version]}
";

        let user = UserInfo::new("u", &["admins"]);

        check(
            rules,
            &UserInfo::new("quiet", &[]),
            core("get", "default", "secrets", "a"),
            "None",
        );

        check(
            rules,
            &user,
            in_group("apps", "delete", "default", "deployments", "a"),
            "Request",
        );
        check(
            rules,
            &user,
            core("get", "default", "secrets", "a"),
            "RequestResponse",
        );
        check(rules, &user, core("get", "default", "secrets", "b"), "None");
        check(
            rules,
            &user,
            in_group("apps", "get", "default", "secrets", "a"),
            "None",
        );
        check(
            rules,
            &user,
            core("create", "default", "pods/exec", "a"),
            "RequestResponse",
        );

        check(
            rules,
            &user,
            core("update", "default", "services/status", "a"),
            "RequestResponse",
        );

        check(rules, &user, core("get", "kubesystem", "configmaps", "b"), "None");

        check(
            "- {level: Metadata, namespaces: [x]}",
            &user,
            core("get", "x", "configmaps", "b"),
            "Metadata",
        );

        check(rules, &user, get_path("/apis/apps"), "Metadata");
        check(rules, &user, get_path("/version"), "Metadata");
        check(rules, &user, get_path("/versions"), "None");
    }

    #[test]
    fn omitted_stages_of_policy_and_rule_are_combined() {
        let text = "{apiVersion: audit.k8s.io/v1, kind: Policy, omitStages: [RequestReceived],
            rules: [{level: Metadata, omitStages: [Panic], omitManagedFields: true}]}";

        let policy = AuditPolicy::parse(text).expect("a policy");
        let decision = policy.decide(&UserInfo::default(), &get_path("/version"));
        let recorded = STAGES.map(|(_, stage)| decision.records(stage));

        assert_eq!(
            (recorded, decision.omit_managed_fields),
            ([false, true, true, false], true)
        );
    }

    #[test]
    fn an_invalid_policy_is_refused() {
        let error = |text: &str| AuditPolicy::parse(text).expect_err("refused");

        let with = |rule: &str| {
            error(&format!(
                "{{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{rule}]}}"
            ))
        };

        assert_eq!(
            error("{apiVersion: v1, kind: Policy}"),
            "apiVersion and kind must be audit.k8s.io/v1 and Policy"
        );

        assert_eq!(
            error("{apiVersion: audit.k8s.io/v1, kind: Policy}"),
            "rules must not be empty"
        );

        assert_eq!(with("{level: All}"), "rules[0]: unknown level \"All\"");

        assert_eq!(
            with("{level: None, user: [a]}"),
            "unknown field `rules[0].user` (nearest: `users`)"
        );

        assert_eq!(
            with("{level: None, omitStages: [End]}"),
            "rules[0]: unknown stage \"End\""
        );
    }

    #[test]
    fn the_default_policy_records_all_but_probes() {
        let policy = AuditPolicy::builtin();
        let level = |request: RequestInfo| policy.decide(&UserInfo::default(), &request).level;
        assert_eq!(level(get_path("/readyz/etcd")), AuditLevel::None);
        assert_eq!(level(get_path("/version")), AuditLevel::Metadata);
        assert_eq!(
            level(core("get", "default", "secrets", "a")),
            AuditLevel::Metadata
        );
        let status = UserInfo::authenticated(access::users::STATUS, &[access::groups::MASTERS]);
        let level = |request: RequestInfo| policy.decide(&status, &request).level;
        assert_eq!(level(core("get", "default", "secrets", "a")), AuditLevel::None);
        assert_eq!(
            level(core("delete", "default", "secrets", "a")),
            AuditLevel::Metadata
        );
    }
}
