//! Content negotiation: chooses the representation of the answer and reads the
//! format of the body. Pure functions of header texts; never encodes anything.
//!
//! Upstream: `k8s.io/apiserver/pkg/endpoints/handlers/negotiation`.

use crate::resources::status::{ApiError, ApiResult};

/// The serialization format of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum MediaFormat {
    /// `application/json`.
    Json,
    /// `application/yaml`.
    Yaml,
    /// `application/vnd.kubernetes.protobuf`.
    Protobuf,
}

/// The type of object that a client requests with the parameter `as`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ResponseShape {
    /// The object itself.
    Full,
    /// A Table; true for `v1beta1`.
    Table(bool),
    /// PartialObjectMetadata; true for `v1beta1`.
    Partial(bool),
    /// PartialObjectMetadataList; true for `v1beta1`.
    PartialList(bool),
}

impl ResponseShape {
    /// Whether only the metadata of objects is shown.
    pub fn is_metadata(self) -> bool {
        matches!(self, Self::Partial(_) | Self::PartialList(_))
    }
}

/// The representation of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AcceptedMedia {
    pub format: MediaFormat,
    pub shape: ResponseShape,
    /// Whether to indent JSON.
    pub pretty: bool,
}

/// Compact JSON, the fallback for errors.
pub const PLAIN: AcceptedMedia = AcceptedMedia {
    format: MediaFormat::Json,
    shape: ResponseShape::Full,
    pretty: false,
};

/// Media types of objects, in the order of error messages.
pub const OBJECT_TYPES: &str = "application/json, application/yaml, application/vnd.kubernetes.protobuf";

/// Media types of watches, in the order of error messages.
pub const STREAM_TYPES: &str =
    "application/json;stream=watch, application/vnd.kubernetes.protobuf;stream=watch";

/// The representations that an endpoint offers.
#[derive(Clone, Copy, Debug)]
pub struct OfferedMedia {
    /// Whether it supports `as=Table`.
    pub table: bool,
    /// Whether it supports `as=PartialObjectMetadata`.
    pub partial: bool,
    /// Whether it supports `as=PartialObjectMetadataList`.
    pub partial_list: bool,
    /// Whether the request is a watch.
    pub watch: bool,
}

impl OfferedMedia {
    /// The representations of a Status.
    pub const STATUS: Self = Self {
        table: false,
        partial: false,
        partial_list: false,
        watch: false,
    };
}

impl MediaFormat {
    pub fn media_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Yaml => "application/yaml",
            Self::Protobuf => "application/vnd.kubernetes.protobuf",
        }
    }

    fn from_media_type(text: &str) -> Option<Self> {
        let known = [Self::Json, Self::Protobuf, Self::Yaml];

        known
            .into_iter()
            .find(|format| format.media_type() == text || format.media_type().eq_ignore_ascii_case(text))
    }
}

/// The first check of an `Accept` header, which ignores parameters. Upstream's
/// router makes it and has its own error text.
pub fn route_accepts(accept: &str, listable: bool) -> ApiResult<()> {
    if accept.is_empty() || first_format(accept).is_some() {
        return Ok(());
    }

    let known = |clause: &str| {
        let media = clause.split(';').next().unwrap_or_default().trim();

        media == "*/*"
            || MediaFormat::from_media_type(media).is_some_and(|format| format.media_type() == media)
    };

    if accept.split(',').any(known) {
        return Ok(());
    }

    let types = if listable {
        format!("{OBJECT_TYPES}, {STREAM_TYPES}")
    } else {
        OBJECT_TYPES.to_owned()
    };

    Err(ApiError::NoRepresentation(types))
}

/// The format that a header without parameters begins with, as those of most clients do. No other range then precedes it.
fn first_format(accept: &str) -> Option<MediaFormat> {
    [MediaFormat::Json, MediaFormat::Protobuf]
        .into_iter()
        .find(|format| {
            let rest = accept.strip_prefix(format.media_type());

            rest.is_some_and(|rest| {
                rest.is_empty() || (rest.starts_with(',') && !rest.as_bytes().contains(&b';'))
            })
        })
}

