//! The protobuf envelopes of objects, lists, statuses and watch events. The
//! schema crate encodes the messages in them.
//!
//! Upstream: `k8s.io/apimachinery/pkg/runtime/serializer/protobuf`.

use crate::resources::catalog::ServedKind;
use crate::resources::encoding::negotiate::ResponseShape;
use crate::resources::status::{ApiError, ApiResult};
use bytes::Bytes;
use json_tree::json;
use schema::protobuf::ProtobufEncoder;
use schema::{Schema, Tree, protobuf};

/// The package of shared types.
const META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1";

/// The encoder for objects of a kind. Fails if the kind has no protobuf message.
pub fn encoder(kind: &ServedKind) -> ApiResult<ProtobufEncoder> {
    ProtobufEncoder::of_release(kind.schema.release, &kind.schema.name).map_err(|_| no_message())
}

/// The encoder for PartialObjectMetadata.
pub fn metadata_encoder() -> ApiResult<ProtobufEncoder> {
    ProtobufEncoder::of(&format!("{META}.PartialObjectMetadata")).map_err(|_| no_message())
}

/// Encodes an object from JSON.
pub fn message(encoder: ProtobufEncoder, json: &[u8]) -> ApiResult<Bytes> {
    crate::resources::storage::exact::bytes(|out| encoder.encode(json, out))
        .map_err(|error| ApiError::Internal(error.to_string()))
}

/// Adds the envelope to a message.
pub fn wrapped(api_version: &str, kind: &str, message: &[u8]) -> Bytes {
    protobuf::wrap(api_version, kind, message).into()
}

/// Encodes a list of messages, with envelope.
pub fn list(
    kind: &ServedKind,
    shape: ResponseShape,
    api_version: &str,
    meta: &Tree,
    items: &[Bytes],
) -> ApiResult<Bytes> {
    let items_bytes = items.iter().map(|item| field_length(item.len())).sum();
    let (mut out, tail) = around_items(kind, shape, api_version, meta, items_bytes)?;
    out.reserve_exact(items_bytes + tail.len());
    items.iter().for_each(|message| item(message, &mut out));
    out.extend(tail);
    Ok(out.into())
}

/// Appends an item of a list. In each list type, the metadata is field 1 and the items are field 2.
pub(super) fn item(message: &[u8], out: &mut Vec<u8>) {
    field(2, message, out);
}

/// What precedes and what follows items of this size in a list with envelope.
pub(super) fn around_items(
    kind: &ServedKind,
    shape: ResponseShape,
    api_version: &str,
    meta: &Tree,
    items_bytes: usize,
) -> ApiResult<(Vec<u8>, Vec<u8>)> {
    let (definition, word) = match shape {
        ResponseShape::Full => (
            format!("{}List", kind.schema.name),
            format!("{}List", kind.resource.kind),
        ),
        _ => (
            format!("{META}.PartialObjectMetadataList"),
            "PartialObjectMetadataList".to_owned(),
        ),
    };

    ProtobufEncoder::of(&definition).map_err(|_| no_message())?;
    let meta = protobuf::encode(&format!("{META}.ListMeta"), meta).map_err(|_| no_message())?;

    // The envelope of an empty message, whose field 2 is then replaced.
    let mut end = 0;
    let mut head = protobuf::wrap_parts(api_version, &word, 0, |out| end = out.len());
    let tail = head.split_off(end);
    head.truncate(end - field_length(0));
    field_start(2, field_length(meta.len()) + items_bytes, &mut head);
    field(1, &meta, &mut head);
    Ok((head, tail))
}

/// Encodes a Status, with envelope.
pub fn status(tree: &Tree) -> Bytes {
    enveloped(&format!("{META}.Status"), "v1", "Status", tree).unwrap_or_else(|_| {
        serde_json::to_vec(tree)
            .expect("serializing into memory does not fail")
            .into()
    })
}

/// An object that is not stored (a scale, a status, metadata alone), in the envelope of its kind.
pub fn named(tree: &Tree) -> Bytes {
    let text = |name: &str| tree.get(name).and_then(Tree::as_str).unwrap_or_default();
    let api_version = text("apiVersion");
    let kind = text("kind");
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));

    let definition = match kind {
        "Status" => return status(tree),
        "PartialObjectMetadata" | "PartialObjectMetadataList" => Some(format!("{META}.{kind}")),
        _ => k8s::tables::definition_of_kind(group, version, kind).map(ToOwned::to_owned),
    };

    // An object without a message is sent as JSON, which clients distinguish from protobuf by the first byte.
    definition
        .and_then(|definition| enveloped(&definition, api_version, kind, tree).ok())
        .unwrap_or_else(|| {
            serde_json::to_vec(tree)
                .expect("serializing into memory does not fail")
                .into()
        })
}

