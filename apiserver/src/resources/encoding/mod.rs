//! Response encoding: content negotiation, the encoding of objects in each format, and HTTP responses.
//!
//! Upstream: `k8s.io/apiserver/pkg/endpoints/handlers/responsewriters`.

pub(crate) mod cache;
pub(crate) mod forms;
pub(crate) mod frames;
mod indented;
pub(crate) mod layout;
mod lean;
pub(crate) mod negotiate;
pub(crate) mod protobuf;
pub(crate) mod render;
pub(crate) mod reply;
pub(crate) mod versions;
pub(crate) mod yaml;