struct AcceptClause<'a> {
    media: &'a str,
    quality: f32,
    parameters: Vec<(&'a str, &'a str)>,
}

/// The media ranges of an `Accept` header, sorted by quality, then by specificity.
fn clauses(accept: &str) -> Vec<AcceptClause<'_>> {
    let mut list: Vec<AcceptClause<'_>> = accept
        .split(',')
        .filter_map(|text| {
            let mut parts = text.split(';').map(str::trim);
            let media = parts.next().filter(|media| !media.is_empty())?;

            let parameters: Vec<(&str, &str)> = parts
                .filter_map(|part| part.split_once('='))
                .map(|(k, v)| (k.trim(), v.trim().trim_matches('"')))
                .collect();

            let quality = parameters
                .iter()
                .find(|(k, _)| *k == "q")
                .and_then(|(_, v)| v.parse().ok())
                .unwrap_or(1.0);

            Some(AcceptClause {
                media,
                quality,
                parameters,
            })
        })
        .collect();

    let specific = |clause: &AcceptClause<'_>| match clause.media {
        "*/*" => 0,
        media if media.ends_with("/*") => 1,
        _ => 2,
    };

    list.sort_by(|a, b| {
        b.quality
            .total_cmp(&a.quality)
            .then_with(|| specific(b).cmp(&specific(a)))
    });

    list
}

/// The media ranges of an `Accept` header in the order they are tried, for answers that are not objects.
pub fn ranges(accept: &str) -> Vec<&str> {
    clauses(accept).into_iter().map(|clause| clause.media).collect()
}

/// Selects the format of a response.
pub fn negotiate(accept: &str, offer: OfferedMedia) -> ApiResult<AcceptedMedia> {
    select(accept, offer, |_| true)
}

/// Selects the format of a response with custom resources, which have no protobuf message.
pub fn negotiate_custom(accept: &str, offer: OfferedMedia) -> ApiResult<AcceptedMedia> {
    select(accept, offer, |accepted| {
        accepted.format != MediaFormat::Protobuf || accepted.shape != ResponseShape::Full
    })
}

fn select(accept: &str, offer: OfferedMedia, allows: fn(&AcceptedMedia) -> bool) -> ApiResult<AcceptedMedia> {
    if let Some(accepted) = first_format(accept)
        .map(|format| AcceptedMedia { format, ..PLAIN })
        .filter(allows)
    {
        return Ok(accepted);
    }

    if accept.trim().is_empty() {
        return Ok(PLAIN);
    }

    clauses(accept)
        .iter()
        .find_map(|clause| accept_clause(clause, offer).filter(allows))
        .ok_or_else(|| {
            let types = if offer.watch { STREAM_TYPES } else { OBJECT_TYPES };
            ApiError::NotAcceptable(types.to_owned())
        })
}

fn accept_clause(clause: &AcceptClause<'_>, offer: OfferedMedia) -> Option<AcceptedMedia> {
    let format = match clause.media {
        "*/*" | "application/*" => MediaFormat::Json,
        media => MediaFormat::from_media_type(media)?,
    };

    let parameter = |name: &str| {
        clause
            .parameters
            .iter()
            .find(|(key, _)| *key == name)
            .map_or("", |(_, value)| *value)
    };

    if offer.watch && format == MediaFormat::Yaml {
        return None;
    }

    let shape = shape_of(parameter("as"), parameter("g"), parameter("v"), offer)?;

    if matches!(shape, ResponseShape::Table(_)) && format == MediaFormat::Protobuf {
        return None;
    }

    Some(AcceptedMedia {
        format,
        shape,
        pretty: parameter("pretty") == "1",
    })
}

