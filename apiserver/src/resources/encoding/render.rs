//! Encodes objects, lists and watch events in the representation that a client
//! asked for. The registry decides which objects those are.
//!
//! Upstream: `k8s.io/apiserver/pkg/endpoints/handlers`.

use crate::resources::catalog::ServedKind;
use crate::resources::encoding::forms::{FormCache, FormKey, ObjectForm};
use crate::resources::encoding::negotiate::{AcceptedMedia, MediaFormat, ResponseShape};
use crate::resources::encoding::{indented, lean, yaml};
use crate::resources::status::{ApiError, ApiResult};
use crate::resources::storage::codec::{ResponseContent, StorageCodec};
use bytes::Bytes;
use jiff::Timestamp;
use json_tree::{Map, json};
use mvcc::{Entry, Revision};
use schema::Tree;
use schema::go::quote;
use std::sync::Arc;

/// What a Table row contains of its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum IncludeObjectPolicy {
    /// The metadata.
    Metadata,
    /// The whole object.
    Object,
    /// Nothing.
    None,
}

impl IncludeObjectPolicy {
    /// Parses the parameter `includeObject`.
    pub fn parse(text: &str) -> ApiResult<Self> {
        match text {
            "" | "Metadata" => Ok(Self::Metadata),
            "Object" => Ok(Self::Object),
            "None" => Ok(Self::None),
            other => Err(ApiError::BadRequest(format!(
                "Unable to convert to Table as requested: includeObject: Invalid value: {}: must be 'Metadata', 'Object', 'None', or empty",
                quote(other)
            ))),
        }
    }
}

/// The metadata of a list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListMeta {
    /// The revision of the list; zero for objects that are not stored.
    pub revision: Revision,
    /// The continue token for the next page.
    pub resume: Option<String>,
    /// Number of items after this page.
    pub remaining: Option<usize>,
}

/// The JSON around the items of a list.
pub struct ListFrame<'a> {
    /// JSON before the first item.
    pub head: Vec<u8>,
    /// JSON after the last item.
    pub tail: &'static [u8],
    pub(super) version: &'a str,
}

/// Encodes the objects of one request.
#[derive(Clone, Copy)]
pub struct ObjectRenderer<'a> {
    /// Decodes stored bytes.
    pub codec: &'a StorageCodec,
    /// The cache of other forms.
    pub forms: &'a FormCache,
    /// The kind that the client asked for.
    pub kind: &'a ServedKind,
    pub accepted: AcceptedMedia,
    /// What Table rows contain of their objects.
    pub include: IncludeObjectPolicy,
    /// The time for ages in Tables.
    pub now: Timestamp,
    /// Whether lists and events have the [lean form](api_objects::lean).
    pub is_lean: bool,
}

