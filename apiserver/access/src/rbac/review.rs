//! SubjectAccessReview and SelfSubjectRulesReview: converts the spec into the attributes of a request, and the decision
//! into the status. The spec has been validated before.
//!
//! Upstream: `pkg/registry/authorization`.

use json_tree::{Map, json};
use values::go;

use super::{
    AuthorizationDecision, BindingItem, PolicyRule, RequestAttributes, RequirementOperator, RuleResolver,
    SelectorRequirement, missing_role,
};
use crate::Tree;
use crate::user::{UserInfo, node_identity};

/// The request that a review asks about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessReviewSpec {
    /// The user of the request.
    pub user: UserInfo,
    /// The attributes of the request.
    pub attributes: RequestAttributes,
    /// Errors of the selectors, for `status.evaluationError`.
    pub errors: Vec<String>,
}

/// Reads the spec of a SubjectAccessReview or LocalSubjectAccessReview. For a SelfSubjectAccessReview, the user is
/// `requester`.
pub fn specification(spec: &Tree, requester: Option<&UserInfo>) -> AccessReviewSpec {
    let user = requester.cloned().unwrap_or_else(|| UserInfo {
        name: text(spec, "user"),
        uid: text(spec, "uid"),
        groups: strings(&spec["groups"]),
        extra: spec["extra"]
            .as_object()
            .map(|extra| {
                extra
                    .iter()
                    .map(|(key, values)| (key.clone(), strings(values)))
                    .collect()
            })
            .unwrap_or_default(),
    });

    let resource = &spec["resourceAttributes"];

    if !resource.is_object() {
        let path = &spec["nonResourceAttributes"];
        let attributes = RequestAttributes::path(&text(path, "verb"), &text(path, "path"));

        return AccessReviewSpec {
            user,
            attributes,
            errors: Vec::new(),
        };
    }

    let mut errors = Vec::new();

    let fields = selector(
        &resource["fieldSelector"],
        "fieldSelector",
        &mut errors,
        parse_fields,
        field_requirement,
    );

    let labels = selector(
        &resource["labelSelector"],
        "labelSelector",
        &mut errors,
        parse_labels,
        label_requirement,
    );

    let version = match text(resource, "version") {
        version if version.is_empty() => "*".to_owned(),
        version => version,
    };

    let attributes = RequestAttributes {
        verb: text(resource, "verb"),
        is_resource: true,
        namespace: text(resource, "namespace"),
        group: text(resource, "group"),
        version,
        resource: text(resource, "resource"),
        subresource: text(resource, "subresource"),
        name: text(resource, "name"),
        path: String::new(),
        fields,
        labels,
    };

    AccessReviewSpec {
        user,
        attributes,
        errors,
    }
}

/// Returns the status of a SubjectAccessReview.
pub fn status(specification: &AccessReviewSpec, decision: &AuthorizationDecision) -> Tree {
    let mut status = Map::new();
    status.insert("allowed".into(), decision.is_allowed().into());

    if decision.is_denied() {
        status.insert("denied".into(), true.into());
    }

    let reason = decision.reason();

    if !reason.is_empty() {
        status.insert("reason".into(), reason.into());
    }

    let errors: Vec<&str> = decision
        .error()
        .into_iter()
        .chain(specification.errors.iter().map(String::as_str))
        .collect();

    if !errors.is_empty() {
        status.insert("evaluationError".into(), errors.join("; ").into());
    }

    Tree::Object(status)
}

/// All rules of a user in a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserRules {
    /// The rules in the order in which they are checked.
    pub rules: Vec<PolicyRule>,
    /// Errors of bindings whose role was not found.
    pub errors: Vec<String>,
    /// Whether an authorizer cannot list the requests that it allows.
    pub incomplete: bool,
}