/// Encodes an object of any definition, with envelope.
pub fn enveloped(definition: &str, api_version: &str, kind: &str, tree: &Tree) -> ApiResult<Bytes> {
    let raw = protobuf::encode(definition, tree).map_err(|_| no_message())?;
    Ok(wrapped(api_version, kind, &raw))
}

fn no_message() -> ApiError {
    ApiError::NotAcceptable("application/json, application/yaml".to_owned())
}

/// Encodes a watch event with its length before it.
pub fn event(word: &str, object: &[u8]) -> Bytes {
    let raw_bytes = field_length(object.len());
    let bytes = field_length(word.len()) + field_length(raw_bytes);
    let mut out = Vec::with_capacity(bytes + 4);
    out.extend_from_slice(&u32::try_from(bytes).unwrap_or(u32::MAX).to_be_bytes());
    field(1, word.as_bytes(), &mut out);
    field_start(2, raw_bytes, &mut out);
    field(1, object, &mut out);
    out.into()
}

/// The encoded size of a field with its number and length.
pub(super) fn field_length(length: usize) -> usize {
    let bits = (usize::BITS - length.leading_zeros()).max(1);
    1 + bits.div_ceil(7) as usize + length
}

fn field(number: u8, bytes: &[u8], out: &mut Vec<u8>) {
    field_start(number, bytes.len(), out);
    out.extend_from_slice(bytes);
}

fn field_start(number: u8, mut length: usize, out: &mut Vec<u8>) {
    out.push(number << 3 | 2);

    while length >= 0x80 {
        out.push(u8::try_from(length & 0x7f).expect("seven bits") | 0x80);
        length >>= 7;
    }

    out.push(u8::try_from(length).expect("below 0x80"));
}

/// Decodes an object of any known kind, with envelope.
pub fn decode_any(body: &[u8]) -> Option<Tree> {
    let envelope = protobuf::unwrap(body).ok()?;

    let (group, version) = envelope
        .api_version
        .split_once('/')
        .unwrap_or(("", &envelope.api_version));

    let name = k8s::tables::definition_of_kind(group, version, &envelope.kind)?;
    decode(schema::definition(name)?, body).ok()
}

/// Decodes an object with envelope. apiVersion and kind are those in the envelope. The error is upstream's
/// message.
pub fn decode(schema: &Schema, body: &[u8]) -> Result<Tree, String> {
    if !body.starts_with(&protobuf::MAGIC) {
        return Err(
            "provided data does not appear to be a protobuf message, expected prefix [107 56 115 0]"
                .to_owned(),
        );
    }

    let envelope = protobuf::unwrap(body).map_err(|error| error.to_string())?;
    let mut tree =
        protobuf::decode_in(schema.release, &schema.name, envelope.raw).map_err(|error| error.to_string())?;

    if !envelope.api_version.is_empty() {
        tree["apiVersion"] = json!(envelope.api_version);
    }

    if !envelope.kind.is_empty() {
        tree["kind"] = json!(envelope.kind);
    }

    Ok(tree)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_that_is_not_stored_gets_the_envelope_of_its_kind() {
        let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "web"},
            "spec": {"replicas": 2}, "status": {"replicas": 1, "selector": "a=b"}});

        let refusal = json!({"apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Failure",
            "message": "no", "code": 404});

        let partial = json!({"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadata",
            "metadata": {"name": "web"}});

        for tree in [scale, refusal, partial] {
            let bytes = named(&tree);
            let envelope = protobuf::unwrap(&bytes).expect("protobuf");
            assert_eq!(envelope.api_version, tree["apiVersion"]);
            assert_eq!(envelope.kind, tree["kind"]);
        }
    }

    #[test]
    fn a_scale_is_encoded_and_decoded() {
        let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "web"},
            "spec": {"replicas": 2}, "status": {"replicas": 1, "selector": "a=b"}});

        let read = decode_any(&named(&scale)).expect("a scale");

        assert_eq!(
            (&read["spec"], &read["status"]),
            (&scale["spec"], &scale["status"])
        );

        assert_eq!(read["metadata"]["name"], "web");
    }
}
