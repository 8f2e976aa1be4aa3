//! Anonymous requests: requests without a credential.
//!
//! Upstream: `k8s.io/apiserver/pkg/authentication/request/anonymous`.

use serde::{Deserialize, Serialize};

/// The configuration of anonymous requests. By default they are allowed on every path; the roles then limit what they
/// may do.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AnonymousAuthConfig {
    /// Whether anonymous requests are allowed at all.
    pub enabled: bool,
    /// If not empty, anonymous requests are allowed only for these paths.
    #[serde(default)]
    pub conditions: Vec<AnonymousAuthCondition>,
}

/// A condition that allows anonymous requests.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct AnonymousAuthCondition {
    /// The complete path without the query.
    pub path: String,
}

impl Default for AnonymousAuthConfig {
    fn default() -> AnonymousAuthConfig {
        AnonymousAuthConfig {
            enabled: true,
            conditions: Vec::new(),
        }
    }
}

impl AnonymousAuthConfig {
    /// Returns whether a request for `path` may be anonymous.
    pub fn allows(&self, path: &str) -> bool {
        let named = self.conditions.iter().any(|condition| condition.path == path);
        self.enabled && (self.conditions.is_empty() || named)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_limit_anonymous_requests_to_paths() {
        let check = |enabled: bool, paths: &[&str], path: &str, want: bool| {
            let conditions = paths
                .iter()
                .map(|path| AnonymousAuthCondition {
                    path: (*path).to_owned(),
                })
                .collect();

            assert_eq!(
                AnonymousAuthConfig { enabled, conditions }.allows(path),
                want,
                "{enabled} {paths:?} {path}"
            );
        };

        check(true, &[], "/api", true);
        check(false, &[], "/livez", false);
        check(true, &["/livez", "/readyz"], "/readyz", true);
        check(true, &["/livez"], "/livez/ping", false);
        check(true, &["/livez"], "/api", false);
    }
}