impl ObjectRenderer<'_> {
    /// Encodes a single object.
    pub fn single(&self, content: ResponseContent<'_>) -> ApiResult<Bytes> {
        if let ResponseContent::Entry(entry, revision) = content
            && (self.accepted.shape, self.accepted.format) == (ResponseShape::Full, MediaFormat::Json)
            && let Some(whole) = self.codec.untruncated(self.kind, entry, revision)
        {
            return Ok(whole.into());
        }

        let mut out = match (self.accepted.shape, content) {
            (ResponseShape::Full, ResponseContent::Entry(entry, _)) => {
                Vec::with_capacity(entry.object.bytes.len() + REVISION_BYTES)
            }
            _ => Vec::with_capacity(1024),
        };

        match self.accepted.shape {
            ResponseShape::PartialList(_) => {
                let text = format!(
                    "you requested PartialObjectMetadataList, but the requested object is not a list (*{})",
                    self.go_type()
                );

                return Err(ApiError::UnfitRepresentation(text));
            }
            ResponseShape::Full if self.accepted.format == MediaFormat::Protobuf => {
                let message = self.message(content)?;
                let resource = &self.kind.resource;

                return Ok(crate::resources::encoding::protobuf::wrapped(
                    &self.kind.api_version,
                    &resource.kind,
                    &message,
                ));
            }
            ResponseShape::Partial(beta) if self.accepted.format == MediaFormat::Protobuf => {
                let message = self.metadata_message(content)?;

                return Ok(crate::resources::encoding::protobuf::wrapped(
                    meta_version(beta),
                    "PartialObjectMetadata",
                    &message,
                ));
            }
            ResponseShape::Full => self.write(content, false, &mut out)?,
            ResponseShape::Partial(beta) => self.write_partial(content, beta, &mut out)?,
            ResponseShape::Table(beta) => {
                self.write_table(&[content], &object_meta(content), beta, true, &mut out)?
            }
        }

        finish(out, self.accepted)
    }

    /// Encodes a list of stored objects.
    pub fn list(&self, items: &[Arc<Entry>], meta: &ListMeta) -> ApiResult<Bytes> {
        let contents: Vec<ResponseContent<'_>> = items
            .iter()
            .map(|entry| ResponseContent::Entry(entry, entry.revision))
            .collect();

        self.contents(&contents, meta)
    }

    /// Encodes a list.
    pub fn contents(&self, contents: &[ResponseContent<'_>], meta: &ListMeta) -> ApiResult<Bytes> {
        let frame = self.list_frame(contents.is_empty(), meta)?;

        if self.accepted.format == MediaFormat::Protobuf
            && !matches!(self.accepted.shape, ResponseShape::Table(_))
        {
            return self.protobuf_list(contents, frame.version, meta);
        }

        let sizes = contents
            .iter()
            .map(|content| match (self.accepted.shape, content) {
                (ResponseShape::Table(_), _) => TABLE_ROW_BYTES,
                (_, ResponseContent::Entry(entry, _)) => entry.object.bytes.len() + REVISION_BYTES,
                (_, ResponseContent::Tree(_)) => 256,
            });

        let mut out = Vec::with_capacity(frame.head.len() + 256 + sizes.sum::<usize>());
        out.extend_from_slice(&frame.head);

        for (index, content) in contents.iter().enumerate() {
            self.write_item(index, *content, &mut out)?;
        }

        out.extend_from_slice(frame.tail);
        finish(out, self.accepted)
    }

    /// The JSON around the items of a list. Fails for a shape that a list cannot have.
    pub fn list_frame(&self, empty: bool, meta: &ListMeta) -> ApiResult<ListFrame<'_>> {
        let (kind, version) = match self.accepted.shape {
            ResponseShape::Table(beta) => {
                let mut head = Vec::with_capacity(4096);
                self.write_table_head(&meta.tree(), beta, true, &mut head);

                return Ok(ListFrame {
                    head,
                    tail: b"]}",
                    version: meta_version(beta),
                });
            }
            ResponseShape::Partial(_) => {
                let text = format!(
                    "you requested PartialObjectMetadata, but the requested object is a list (*{}List)",
                    self.go_type()
                );

                return Err(ApiError::UnfitRepresentation(text));
            }
            ResponseShape::PartialList(beta) => ("PartialObjectMetadataList".to_owned(), meta_version(beta)),
            ResponseShape::Full => (self.kind.list_kind().into_owned(), self.kind.api_version.as_str()),
        };

        let none = empty && self.accepted.shape != ResponseShape::Full;

        let (open, tail): (&str, &[u8]) = match (none, self.is_lean) {
            (true, _) => ("null", b"}"),
            (false, true) => ("[", b"\n]}"),
            (false, false) => ("[", b"]}"),
        };

        let mut metadata = meta.tree();

        // Upstream's lists of custom resources always have this field.
        if self.kind.custom.is_some() && self.accepted.shape == ResponseShape::Full && meta.resume.is_none() {
            metadata["continue"] = json!("");
        }

        let head = format!(
            "{{\"kind\":\"{kind}\",\"apiVersion\":\"{version}\",\"metadata\":{metadata},\"items\":{open}"
        );

        Ok(ListFrame {
            head: head.into_bytes(),
            tail,
            version,
        })
    }

    /// Appends an item of a JSON list or a row of a Table.
    pub fn write_item(&self, index: usize, content: ResponseContent<'_>, out: &mut Vec<u8>) -> ApiResult<()> {
        if index > 0 {
            out.push(b',');
        }

        if self.is_lean {
            out.push(b'\n');
        }

        match self.accepted.shape {
            ResponseShape::Table(beta) => self.write_row(content, beta, out),
            // Items of custom resources are whole objects.
            ResponseShape::Full => self.write(content, self.kind.custom.is_none(), out),
            ResponseShape::Partial(beta) | ResponseShape::PartialList(beta) => {
                self.write_partial(content, beta, out)
            }
        }
    }

    fn protobuf_list(
        &self,
        contents: &[ResponseContent<'_>],
        version: &str,
        meta: &ListMeta,
    ) -> ApiResult<Bytes> {
        let messages: Vec<Bytes> = contents
            .iter()
            .map(|content| self.item_message(*content))
            .collect::<ApiResult<_>>()?;

        crate::resources::encoding::protobuf::list(
            self.kind,
            self.accepted.shape,
            version,
            &meta.tree(),
            &messages,
        )
    }

    /// The protobuf message of an item of a list.
    pub(super) fn item_message(&self, content: ResponseContent<'_>) -> ApiResult<Bytes> {
        match self.accepted.shape {
            ResponseShape::Full => self.message(content),
            _ => self.metadata_message(content),
        }
    }

    /// A form of the content: cached for a stored version, else made again.
    fn form(
        &self,
        content: ResponseContent<'_>,
        form: ObjectForm,
        make: impl FnOnce() -> ApiResult<Bytes>,
    ) -> ApiResult<Bytes> {
        match content {
            ResponseContent::Entry(entry, revision) if entry.revision == revision => {
                self.forms
                    .get(revision.0, FormKey::new(revision.0, self.kind, form), make)
            }
            // A deleted object, which is shown with the revision of its deletion, or an object that is not stored.
            _ => make(),
        }
    }

    fn message(&self, content: ResponseContent<'_>) -> ApiResult<Bytes> {
        self.form(content, ObjectForm::Message, || {
            let encoder = crate::resources::encoding::protobuf::encoder(self.kind)?;
            let mut json = Vec::new();
            self.codec.write(self.kind, content, false, &mut json)?;
            crate::resources::encoding::protobuf::message(encoder, &json)
        })
    }

    fn metadata_message(&self, content: ResponseContent<'_>) -> ApiResult<Bytes> {
        self.form(content, ObjectForm::MetadataMessage, || {
            let encoder = crate::resources::encoding::protobuf::metadata_encoder()?;
            let mut json = Vec::new();
            self.write_partial(content, false, &mut json)?;
            crate::resources::encoding::protobuf::message(encoder, &json)
        })
    }

    /// Appends the JSON of an object in the requested version. List items have no kind and apiVersion.
    fn write(&self, content: ResponseContent<'_>, item: bool, out: &mut Vec<u8>) -> ApiResult<()> {
        let is_as_stored = match content {
            ResponseContent::Entry(entry, _) => !self.kind.converts && entry.object.sealing.is_none(),
            ResponseContent::Tree(_) => true,
        };

        if is_as_stored {
            let start = out.len();
            self.codec.write(self.kind, content, item, out)?;

            if let Some(object) = self.lean_object(content) {
                let end = out.len() - (object.bytes.len() - object.metadata.end as usize);
                lean::remove_managed_fields(out, start..end);
            }

            return Ok(());
        }

        let whole = self.form(content, ObjectForm::Json, || {
            crate::resources::storage::exact::bytes(|json| self.codec.write(self.kind, content, false, json))
        })?;

        if item {
            out.push(b'{');
            out.extend_from_slice(crate::resources::storage::codec::without_type(self.kind, &whole));
        } else {
            out.extend_from_slice(&whole);
        }

        Ok(())
    }

    /// The stored object, if its managed fields are to be left out and its metadata is written as it is stored.
    fn lean_object<'a>(&self, content: ResponseContent<'a>) -> Option<&'a mvcc::StoredObject> {
        let ResponseContent::Entry(entry, _) = content else {
            return None;
        };

        (self.is_lean && entry.object.sealing.is_none() && !self.codec.is_too_deep(entry))
            .then_some(&entry.object)
    }

    /// The internal Go type of the kind, for two error messages.
    fn go_type(&self) -> String {
        format!(
            "{}.{}",
            crate::resources::catalog::go_package(&self.kind.resource.group),
            self.kind.resource.kind
        )
    }

    /// Encodes a watch event.
    pub fn event(&self, word: &str, content: ResponseContent<'_>, first: bool) -> ApiResult<Bytes> {
        if self.accepted.format == MediaFormat::Protobuf {
            return Ok(crate::resources::encoding::protobuf::event(
                word,
                &self.single(content)?,
            ));
        }

        let mut out = Vec::with_capacity(match (self.accepted.shape, content) {
            (ResponseShape::Full, ResponseContent::Entry(entry, _)) => entry.object.bytes.len() + EVENT_BYTES,
            (ResponseShape::Partial(_), ResponseContent::Entry(entry, _)) => {
                entry.object.metadata.len() + 2 * EVENT_BYTES
            }
            _ => 1024,
        });

        out.extend_from_slice(b"{\"type\":\"");
        out.extend_from_slice(word.as_bytes());
        out.extend_from_slice(b"\",\"object\":");

        match self.accepted.shape {
            ResponseShape::Full => self.write(content, false, &mut out)?,
            ResponseShape::Partial(beta) | ResponseShape::PartialList(beta) => {
                self.write_partial(content, beta, &mut out)?
            }
            ResponseShape::Table(beta) => {
                self.write_table(&[content], &object_meta(content), beta, first, &mut out)?
            }
        }

        out.extend_from_slice(b"}\n");
        Ok(out.into())
    }

    /// A frame that only contains the current revision of the watch.
    pub fn bookmark(&self, revision: Revision, initial_end: bool, first: bool) -> ApiResult<Bytes> {
        let mut metadata = Map::new();
        metadata.insert("resourceVersion".into(), json!(revision.to_string()));

        if initial_end {
            metadata.insert("annotations".into(), json!({"k8s.io/initial-events-end": "true"}));
        }

        let mut tree = json!({"kind": self.kind.resource.kind, "apiVersion": self.kind.api_version, "metadata": metadata});

        if self.accepted.shape == ResponseShape::Full {
            // Fields that are always printed are part of an empty object, too.
            schema::decode::conform(&self.kind.schema, &mut tree)
                .map_err(|error| ApiError::Internal(error.to_string()))?;
        }

        self.event("BOOKMARK", ResponseContent::Tree(&tree), first)
    }

    fn write_partial(&self, content: ResponseContent<'_>, beta: bool, out: &mut Vec<u8>) -> ApiResult<()> {
        out.extend_from_slice(br#"{"kind":"PartialObjectMetadata","apiVersion":""#);
        out.extend_from_slice(meta_version(beta).as_bytes());
        out.extend_from_slice(br#"","metadata":"#);
        let start = out.len();
        self.write_metadata(content, out)?;

        if self.lean_object(content).is_some() {
            lean::remove_managed_fields(out, start..out.len());
        }

        out.push(b'}');
        Ok(())
    }

    fn write_metadata(&self, content: ResponseContent<'_>, out: &mut Vec<u8>) -> ApiResult<()> {
        let is_sealed = matches!(content, ResponseContent::Entry(entry, _) if entry.object.sealing.is_some());

        if !is_sealed {
            return self.codec.write_metadata(self.kind, content, out);
        }

        let metadata = self.form(content, ObjectForm::Metadata, || {
            crate::resources::storage::exact::bytes(|json| {
                self.codec.write_metadata(self.kind, content, json)
            })
        })?;

        out.extend_from_slice(&metadata);
        Ok(())
    }

    fn write_table(
        &self,
        rows: &[ResponseContent<'_>],
        meta: &Tree,
        beta: bool,
        columns: bool,
        out: &mut Vec<u8>,
    ) -> ApiResult<()> {
        self.write_table_head(meta, beta, columns, out);

        for (index, content) in rows.iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }

            self.write_row(*content, beta, out)?;
        }

        out.extend_from_slice(b"]}");
        Ok(())
    }

    fn write_table_head(&self, meta: &Tree, beta: bool, columns: bool, out: &mut Vec<u8>) {
        let version = meta_version(beta);

        out.extend_from_slice(
            format!(
                "{{\"kind\":\"Table\",\"apiVersion\":\"{version}\",\"metadata\":{meta},\"columnDefinitions\":"
            )
            .as_bytes(),
        );

        let definitions = if columns { self.columns() } else { Tree::Null };
        out.extend_from_slice(definitions.to_string().as_bytes());
        out.extend_from_slice(b",\"rows\":[");
    }

    fn columns(&self) -> Tree {
        self.kind
            .strategy
            .own_columns()
            .cloned()
            .unwrap_or_else(|| definitions(self.kind.strategy.columns()))
    }

    fn write_row(&self, content: ResponseContent<'_>, beta: bool, out: &mut Vec<u8>) -> ApiResult<()> {
        let cells = self.form(content, ObjectForm::Cells, || {
            self.cells(content, kinds::columns::OPEN)
        })?;

        if cells.is_empty() {
            out.extend_from_slice(&self.cells(content, self.now)?);
        } else {
            kinds::columns::fill(&cells, self.now, out);
        }

        out.extend_from_slice(b",\"object\":");

        match self.include {
            IncludeObjectPolicy::None => out.extend_from_slice(b"null"),
            IncludeObjectPolicy::Object => self.write(content, false, out)?,
            IncludeObjectPolicy::Metadata => self.write_partial(content, beta, out)?,
        }

        out.push(b'}');
        Ok(())
    }

    /// The beginning of a row with its cells and conditions. With an open time, ages are placeholders. The result is empty if
    /// a text of the object could be mistaken for a placeholder.
    fn cells(&self, content: ResponseContent<'_>, now: Timestamp) -> ApiResult<Bytes> {
        let mut tree = self.codec.lean_tree(self.kind, content)?;

        // Events are one kind in two groups: their cells are calculated from the stored version.
        if self.kind.converts && self.kind.custom.is_none() {
            tree = self.kind.strategy.to_stored(tree);
        }

        if now == kinds::columns::OPEN && contains_placeholder(&tree) {
            return Ok(Bytes::new());
        }

        let cells = self.kind.strategy.row(&tree, now);
        let conditions = self.kind.strategy.row_conditions(&tree);

        let written = crate::resources::storage::exact::bytes(|out| {
            out.extend_from_slice(b"{\"cells\":");
            serde_json::to_writer(&mut *out, &cells)?;

            if !conditions.is_empty() {
                out.extend_from_slice(b",\"conditions\":");
                serde_json::to_writer(out, &conditions)?;
            }

            Ok::<_, serde_json::Error>(())
        });

        Ok(written.expect("serializing into memory does not fail"))
    }
}

