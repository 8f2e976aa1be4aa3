//! `AuthenticationConfiguration`: the issuers whose tokens are accepted, and the paths that are open to anonymous
//! requests.
//!
//! The file has upstream's format (`apiserver.config.k8s.io/v1`), and errors in it are reported with upstream's
//! messages.
//!
//! Upstream: `k8s.io/apiserver/pkg/apis/apiserver/validation`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use values::go::quote;

use super::AnonymousAuthConfig;
use crate::Tree;
use crate::expression::{CompiledExpressions, ExpressionKind};
use crate::user;

const GROUP: &str = "apiserver.config.k8s.io";
const KIND: &str = "AuthenticationConfiguration";
/// The versions of the file, which have the same fields.
const VERSIONS: [&str; 3] = ["v1", "v1beta1", "v1alpha1"];
/// Maximum number of issuers, as in upstream.
const ISSUERS_MAX: usize = 64;

const SHAPE: &str = "apiVersion kind anonymous{enabled conditions{path}} jwt{
    issuer{url discoveryURL certificateAuthority audiences audienceMatchPolicy egressSelectorType}
    claimValidationRules{claim requiredValue expression message} userValidationRules{expression message}
    claimMappings{username{claim prefix expression} groups{claim prefix expression} uid{claim expression}
        extra{key valueExpression}}}";

const UNVERIFIED: &str = "claims.email_verified must be used in claimMappings.username.expression or \
    claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email is used in \
    claimMappings.username.expression";

const MATCH_ANY: &str = "MatchAny";

/// The content of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AuthenticationConfiguration {
    api_version: String,
    kind: String,
    /// The issuers of accepted tokens.
    #[serde(default)]
    pub jwt: Vec<JwtConfiguration>,
    /// The limits of anonymous requests. If missing, they are allowed on every path.
    #[serde(default)]
    pub anonymous: Option<AnonymousAuthConfig>,
}

/// An issuer, with the rules that turn the claims of its tokens into a user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JwtConfiguration {
    /// The issuer.
    pub issuer: IssuerConfiguration,
    #[serde(default)]
    pub(crate) claim_validation_rules: Vec<ClaimValidationRule>,
    pub(crate) claim_mappings: ClaimMappings,
    #[serde(default)]
    pub(crate) user_validation_rules: Vec<UserValidationRule>,
}

/// An issuer of tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct IssuerConfiguration {
    /// The value of `iss` in its tokens. The documents of the issuer are below this URL.
    pub url: String,
    /// The URL of the discovery document, if it is not below `url`.
    #[serde(default, rename = "discoveryURL")]
    pub discovery_url: Option<String>,
    /// PEM certificates of the authorities that may sign the issuer's server certificate. If empty, the host's
    /// authorities are used.
    #[serde(default)]
    pub certificate_authority: String,
    /// The accepted audiences. A token must have at least one of them.
    #[serde(default)]
    pub audiences: Vec<String>,
    /// `MatchAny` or empty. It must be set if there are several audiences.
    #[serde(default)]
    pub(crate) audience_match_policy: String,
    /// Has no effect, because the server has no egress proxy.
    #[serde(default)]
    pub(crate) egress_selector_type: String,
}

/// A condition on the claims: a claim with a fixed value, or an expression.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct ClaimValidationRule {
    #[serde(default)]
    pub(crate) claim: String,
    #[serde(default)]
    pub(crate) required_value: String,
    #[serde(default)]
    pub(crate) expression: String,
    /// The error message for an expression that is false.
    #[serde(default)]
    pub(crate) message: String,
}

/// The claims that become the attributes of the user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct ClaimMappings {
    pub(crate) username: PrefixedClaim,
    #[serde(default)]
    pub(crate) groups: PrefixedClaim,
    #[serde(default)]
    pub(crate) uid: ClaimOrExpression,
    #[serde(default)]
    pub(crate) extra: Vec<ExtraMapping>,
}

