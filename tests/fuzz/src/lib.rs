//! Fuzz targets for everything that is decoded from disk, members and clients. Each target is a function that accepts
//! any bytes.
//!
//! A target asserts properties: nothing panics, accepted input can be encoded and decoded again, and two ways to the
//! same result agree. Three drivers run the targets: ordinary tests with the corpus, a bounded number of seeded
//! mutations, and libFuzzer (`tests/fuzz/run TARGET SECONDS`). FOUND.md lists the bugs that they have found.
//!
//! Start at [`TARGETS`]. A new decoder gets a function in the module of its source ([`objects`], [`patches`], [`clients`],
//! [`nodes`] or [`members`]), a row in that table, and a first input in the [`corpus`].
//!
//! The generators of [`growth`] build large inputs from a seed instead, and measure what they cost.

#![allow(missing_docs, reason = "used by the fuzzer and the tests of this crate only")]

pub mod cel;
pub mod chain;
pub mod clients;
pub mod corpus;
pub mod dictionary;
mod document;
pub mod grow;
pub mod growth;
pub mod members;
pub mod mutate;
pub mod nodes;
pub mod objects;
pub mod patches;
pub mod structured;

#[derive(Debug)]
pub struct FuzzTarget {
    /// The name of the target and of its corpus.
    pub name: &'static str,
    /// Panics if a property does not hold.
    pub run: fn(&[u8]),
}

const fn target(name: &'static str, run: fn(&[u8])) -> FuzzTarget {
    FuzzTarget { name, run }
}

/// All targets, the most important first: input of any client comes before input of members and disks.
pub const TARGETS: &[FuzzTarget] = &[
    target("chain", chain::chain),
    target("grown_objects", grow::objects),
    target("json", objects::json),
    target("body_json", objects::body_json),
    target("protobuf", objects::protobuf),
    target("patch_strategic", patches::strategic),
    target("apply", patches::apply),
    target("body_yaml", objects::body_yaml),
    target("update", objects::update),
    target("patch_json", patches::json),
    target("patch_merge", patches::merge),
    target("managed_fields", patches::managed_fields),
    target("yaml", objects::yaml),
    target("label_selector", clients::label_selector),
    target("field_selector", clients::field_selector),
    target("cel", cel::expression),
    target("options", clients::options),
    target("request_line", clients::request_line),
    target("continue_token", clients::continue_token),
    target("token", clients::token),
    target("certificate", clients::certificate),
    target("certificate_request", clients::certificate_request),
    target("scalars", objects::scalars),
    target("dns", nodes::dns),
    target("backend_response", nodes::backend_response),
    target("spdy", nodes::spdy),
    target("channels", nodes::channels),
    target("log_line", nodes::log_line),
    target("frames", members::frames),
    target("log_entry", members::log_entry),
    target("commands", members::commands),
    target("peer_requests", members::peer_requests),
    target("snapshot", members::snapshot),
    target("snapshot_records", members::snapshot_records),
];

pub fn target_named(name: &str) -> Option<&'static FuzzTarget> {
    TARGETS.iter().find(|target| target.name == name)
}
