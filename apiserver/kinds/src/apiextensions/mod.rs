//! CustomResourceDefinitions, and the strategy of the resources that they define.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/registry`, `k8s.io/apiextensions-apiserver/pkg/apis/apiextensions`.

mod approval;
mod definition;
mod effort;
mod embedded;
mod field_path;
mod json_path;
mod keyed;
mod lists;
mod read;
mod rules;
mod status;
mod strategy;
mod validate;
mod value;

pub(crate) use json_path::JsonPath;
pub use read::{CustomDefinition, DefinitionLoader, DefinitionVersion, ScalePaths};
pub use status::{finish, mark, proceed, settle};
pub use strategy::CustomStrategy;

use crate::Strategy;

/// The finalizer that keeps a definition until its objects are deleted.
pub const CLEANUP: &str = "customresourcecleanup.apiextensions.k8s.io";

/// The annotation that groups of the Kubernetes project need.
const APPROVED: &str = "api-approved.kubernetes.io";

pub(crate) fn strategies() -> Vec<&'static dyn Strategy> {
    vec![&definition::CrdStrategy { is_preview: false }]
}

/// The strategy of definitions in the next release.
pub(crate) fn preview_strategy() -> &'static dyn Strategy {
    &definition::CrdStrategy { is_preview: true }
}