/// A claim whose values get a prefix, or an expression.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct PrefixedClaim {
    #[serde(default)]
    pub(crate) claim: String,
    #[serde(default)]
    pub(crate) prefix: Option<String>,
    #[serde(default)]
    pub(crate) expression: String,
}

/// A claim, or an expression.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct ClaimOrExpression {
    #[serde(default)]
    pub(crate) claim: String,
    #[serde(default)]
    pub(crate) expression: String,
}

/// An additional attribute of the user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct ExtraMapping {
    /// Has the form `DOMAIN/NAME`.
    pub(crate) key: String,
    #[serde(default)]
    pub(crate) value_expression: String,
}

/// A condition on the user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct UserValidationRule {
    #[serde(default)]
    pub(crate) expression: String,
    /// The error message for an expression that is false.
    #[serde(default)]
    pub(crate) message: String,
}

/// The reason why a configuration file is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigurationError {
    /// The file does not have the expected fields.
    #[error("{0}")]
    Shape(String),
    /// The file has another kind or version.
    #[error("no kind {} is registered for version {} of configuration files", quote(.kind), quote(.version))]
    Kind {
        /// Value of `kind` in the file.
        kind: String,
        /// Value of `apiVersion` in the file.
        version: String,
    },
    /// Values in the file are not valid. There is one message per value.
    #[error("{}", list(.0))]
    Invalid(Vec<String>),
}

fn list(errors: &[String]) -> String {
    values::go::aggregate(errors)
}

impl AuthenticationConfiguration {
    /// Reads and validates a file. `own_issuers` are the issuers of this server, which the file must not contain.
    pub fn read(
        tree: &Tree,
        own_issuers: &[&str],
    ) -> Result<AuthenticationConfiguration, ConfigurationError> {
        check_kind(tree, KIND)?;
        values::keys::check(tree, SHAPE).map_err(|error| ConfigurationError::Shape(error.to_string()))?;
        let read = AuthenticationConfiguration::deserialize(tree);
        let configuration = read.map_err(|error| ConfigurationError::Shape(error.to_string()))?;
        let errors = configuration.errors(own_issuers);

        if errors.is_empty() {
            Ok(configuration)
        } else {
            Err(ConfigurationError::Invalid(errors))
        }
    }

    fn errors(&self, own_issuers: &[&str]) -> Vec<String> {
        if self.jwt.len() > ISSUERS_MAX {
            return vec![format!(
                "jwt: Too many: {}: must have at most {ISSUERS_MAX} items",
                self.jwt.len()
            )];
        }

        let mut errors = Vec::new();
        let mut urls = BTreeSet::new();
        let mut discovery_urls = BTreeSet::new();

        for (at, jwt) in self.jwt.iter().enumerate() {
            let path = format!("jwt[{at}]");
            jwt.check(&path, own_issuers, &mut errors);
            let issuer = &jwt.issuer;

            if !urls.insert(&issuer.url) {
                errors.push(duplicate(&format!("{path}.issuer.url"), &issuer.url));
            }

            if let Some(url) = issuer.discovery_url.as_ref().filter(|url| !url.is_empty())
                && !discovery_urls.insert(url)
            {
                errors.push(duplicate(&format!("{path}.issuer.discoveryURL"), url));
            }
        }

        if let Some(anonymous) = self.anonymous.as_ref().filter(|anonymous| !anonymous.enabled)
            && !anonymous.conditions.is_empty()
        {
            let paths: Vec<Tree> = anonymous
                .conditions
                .iter()
                .map(|one| json_tree::json!({"Path": one.path}))
                .collect();

            errors.push(format!(
                "anonymous.conditions: Invalid value: {}: enabled should be set to true when conditions are defined",
                Tree::from(paths)
            ));
        }

        errors
    }
}