fn shape_of(kind: &str, group: &str, version: &str, offer: OfferedMedia) -> Option<ResponseShape> {
    if kind.is_empty() {
        return Some(ResponseShape::Full);
    }

    let beta = match version {
        "v1" => false,
        "v1beta1" => true,
        _ => return None,
    };

    match (kind, group) {
        ("Table", "meta.k8s.io") if offer.table => Some(ResponseShape::Table(beta)),
        ("PartialObjectMetadata", "meta.k8s.io") if offer.partial => Some(ResponseShape::Partial(beta)),
        ("PartialObjectMetadataList", "meta.k8s.io") if offer.partial_list => {
            Some(ResponseShape::PartialList(beta))
        }
        _ => None,
    }
}

/// The format of a request body from its `Content-Type`. The default is JSON.
pub fn body_format(content_type: &str) -> ApiResult<MediaFormat> {
    if content_type.is_empty() {
        return Ok(MediaFormat::Json);
    }

    MediaFormat::from_media_type(without_parameters(content_type))
        .ok_or_else(|| ApiError::UnsupportedMediaType(OBJECT_TYPES.to_owned()))
}

fn without_parameters(media: &str) -> &str {
    media[..memchr::memchr(b';', media.as_bytes()).unwrap_or(media.len())].trim()
}

/// How a PATCH body is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchType {
    /// JSON patch (RFC 6902).
    Json,
    /// JSON merge patch (RFC 7386).
    Merge,
    /// Strategic merge patch.
    Strategic,
    /// Server-side apply.
    Apply,
}

/// The type of a patch with this `Content-Type`.
pub fn patch_type(content_type: &str) -> ApiResult<PatchType> {
    match without_parameters(content_type) {
        "application/json-patch+json" => Ok(PatchType::Json),
        "application/merge-patch+json" => Ok(PatchType::Merge),
        "application/strategic-merge-patch+json" => Ok(PatchType::Strategic),
        "application/apply-patch+yaml" => Ok(PatchType::Apply),
        _ => Err(ApiError::UnsupportedPatchType),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: OfferedMedia = OfferedMedia {
        table: true,
        partial: true,
        partial_list: true,
        watch: false,
    };

    fn check(accept: &str, expect: &str) {
        let got = match negotiate(accept, ALL) {
            Ok(accepted) => format!("{:?} {:?}", accepted.format, accepted.shape),
            Err(error) => error.code().to_string(),
        };

        assert_eq!(got, expect, "{accept}");
    }

    /// A leading blank changes no range, and keeps `first_format` from reading the header.
    #[test]
    fn the_first_format_is_the_one_that_sorting_finds() {
        let json = MediaFormat::Json.media_type();
        let protobuf = MediaFormat::Protobuf.media_type();

        let ends = [
            "",
            "x",
            ",",
            ", */*",
            ";q=0.1",
            ",application/yaml",
            ",application/yaml;q=2",
            ";pretty=1",
            ",application/json",
        ];

        for first in [json, protobuf, "application/yaml", "*/*", "text/html"] {
            for accept in ends
                .iter()
                .flat_map(|one| ends.map(|other| format!("{first}{one}{other}")))
            {
                let read = |accept: &str| {
                    let offers = [ALL, OfferedMedia { watch: true, ..ALL }];

                    let chosen = offers.map(|offer| {
                        (
                            negotiate(accept, offer).ok(),
                            negotiate_custom(accept, offer).ok(),
                        )
                    });

                    (route_accepts(accept, false).is_ok(), chosen)
                };

                assert_eq!(read(&accept), read(&format!(" {accept}")), "{accept}");
            }
        }
    }

    #[test]
    fn the_first_supported_media_range_is_used() {
        check("", "Json Full");

        check(
            "application/json;as=Table;v=v1;g=meta.k8s.io,application/json",
            "Json Table(false)",
        );

        check(
            "application/json;as=Foo;g=meta.k8s.io;v=v1,application/json",
            "Json Full",
        );

        check("application/json;as=Table;g=meta.k8s.io;v=v9", "406");
        check("application/json;q=0.1,application/yaml", "Yaml Full");

        check(
            "application/vnd.kubernetes.protobuf;as=Table;g=meta.k8s.io;v=v1",
            "406",
        );

        check("text/html,application/json;q=0.5", "Json Full");
    }
}
