//! Authentication, authorization, certificates, tokens and encryption at rest.
//!
//! [`authn`] determines the user of a request. [`rbac`] and [`node`] determine whether that user may do what the
//! request asks for, and [`bootstrap`] defines the permissions of a new cluster. [`escalation`] keeps users from
//! granting more than they have. [`pki`] issues certificates, [`tokens`] signs and verifies tokens, and [`seal`] encrypts Secrets.
//!
//! This crate neither reads the store nor answers requests. State is passed in as pinned views and traits, time and
//! randomness as arguments.
//!
//! Upstream: `k8s.io/apiserver/pkg/authentication`, `k8s.io/apiserver/pkg/authorization`.

pub mod authn;
mod authorization;
pub mod bootstrap;
mod bootstrap_token;
mod chain;
pub mod credential_uses;
pub mod escalation;
mod expression;
pub mod node;
pub mod pki;
pub mod private_file;
pub mod rbac;
pub mod seal;
pub mod text_file;
pub mod tokens;
mod user;

pub use authorization::{AuthorizationWebhookConfig, AuthorizerSettings, authorizers};
pub use chain::{AuthorizationMode, AuthorizerChain, GrantScope, WebhookAuthorizer};
pub use user::{UserInfo, groups, users};

/// One Kubernetes object as a JSON tree.
pub type Tree = json_tree::Value;