/// Checks the kind and the version of a configuration file.
pub(crate) fn check_kind(tree: &Tree, kind: &str) -> Result<(), ConfigurationError> {
    if !tree.is_object() {
        return Err(ConfigurationError::Shape("empty config data".to_owned()));
    }

    let text = |key: &str| tree[key].as_str().unwrap_or_default();

    let version = text("apiVersion")
        .split_once('/')
        .filter(|(group, _)| *group == GROUP);

    if text("kind") == kind && version.is_some_and(|(_, version)| VERSIONS.contains(&version)) {
        return Ok(());
    }

    Err(ConfigurationError::Kind {
        kind: text("kind").to_owned(),
        version: text("apiVersion").to_owned(),
    })
}

impl JwtConfiguration {
    fn check(&self, path: &str, own_issuers: &[&str], errors: &mut Vec<String>) {
        self.issuer.check(&format!("{path}.issuer"), own_issuers, errors);
        self.check_claim_rules(&format!("{path}.claimValidationRules"), errors);

        self.claim_mappings
            .check(&format!("{path}.claimMappings"), errors);

        self.compile(path, errors);
        self.check_email(path, errors);
        let mut seen = BTreeSet::new();

        for (at, rule) in self.user_validation_rules.iter().enumerate() {
            let path = format!("{path}.userValidationRules[{at}].expression");

            if rule.expression.is_empty() {
                errors.push(required(&path, ""));
            } else if !seen.insert(&rule.expression) {
                errors.push(duplicate(&path, &rule.expression));
            }
        }
    }

    /// Compiles the expressions. Those with errors are left out, so that their evaluation fails.
    pub(crate) fn compile(&self, path: &str, errors: &mut Vec<String>) -> CompiledExpressions {
        let mappings = &self.claim_mappings;
        let mut programs = CompiledExpressions::default();

        let mut add = |place, field: &str, source: &str| {
            if !source.is_empty()
                && let Err(why) = programs.add(place, source)
            {
                errors.push(invalid(&format!("{path}.{field}"), source, &why));
            }
        };

        add(
            ExpressionKind::ClaimMapping,
            "claimMappings.username.expression",
            &mappings.username.expression,
        );

        add(
            ExpressionKind::ClaimMapping,
            "claimMappings.groups.expression",
            &mappings.groups.expression,
        );

        add(
            ExpressionKind::ClaimMapping,
            "claimMappings.uid.expression",
            &mappings.uid.expression,
        );

        for (at, extra) in mappings.extra.iter().enumerate() {
            add(
                ExpressionKind::ClaimMapping,
                &format!("claimMappings.extra[{at}].valueExpression"),
                &extra.value_expression,
            );
        }

        for (at, rule) in self.claim_validation_rules.iter().enumerate() {
            add(
                ExpressionKind::ClaimRule,
                &format!("claimValidationRules[{at}].expression"),
                &rule.expression,
            );
        }

        for (at, rule) in self.user_validation_rules.iter().enumerate() {
            add(
                ExpressionKind::UserRule,
                &format!("userValidationRules[{at}].expression"),
                &rule.expression,
            );
        }

        programs
    }

    /// Some issuers let users enter any address, so an address alone must not name a user.
    fn check_email(&self, path: &str, errors: &mut Vec<String>) {
        let name = &self.claim_mappings.username.expression;

        let extra = self
            .claim_mappings
            .extra
            .iter()
            .map(|extra| &extra.value_expression);

        let rules = self.claim_validation_rules.iter().map(|rule| &rule.expression);

        let is_verified = extra
            .chain(rules)
            .chain([name])
            .any(|source| selects(source, "email_verified"));

        if selects(name, "email") && !is_verified {
            errors.push(invalid(
                &format!("{path}.claimMappings.username.expression"),
                name,
                UNVERIFIED,
            ));
        }
    }

