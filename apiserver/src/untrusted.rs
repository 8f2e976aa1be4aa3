//! The parsers of untrusted input outside of objects, for fuzzing: text in, a
//! plain result out.
//!
//! The request chain calls the same parsers. None may panic, and every refusal
//! must be a Status that the client can get. Objects and patches are parsed by
//! the schema crate, which is public.

use crate::handlers::registry::ContinueToken;
use crate::resources::encoding::negotiate::{self, OfferedMedia};
use crate::resources::encoding::yaml;
use crate::resources::request;
use crate::resources::request::options::{DeleteOptions, ListOptions, WriteOptions, WriteVerb};
use crate::resources::request::query::QueryParams;
use crate::resources::status::ApiError;
use schema::Tree;

/// Parses a query string.
pub fn query(raw: &str) -> Vec<(String, String)> {
    QueryParams::parse(raw).pairs().to_vec()
}

/// The target of a request line: verb, group, version, namespace, resource, name, subresource.
pub fn request(method: &str, path: &str, raw_query: &str) -> [String; 7] {
    let info = request::info::parse(method, path, &QueryParams::parse(raw_query)).attributes;

    [
        info.verb,
        info.group,
        info.version,
        info.namespace,
        info.resource,
        info.name,
        info.subresource,
    ]
}

/// Parses the options of all verbs, and returns the errors as Statuses.
pub fn options(raw_query: &str, body: &[u8], content_type: &str) -> Vec<Tree> {
    let query = QueryParams::parse(raw_query);
    let format = || negotiate::body_format(content_type);
    let patch = negotiate::patch_type(content_type).map(WriteVerb::Patch);

    let writes = [
        Some(WriteVerb::Create),
        Some(WriteVerb::Update),
        patch.as_ref().ok().copied(),
    ];

    let mut refused: Vec<ApiError> = Vec::new();

    refused.extend(
        writes
            .into_iter()
            .flatten()
            .filter_map(|verb| WriteOptions::parse(&query, verb).err()),
    );

    refused.extend(
        [true, false]
            .into_iter()
            .filter_map(|watch| ListOptions::parse(&query, watch).err()),
    );

    refused.extend(DeleteOptions::parse(&query, body, format).err());
    refused.extend(patch.err());
    refused.iter().map(ApiError::status).collect()
}

/// The media type chosen for an Accept header; `None` if none is acceptable.
pub fn accepted(accept: &str) -> Option<&'static str> {
    let offer = OfferedMedia {
        table: true,
        partial: true,
        partial_list: true,
        watch: true,
    };

    negotiate::route_accepts(accept, true).ok()?;

    negotiate::negotiate(accept, offer)
        .ok()
        .map(|accepted| accepted.format.media_type())
}

/// The revision and key at which a continue token resumes.
///
/// # Errors
/// Returns the text for the client.
pub fn continue_token(text: &str) -> Result<(i64, String), String> {
    ContinueToken::decode(text).map(|token| (token.revision, token.start))
}

/// The continue token for a revision and a key.
pub fn continue_token_of(revision: i64, start: &str) -> String {
    ContinueToken {
        revision,
        start: start.to_owned(),
        passed: None,
    }
    .encode()
}

/// Encodes a YAML document.
pub fn yaml_of(tree: &Tree) -> String {
    yaml::encode(tree)
}
