//! The items of a transaction. Each stays the text that the client has sent: only its own request, after its authorization,
//! builds a tree of it.

use crate::resources::status::{ApiError, ApiResult};
use bytes::Bytes;
use mvcc::{Key, View};
use schema::Tree;
use serde::de::{IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// Number of objects in one transaction. The size of the log's entries limits their sum. The changes fit into the backlog of a
/// watch, so one transaction does not end the watches of a resource.
const ITEMS_MAX: usize = 4000;

/// An object with what to do with it.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum TransactionItem<T = Tree> {
    Apply(T),
    Create(T),
    Update(T),
    Delete(T),
    /// The Binding of a pod.
    Bind(T),
}

/// An item that this server has built.
pub(super) struct GeneratedItem {
    pub(super) item: TransactionItem,
    pub(super) links: Vec<ItemLink>,
}

/// A reference to the object of an earlier item, whose uid is known only after it has been staged.
#[derive(Clone)]
pub(super) enum ItemLink {
    /// The owner reference at this index.
    Owner(usize, Key),
    /// The claim of a volume.
    Claim(Key),
    /// The namespace of a pushed image.
    Namespace(Key),
}

/// The fields that identify an object. One that occurs twice is an error, so the request of the item finds the same values.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase", expecting = "an object")]
pub(super) struct ItemHead {
    pub(super) api_version: Option<String>,
    pub(super) kind: Option<String>,
    pub(super) metadata: Option<ItemMetadata>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", expecting = "an object")]
pub(super) struct ItemMetadata {
    pub(super) namespace: Option<String>,
    pub(super) name: Option<String>,
    pub(super) uid: Option<String>,
    pub(super) resource_version: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TransactionBody<'a> {
    #[serde(borrow)]
    items: BoundedItems<'a>,
}

/// The first [`ITEMS_MAX`] items, and the number of all.
#[derive(Default)]
struct BoundedItems<'a>(Vec<TransactionItem<&'a RawValue>>, usize);

/// Splits the body of a transaction into its items, without a copy.
pub(super) fn split(body: &Bytes) -> ApiResult<Vec<TransactionItem<Bytes>>> {
    let TransactionBody {
        items: BoundedItems(items, count),
    } = serde_json::from_slice(body).map_err(|error| {
        // The error repeats what it has found instead.
        let error: String = error.to_string().chars().take(1024).collect();

        ApiError::BadRequest(format!(
            "the body must have the form {{\"items\": [{{\"apply\": OBJECT}}, …]}}: {error}"
        ))
    })?;

    check_count(count)?;

    Ok(items
        .iter()
        .map(|item| item.map(|text| body.slice_ref(text.get().as_bytes())))
        .collect())
}

fn check_count(count: usize) -> ApiResult<()> {
    if count > ITEMS_MAX {
        return Err(ApiError::TooLarge(format!(
            "a transaction has at most {ITEMS_MAX} items, not {count}"
        )));
    }

    Ok(())
}

impl ItemLink {
    /// Writes the uid into the object. `None` if the view lacks the other object.
    pub(super) fn resolve(&self, staged: &View, object: &mut Tree) -> Option<()> {
        let (Self::Owner(_, key) | Self::Claim(key) | Self::Namespace(key)) = self;
        let uid = &*staged.entry(key)?.object.uid;

        match self {
            Self::Owner(at, _) => object["metadata"]["ownerReferences"][*at]["uid"] = uid.into(),
            Self::Claim(_) => api_objects::directories::pass_on(object, uid),
            Self::Namespace(_) => api_objects::images::PushedImageRecord::pass_on(object, uid)?,
        }

        Some(())
    }
}

impl<T> TransactionItem<T> {
    pub(super) fn object(&self) -> &T {
        let (Self::Apply(object)
        | Self::Create(object)
        | Self::Update(object)
        | Self::Delete(object)
        | Self::Bind(object)) = self;

        object
    }

    pub(super) fn map<U>(&self, convert: impl FnOnce(&T) -> U) -> TransactionItem<U> {
        let object = convert(self.object());

        match self {
            Self::Apply(_) => TransactionItem::Apply(object),
            Self::Create(_) => TransactionItem::Create(object),
            Self::Update(_) => TransactionItem::Update(object),
            Self::Delete(_) => TransactionItem::Delete(object),
            Self::Bind(_) => TransactionItem::Bind(object),
        }
    }
}

impl<'de: 'a, 'a> Deserialize<'de> for BoundedItems<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(Self::default())
    }
}

impl<'de: 'a, 'a> Visitor<'de> for BoundedItems<'a> {
    type Value = Self;

    fn expecting(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("a sequence")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Self, A::Error> {
        while self.0.len() < ITEMS_MAX {
            let Some(item) = items.next_element()? else {
                return Ok(self);
            };

            self.0.push(item);
            self.1 += 1;
        }

        while items.next_element::<IgnoredAny>()?.is_some() {
            self.1 += 1;
        }

        Ok(self)
    }
}