    fn check_claim_rules(&self, path: &str, errors: &mut Vec<String>) {
        let mut claims = BTreeSet::new();
        let mut expressions = BTreeSet::new();

        for (at, rule) in self.claim_validation_rules.iter().enumerate() {
            let path = format!("{path}[{at}]");

            match (rule.claim.is_empty(), rule.expression.is_empty()) {
                (false, false) => {
                    errors.push(invalid(
                        &path,
                        &rule.claim,
                        "claim and expression can't both be set",
                    ));
                }
                (true, true) => errors.push(required(&path, "claim or expression is required")),
                (false, true) => {
                    if !rule.message.is_empty() {
                        let path = format!("{path}.message");

                        errors.push(invalid(
                            &path,
                            &rule.message,
                            "may not be specified when claim is set",
                        ));
                    }

                    if !claims.insert(&rule.claim) {
                        errors.push(duplicate(&format!("{path}.claim"), &rule.claim));
                    }
                }
                (true, false) => {
                    if !rule.required_value.is_empty() {
                        let why = "may not be specified when expression is set";

                        errors.push(invalid(
                            &format!("{path}.requiredValue"),
                            &rule.required_value,
                            why,
                        ));
                    }

                    if !expressions.insert(&rule.expression) {
                        errors.push(duplicate(&format!("{path}.expression"), &rule.expression));
                    }
                }
            }
        }
    }
}

impl IssuerConfiguration {
    fn check(&self, path: &str, own_issuers: &[&str], errors: &mut Vec<String>) {
        let url_path = format!("{path}.url");

        if self.url.is_empty() {
            errors.push(required(&url_path, ""));
        } else {
            check_url(&self.url, &url_path, own_issuers, errors);
        }

        if let Some(url) = self.discovery_url.as_deref().filter(|url| !url.is_empty()) {
            let path = format!("{path}.discoveryURL");

            if self.url.trim_end_matches('/') == url.trim_end_matches('/') && !self.url.is_empty() {
                errors.push(invalid(&path, url, "discoveryURL must be different from URL"));
            }

            check_url(url, &path, &[], errors);
        }

        self.check_audiences(path, errors);

        if !matches!(
            self.egress_selector_type.as_str(),
            "" | "controlplane" | "cluster"
        ) {
            let why = "egress selector must be either controlplane or cluster";

            errors.push(invalid(
                &format!("{path}.egressSelectorType"),
                &self.egress_selector_type,
                why,
            ));
        }
    }

    fn check_audiences(&self, path: &str, errors: &mut Vec<String>) {
        let audiences = format!("{path}.audiences");

        if self.audiences.is_empty() {
            return errors.push(required(
                &audiences,
                &format!("at least one {audiences} is required"),
            ));
        }

        let mut seen = BTreeSet::new();

        for (at, audience) in self.audiences.iter().enumerate() {
            let path = format!("{audiences}[{at}]");

            if audience.is_empty() {
                errors.push(required(&path, ""));
            }

            if !seen.insert(audience) {
                errors.push(duplicate(&path, audience));
            }
        }

        let policy = &self.audience_match_policy;

        let why = match (self.audiences.len(), policy.as_str()) {
            (_, MATCH_ANY) | (1, "") => return,
            (1, _) => "audienceMatchPolicy must be empty or MatchAny for single audience",
            _ => "audienceMatchPolicy must be MatchAny for multiple audiences",
        };

        errors.push(invalid(&format!("{path}.audienceMatchPolicy"), policy, why));
    }
}

/// Whether an expression contains `claims.CLAIM` or `claims.?CLAIM`.
fn selects(source: &str, claim: &str) -> bool {
    source
        .split("claims")
        .skip(1)
        .filter_map(|rest| rest.trim_start().strip_prefix('.'))
        .any(|rest| {
            let mut words = rest
                .trim_start_matches(['?', ' '])
                .split(|c: char| !c.is_alphanumeric() && c != '_');

            words.next() == Some(claim)
        })
}

