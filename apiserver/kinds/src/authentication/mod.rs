//! Kinds of the authentication.k8s.io group. Their objects are requests: they are validated and answered, but
//! not stored.
//!
//! Upstream: `pkg/registry/authentication`.

use json_tree::Value;

use crate::field::FieldErrors;
use crate::tree::str_at;
use crate::{ResourceDescriptor, Strategy, Subresource};

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![&TokenReviewStrategy, &SelfSubjectReviewStrategy]
}

struct TokenReviewStrategy;

impl Strategy for TokenReviewStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("authentication.k8s.io", "v1", "tokenreviews")
    }

    fn bad_request(&self, obj: &Value) -> Option<String> {
        str_at(obj, "spec.token")
            .is_empty()
            .then(|| "token is required for TokenReview in authentication".to_owned())
    }

    fn validate(&self, _obj: &Value) -> FieldErrors {
        FieldErrors::new()
    }

    fn validate_update(&self, _sub: Subresource, _new: &Value, _old: &Value) -> FieldErrors {
        FieldErrors::new()
    }
}

struct SelfSubjectReviewStrategy;

impl Strategy for SelfSubjectReviewStrategy {
    fn resource(&self) -> &'static ResourceDescriptor {
        crate::resource!("authentication.k8s.io", "v1", "selfsubjectreviews")
    }

    fn validate(&self, _obj: &Value) -> FieldErrors {
        FieldErrors::new()
    }

    fn validate_update(&self, _sub: Subresource, _new: &Value, _old: &Value) -> FieldErrors {
        FieldErrors::new()
    }
}