/// Whether a text of the object contains the mark of a placeholder.
fn contains_placeholder(tree: &Tree) -> bool {
    match tree {
        Tree::String(text) => text.contains(kinds::columns::HOLE),
        Tree::Array(items) => items.iter().any(contains_placeholder),
        Tree::Object(members) => members.values().any(contains_placeholder),
        _ => false,
    }
}

/// Longest resourceVersion as it is inserted into stored bytes.
const REVISION_BYTES: usize = 48;

/// Bytes around an object in a watch frame, with the resourceVersion.
const EVENT_BYTES: usize = REVISION_BYTES + 40;

/// Typical size of a Table row with metadata, for the allocation.
const TABLE_ROW_BYTES: usize = 1536;

fn meta_version(beta: bool) -> &'static str {
    if beta {
        "meta.k8s.io/v1beta1"
    } else {
        "meta.k8s.io/v1"
    }
}

/// The list metadata of a Table with one object.
fn object_meta(content: ResponseContent<'_>) -> Tree {
    let revision = match content {
        ResponseContent::Entry(_, revision) => Some(revision.to_string()),
        ResponseContent::Tree(tree) => tree
            .pointer("/metadata/resourceVersion")
            .and_then(Tree::as_str)
            .map(str::to_owned),
    };

    revision.map_or_else(|| json!({}), |revision| json!({"resourceVersion": revision}))
}

