//! Writes responses, in three steps:
//!
//! 1. [`negotiate`] chooses the format from the header `Accept`.
//! 2. [`render`] encodes objects, lists and watch events in that format, with [`protobuf`] and [`yaml`]. [`layout`] encodes a
//!    list one item after the other.
//! 3. [`reply`] adds the headers and compresses the body.
//!
//! Many clients ask for the same encoding of an object, so [`forms`], [`frames`] and [`versions`] keep results in a [`cache`].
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
