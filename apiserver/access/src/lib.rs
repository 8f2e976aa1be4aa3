//! Authentication, authorization, certificates, tokens and encryption at rest.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`authn`] | Finds the user of a request, a [`UserInfo`]. |
//! | [`rbac`], [`node`] | Decide whether a user or a node may make a request. |
//! | [`escalation`] | Keeps users from granting more permissions than they have. |
//! | [`bootstrap`] | Defines the roles and bindings of a new cluster. |
//! | [`pki`] | Issues certificates. |
//! | [`tokens`] | Signs and verifies the tokens of service accounts. |
//! | [`credential_uses`] | Records which clients still use an old authority or key. |
//! | [`seal`] | Encrypts Secrets and other stored objects. |
//! | [`private_file`], [`text_file`] | Write files with keys, and read the files that people write. |
//!
//! Start at [`authn::Authenticator`] for the user of a request, and at [`AuthorizerChain`] for its permissions.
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
pub mod tokens;
mod user;

pub use authorization::{AuthorizationWebhookConfig, AuthorizerSettings, authorizers};
pub use chain::{AuthorizationMode, AuthorizerChain, GrantScope, WebhookAuthorizer};
pub use text_file;
pub use user::{UserInfo, groups, users};

/// One Kubernetes object as a JSON tree.
pub type Tree = json_tree::Value;