impl ListMeta {
    pub(super) fn tree(&self) -> Tree {
        let mut map = Map::new();

        if self.revision != Revision::ZERO {
            map.insert("resourceVersion".into(), json!(self.revision.to_string()));
        }

        if let Some(resume) = &self.resume {
            map.insert("continue".into(), json!(resume));
        }

        if let Some(remaining) = self.remaining {
            map.insert("remainingItemCount".into(), json!(remaining));
        }

        Tree::Object(map)
    }
}

/// Converts JSON to the accepted format.
pub(super) fn finish(json: Vec<u8>, accepted: AcceptedMedia) -> ApiResult<Bytes> {
    let converted = match accepted.format {
        MediaFormat::Yaml => indented::yaml(&json),
        MediaFormat::Json if accepted.pretty => indented::json(&json),
        _ => Ok(json),
    };

    converted
        .map(Bytes::from)
        .map_err(|error| ApiError::Internal(error.to_string()))
}

/// The Table of one object that is computed from a stored one, such as a scale.
pub fn table_of_one(
    columns: &[kinds::TableColumn],
    cells: Vec<Tree>,
    object: &Tree,
    include: IncludeObjectPolicy,
    beta: bool,
) -> Tree {
    let shown = match include {
        IncludeObjectPolicy::None => Tree::Null,
        IncludeObjectPolicy::Object => object.clone(),
        IncludeObjectPolicy::Metadata => partial(object, beta),
    };

    json!({
        "kind": "Table",
        "apiVersion": meta_version(beta),
        "metadata": object_meta(ResponseContent::Tree(object)),
        "columnDefinitions": definitions(columns),
        "rows": [{"cells": cells, "object": shown}],
    })
}