fn check_url(url: &str, path: &str, own_issuers: &[&str], errors: &mut Vec<String>) {
    let mut refuse = |why: &str| errors.push(invalid(path, url, why));

    if own_issuers.contains(&url) {
        refuse(&format!(
            "URL must not overlap with disallowed issuers: [{}]",
            own_issuers.join(" ")
        ));
    }

    let (rest, fragment) = url.split_once('#').unwrap_or((url, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (scheme, rest) = rest.split_once("://").unwrap_or(("", rest));
    let authority = rest.split('/').next().unwrap_or_default();

    if scheme != "https" {
        refuse("URL scheme must be https");
    }

    if authority.contains('@') {
        refuse("URL must not contain a username or password");
    }

    if !query.is_empty() {
        refuse("URL must not contain a query");
    }

    if !fragment.is_empty() {
        refuse("URL must not contain a fragment");
    }

    if url.parse::<http::Uri>().is_err() {
        refuse("not a URL");
    }
}

impl ClaimMappings {
    fn check(&self, path: &str, errors: &mut Vec<String>) {
        self.username.check(&format!("{path}.username"), errors);

        if self.username.claim.is_empty() && self.username.expression.is_empty() {
            errors.push(required(
                &format!("{path}.username"),
                "claim or expression is required",
            ));
        }

        self.groups.check(&format!("{path}.groups"), errors);

        if !self.uid.claim.is_empty() && !self.uid.expression.is_empty() {
            errors.push(invalid(
                &format!("{path}.uid"),
                "",
                "claim and expression can't both be set",
            ));
        }

        let mut seen = BTreeSet::new();

        for (at, mapping) in self.extra.iter().enumerate() {
            let path = format!("{path}.extra[{at}]");
            mapping.check(&path, errors);

            if !seen.insert(&mapping.key) {
                errors.push(duplicate(&format!("{path}.key"), &mapping.key));
            } else if mapping.value_expression.is_empty() {
                errors.push(required(&format!("{path}.valueExpression"), ""));
            }
        }
    }
}

impl PrefixedClaim {
    fn check(&self, path: &str, errors: &mut Vec<String>) {
        match (self.claim.is_empty(), self.expression.is_empty(), &self.prefix) {
            (false, false, _) => {
                errors.push(invalid(path, "", "claim and expression can't both be set"));
            }
            (true, false, Some(prefix)) => {
                let why = "may not be specified when expression is set";
                errors.push(invalid(&format!("{path}.prefix"), prefix, why));
            }
            (false, true, None) => {
                let why = "prefix is required when claim is set. It can be set to an empty string to disable prefixing";
                errors.push(required(&format!("{path}.prefix"), why));
            }
            _ => {}
        }
    }
}

impl ExtraMapping {
    fn check(&self, path: &str, errors: &mut Vec<String>) {
        let path = format!("{path}.key");
        let (domain, name) = self.key.split_once('/').unwrap_or((&self.key, ""));

        if self.key.is_empty() {
            errors.push(required(&path, ""));
        } else if !user::is_dns_subdomain(domain) || name.is_empty() {
            errors.push(invalid(
                &path,
                &self.key,
                "must be a domain-prefixed path (such as \"acme.io/foo\")",
            ));
        }

        if self.key.to_lowercase() != self.key {
            errors.push(invalid(&path, &self.key, "must be lowercase"));
        }

        let reserved = |suffix: &str| domain == suffix || domain.ends_with(&format!(".{suffix}"));

        if self.key.contains('/') && (reserved("kubernetes.io") || reserved("k8s.io")) {
            let why = "k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use";
            errors.push(invalid(&path, &self.key, why));
        }
    }
}

/// `PATH: Invalid value: "VALUE": WHY`.
pub(crate) fn invalid(path: &str, value: &str, why: &str) -> String {
    format!("{path}: Invalid value: {}: {why}", quote(value))
}

/// `PATH: Required value: WHY`.
pub(crate) fn required(path: &str, why: &str) -> String {
    if why.is_empty() {
        format!("{path}: Required value")
    } else {
        format!("{path}: Required value: {why}")
    }
}

/// `PATH: Duplicate value: "VALUE"`.
pub(crate) fn duplicate(path: &str, value: &str) -> String {
    format!("{path}: Duplicate value: {}", quote(value))
}

#[cfg(test)]
mod tests;