/// Returns the rules that apply to `user` in `namespace`. The node authorizer cannot list what it allows.
pub fn rules_for(roles: &dyn RuleResolver, user: &UserInfo, namespace: &str) -> UserRules {
    let mut resolved = UserRules::default();

    if node_identity(user).is_some() {
        resolved.incomplete = true;

        resolved
            .errors
            .push("node authorizer does not support user rule resolution".to_owned());
    }

    roles.visit(user, namespace, &mut |found| {
        match found {
            BindingItem::Rule { rule, .. } => resolved.rules.push(rule.clone()),
            BindingItem::Missing { kind, name } => resolved.errors.push(missing_role(kind, name)),
        }

        true
    });

    resolved
}

/// Returns the status of a SelfSubjectRulesReview.
pub fn rules_review_status(roles: &dyn RuleResolver, user: &UserInfo, namespace: &str) -> Tree {
    let resolved = rules_for(roles, user, namespace);
    let mut resource_rules: Vec<Tree> = Vec::new();
    let mut path_rules: Vec<Tree> = Vec::new();

    for rule in &resolved.rules {
        if !rule.resources.is_empty() {
            resource_rules.push(
                PolicyRule {
                    non_resource_urls: Vec::new(),
                    ..rule.clone()
                }
                .to_tree(),
            );
        }

        if !rule.non_resource_urls.is_empty() {
            path_rules.push(json!({"verbs": rule.verbs, "nonResourceURLs": rule.non_resource_urls}));
        }
    }

    let mut status = json!({
        "resourceRules": resource_rules,
        "nonResourceRules": path_rules,
        "incomplete": resolved.incomplete,
    });

    if !resolved.errors.is_empty() {
        status["evaluationError"] = go::aggregate(&resolved.errors).into();
    }

    status
}

/// Reads a selector of the spec. Requirements that cannot be parsed are left out, so that the review asks for more
/// objects rather than fewer.
fn selector(
    tree: &Tree,
    name: &str,
    errors: &mut Vec<String>,
    parse: fn(&str) -> Option<Vec<SelectorRequirement>>,
    requirement: fn(&Tree) -> Option<SelectorRequirement>,
) -> Vec<SelectorRequirement> {
    let raw = text(tree, "rawSelector");

    let listed = tree["requirements"]
        .as_array()
        .map(Vec::as_slice)
        .unwrap_or_default();

    let (found, complete) = if listed.is_empty() {
        match parse(&raw) {
            Some(found) => (found, true),
            None => (Vec::new(), false),
        }
    } else {
        let found: Vec<SelectorRequirement> = listed.iter().filter_map(requirement).collect();
        let complete = found.len() == listed.len();
        (found, complete)
    };

    if !complete {
        let how = if found.is_empty() {
            "ignored"
        } else {
            "partially ignored"
        };

        errors.push(format!("spec.resourceAttributes.{name} {how} due to parse error"));
    }

    found
}

/// Parses a field selector such as `a=b,c!=d`. Returns `None` if it is malformed.
pub fn parse_fields(raw: &str) -> Option<Vec<SelectorRequirement>> {
    let terms = raw.split(',').filter(|term| !term.is_empty());

    terms
        .map(|term| {
            let (key, operator, value) = [
                ("!=", RequirementOperator::NotEquals),
                ("==", RequirementOperator::Equals),
                ("=", RequirementOperator::Equals),
            ]
            .into_iter()
            .find_map(|(sign, operator)| term.split_once(sign).map(|(key, value)| (key, operator, value)))?;

            Some(SelectorRequirement {
                key: key.to_owned(),
                operator,
                values: vec![value.to_owned()],
            })
        })
        .collect()
}

/// Parses a label selector. Returns `None` if it is malformed.
pub fn parse_labels(raw: &str) -> Option<Vec<SelectorRequirement>> {
    split_terms(raw).into_iter().map(parse_label_term).collect()
}

