//! Kinds of the authentication.k8s.io group. Their objects are requests: they are validated and answered, but
//! not stored.
//!
//! Upstream: `pkg/registry/authentication`.

use json_tree::Value;

use crate::field::Errors;
use crate::tree::str_at;
use crate::{Resource, Strategy, Subresource};

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![&TokenReviews, &SelfSubjectReviews]
}

struct TokenReviews;

impl Strategy for TokenReviews {
    fn resource(&self) -> &'static Resource {
        crate::resource!("authentication.k8s.io", "v1", "tokenreviews")
    }

    fn bad_request(&self, obj: &Value) -> Option<String> {
        str_at(obj, "spec.token")
            .is_empty()
            .then(|| "token is required for TokenReview in authentication".to_owned())
    }

    fn validate(&self, _obj: &Value) -> Errors {
        Errors::new()
    }

    fn validate_update(&self, _sub: Subresource, _new: &Value, _old: &Value) -> Errors {
        Errors::new()
    }
}

struct SelfSubjectReviews;

impl Strategy for SelfSubjectReviews {
    fn resource(&self) -> &'static Resource {
        crate::resource!("authentication.k8s.io", "v1", "selfsubjectreviews")
    }

    fn validate(&self, _obj: &Value) -> Errors {
        Errors::new()
    }

    fn validate_update(&self, _sub: Subresource, _new: &Value, _old: &Value) -> Errors {
        Errors::new()
    }
}
