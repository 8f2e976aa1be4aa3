//! Encodes a list one item after the other, in any format. The result is that of [`ObjectRenderer::list`].

use crate::resources::encoding::negotiate::{AcceptedMedia, MediaFormat, ResponseShape};
use crate::resources::encoding::render::{self, ListMeta, ObjectRenderer};
use crate::resources::encoding::{protobuf, yaml};
use crate::resources::status::{ApiError, ApiResult};
use crate::resources::storage::codec::ResponseContent;
use mvcc::Entry;
use schema::Tree;

/// The only item of the list from which the text around the items of an indented one is taken.
const PLACEHOLDER: &str = "placeholder";
/// What precedes each line of an item in pretty JSON.
const ITEM_LINE: &str = "\n    ";

/// The bytes around the items of a list that is not empty.
pub(crate) struct ListLayout {
    /// What precedes the first item; `None` after that is written.
    head: Option<Vec<u8>>,
    tail: Vec<u8>,
}

/// Whether the list begins with the size of its items. Tables are JSON also for a client that accepts protobuf.
pub(crate) fn has_lengths(accepted: AcceptedMedia) -> bool {
    accepted.format == MediaFormat::Protobuf && !matches!(accepted.shape, ResponseShape::Table(_))
}

/// The size of an item in such a list.
pub(crate) fn item_bytes(renderer: ObjectRenderer<'_>, entry: &Entry) -> ApiResult<usize> {
    Ok(protobuf::field_length(
        renderer
            .item_message(ResponseContent::Entry(entry, entry.revision))?
            .len(),
    ))
}

fn is_pretty(accepted: AcceptedMedia) -> bool {
    accepted.format == MediaFormat::Json && accepted.pretty
}

impl ListLayout {
    /// `items_bytes` is the sum of [`item_bytes`], if the list [has lengths](has_lengths).
    pub(crate) fn new(renderer: ObjectRenderer<'_>, meta: &ListMeta, items_bytes: usize) -> ApiResult<Self> {
        let frame = renderer.list_frame(false, meta)?;
        let accepted = renderer.accepted;

        if has_lengths(accepted) {
            let (head, tail) = protobuf::around_items(
                renderer.kind,
                accepted.shape,
                frame.version,
                &meta.tree(),
                items_bytes,
            )?;

            return Ok(Self {
                head: Some(head),
                tail,
            });
        }

        let item = match accepted.format {
            MediaFormat::Yaml => format!("- {PLACEHOLDER}\n"),
            _ if is_pretty(accepted) => format!("\"{PLACEHOLDER}\""),
            _ => {
                return Ok(Self {
                    head: Some(frame.head),
                    tail: frame.tail.to_vec(),
                });
            }
        };

        let whole = render::finish(
            [&frame.head, format!("\"{PLACEHOLDER}\"").as_bytes(), frame.tail].concat(),
            accepted,
        )?;

        let whole = String::from_utf8_lossy(&whole);

        // The members are sorted, so the columns of a definition are before the rows, and the metadata after the items.
        let parts = match accepted.shape {
            ResponseShape::Table(_) => whole.rsplit_once(&item),
            _ => whole.split_once(&item),
        };

        let (head, tail) = parts.expect("the list has its item");

        Ok(Self {
            head: Some(head.into()),
            tail: tail.into(),
        })
    }

    pub(crate) fn write_item(
        &mut self,
        renderer: ObjectRenderer<'_>,
        entry: &Entry,
        out: &mut Vec<u8>,
    ) -> ApiResult<()> {
        let content = ResponseContent::Entry(entry, entry.revision);
        let accepted = renderer.accepted;
        let is_first = self.head.take().map(|head| out.extend(head)).is_some();

        if has_lengths(accepted) {
            protobuf::item(&renderer.item_message(content)?, out);
            return Ok(());
        }

        if accepted.format != MediaFormat::Yaml && !is_pretty(accepted) {
            return renderer.write_item(usize::from(!is_first), content, out);
        }

        let mut json = Vec::new();
        renderer.write_item(0, content, &mut json)?;

        let tree: Tree =
            serde_json::from_slice(&json).map_err(|error| ApiError::Internal(error.to_string()))?;

        if accepted.format == MediaFormat::Yaml {
            out.extend(yaml::encode(&Tree::Array(vec![tree])).as_bytes());
            return Ok(());
        }

        if !is_first {
            out.extend([",", ITEM_LINE].concat().as_bytes());
        }

        let pretty = serde_json::to_string_pretty(&tree).expect("serializing into memory does not fail");
        out.extend(pretty.replace('\n', ITEM_LINE).as_bytes());
        Ok(())
    }

    pub(crate) fn write_tail(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.tail);
    }
}