/// Splits a selector at the commas outside of parentheses.
fn split_terms(raw: &str) -> Vec<&str> {
    let mut depth = 0_i32;
    let mut terms = Vec::new();
    let mut start = 0;

    for (at, ch) in raw.char_indices() {
        match ch {
            '(' => depth += 1,
            ')' => depth -= 1,
            ',' if depth == 0 => {
                terms.push(raw[start..at].trim());
                start = at + 1;
            }
            _ => {}
        }
    }

    terms.push(raw[start..].trim());
    if terms == [""] { Vec::new() } else { terms }
}

fn parse_label_term(term: &str) -> Option<SelectorRequirement> {
    let make = |key: &str, operator, values: Vec<String>| {
        is_label_key(key).then(|| SelectorRequirement {
            key: key.to_owned(),
            operator,
            values,
        })
    };

    if let Some(key) = term.strip_prefix('!') {
        return make(key.trim(), RequirementOperator::DoesNotExist, Vec::new());
    }

    for (sign, operator) in [
        ("!=", RequirementOperator::NotEquals),
        ("==", RequirementOperator::Equals),
        ("=", RequirementOperator::Equals),
    ] {
        if let Some((key, value)) = term.split_once(sign) {
            let value = value.trim();
            return is_label_value(value).then(|| make(key.trim(), operator, vec![value.to_owned()]))?;
        }
    }

    let mut words = term.splitn(2, char::is_whitespace);
    let key = words.next()?;

    let Some(rest) = words.next().map(str::trim) else {
        return make(key, RequirementOperator::Exists, Vec::new());
    };

    let (operator, set) = match (rest.strip_prefix("in"), rest.strip_prefix("notin")) {
        (Some(set), _) => (RequirementOperator::In, set),
        (_, Some(set)) => (RequirementOperator::NotIn, set),
        _ => return None,
    };

    let set = set.trim().strip_prefix('(')?.strip_suffix(')')?;
    let values: Vec<String> = set.split(',').map(|value| value.trim().to_owned()).collect();

    values
        .iter()
        .all(|value| is_label_value(value))
        .then(|| make(key, operator, values))?
}

fn is_label_key(key: &str) -> bool {
    match key.split_once('/') {
        Some((prefix, name)) => {
            crate::user::is_dns_subdomain(prefix) && !name.is_empty() && is_label_value(name)
        }
        None => !key.is_empty() && is_label_value(key),
    }
}

fn is_label_value(value: &str) -> bool {
    let inner = value
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));

    let ends = |edge: Option<u8>| edge.is_none_or(|byte| byte.is_ascii_alphanumeric());
    value.len() <= 63 && inner && ends(value.bytes().next()) && ends(value.bytes().last())
}

fn field_requirement(tree: &Tree) -> Option<SelectorRequirement> {
    let values = strings(&tree["values"]);

    let operator = match (tree["operator"].as_str()?, values.len()) {
        ("In", 1) => RequirementOperator::Equals,
        ("NotIn", 1) => RequirementOperator::NotEquals,
        _ => return None,
    };

    Some(SelectorRequirement {
        key: text(tree, "key"),
        operator,
        values,
    })
}

fn label_requirement(tree: &Tree) -> Option<SelectorRequirement> {
    let values = strings(&tree["values"]);

    let operator = match (tree["operator"].as_str()?, values.is_empty()) {
        ("In", false) => RequirementOperator::In,
        ("NotIn", false) => RequirementOperator::NotIn,
        ("Exists", true) => RequirementOperator::Exists,
        ("DoesNotExist", true) => RequirementOperator::DoesNotExist,
        _ => return None,
    };

    let key = text(tree, "key");

    is_label_key(&key).then_some(SelectorRequirement {
        key,
        operator,
        values,
    })
}

fn text(tree: &Tree, field: &str) -> String {
    tree[field].as_str().unwrap_or_default().to_owned()
}

fn strings(tree: &Tree) -> Vec<String> {
    let items = tree.as_array().map(Vec::as_slice).unwrap_or_default();
    items.iter().filter_map(Tree::as_str).map(str::to_owned).collect()
}