/// An object reduced to its metadata.
pub fn partial(object: &Tree, beta: bool) -> Tree {
    let metadata = object.get("metadata").cloned().unwrap_or_else(|| json!({}));
    json!({"kind": "PartialObjectMetadata", "apiVersion": meta_version(beta), "metadata": metadata})
}

fn definitions(columns: &[kinds::TableColumn]) -> Tree {
    let column = |column: &kinds::TableColumn| json!({"name": column.name, "type": column.r#type, "format": column.format, "description": column.description, "priority": column.priority});
    Tree::Array(columns.iter().map(column).collect())
}

/// A tree in the format of the client, for statuses and other objects that are not stored.
pub fn encode(tree: &Tree, accepted: AcceptedMedia) -> Bytes {
    match accepted.format {
        MediaFormat::Yaml => yaml::encode(tree).into(),
        MediaFormat::Protobuf => crate::resources::encoding::protobuf::named(tree),
        MediaFormat::Json if accepted.pretty => serde_json::to_vec_pretty(tree)
            .expect("serializing into memory does not fail")
            .into(),
        MediaFormat::Json => serde_json::to_vec(tree)
            .expect("serializing into memory does not fail")
            .into(),
    }
}

/// A watch event with a Status that ends the watch.
pub fn error_event(error: &ApiError, accepted: AcceptedMedia) -> Bytes {
    let status = error.status();

    if accepted.format == MediaFormat::Protobuf {
        return crate::resources::encoding::protobuf::event(
            "ERROR",
            &crate::resources::encoding::protobuf::status(&status),
        );
    }

    let mut out = serde_json::to_vec(&json!({"type": "ERROR", "object": status}))
        .expect("serializing into memory does not fail");

    out.push(b'\n');
    out.into()
}
