//! Chooses the base of which a new version is stored as an edit, if there is one. The choice is no part of the replicated state.
//!
//! The candidates have about the size of the version: the base of its previous version, and a recent one of the same owner or, for
//! the first object of an owner, of the same resource. The size tells a running pod from a pending one without knowing either.
//!
//! A base lives as long as a version uses it. It is at most an eighth larger than that version and a script has at most a third of
//! its size, so even the last user of a base takes less than one and a half times its size.

use std::sync::{Arc, Weak};

use crate::edits::{self, TEXT_BYTES_MAX};
use crate::hash::mix;
use crate::object_bytes::{BytesLayout, EditBase, ObjectBytes};
use crate::types::StoredObject;

/// Smaller objects would save less than their entry takes.
const TEXT_BYTES_MIN: usize = 512;

/// The number of groups whose base is remembered. The objects of an owner are mostly written soon after each other.
const SLOTS: usize = 1024;

/// The recent base of each group of objects. A clone is empty, because the clones of a state are made for readers.
#[derive(Debug, Default)]
pub(crate) struct Bases {
    slots: Vec<BaseSlot>,
    count: u64,
}

#[derive(Debug, Clone, Default)]
struct BaseSlot {
    /// A hash of the resource, the class of sizes and perhaps the owner.
    group: u64,
    base: Weak<EditBase>,
}

impl Clone for Bases {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Bases {
    /// The bytes to store for an object whose content is `text`.
    pub(crate) fn share(
        &mut self,
        object: &StoredObject,
        text: &[u8],
        previous: Option<&StoredObject>,
    ) -> ObjectBytes {
        if object.sealing.is_some() || !(TEXT_BYTES_MIN..=TEXT_BYTES_MAX).contains(&text.len()) {
            return object.bytes.to_bytes().into();
        }

        let earlier = previous.and_then(|previous| previous.bytes.base());

        if let Some(bytes) = earlier.and_then(|base| edited(base, text)) {
            return bytes;
        }

        self.slots.resize_with(SLOTS, BaseSlot::default);
        let of_resource = mix(size_class(text.len()), &object.key.resource);

        let of_owner = object
            .owners
            .first()
            .map_or(of_resource, |owner| mix(of_resource, owner));

        let is_known = self.slot(of_owner).is_some();

        let recent = self
            .slot(if is_known { of_owner } else { of_resource })
            .and_then(Weak::upgrade);

        if let Some(base) = recent.filter(|base| earlier.is_none_or(|tried| !Arc::ptr_eq(tried, base)))
            && let Some(bytes) = edited(&base, text)
        {
            if !is_known {
                // If the base of another owner fits only roughly, the next object of this owner becomes one.
                let fits = bytes.own_len() <= text.len() / 8;
                self.remember(of_owner, if fits { Arc::downgrade(&base) } else { Weak::new() });
            }

            return bytes;
        }

        self.count += 1;

        let base = Arc::new(EditBase {
            bytes: object.bytes.to_bytes(),
            number: self.count,
        });

        [of_resource, of_owner]
            .into_iter()
            .for_each(|group| self.remember(group, Arc::downgrade(&base)));

        ObjectBytes(BytesLayout::Base(base))
    }

    fn slot(&self, group: u64) -> Option<&Weak<EditBase>> {
        let slot = &self.slots[group as usize % SLOTS];
        (slot.group == group).then_some(&slot.base)
    }

    fn remember(&mut self, group: u64, base: Weak<EditBase>) {
        self.slots[group as usize % SLOTS] = BaseSlot { group, base };
    }
}

fn edited(base: &Arc<EditBase>, text: &[u8]) -> Option<ObjectBytes> {
    if base.bytes.len().abs_diff(text.len()) > text.len() / 8 {
        return None;
    }

    let script = edits::between(&base.bytes, text, text.len() / 3)?.into();

    let bytes = ObjectBytes(BytesLayout::Edited {
        base: base.clone(),
        script,
        len: text.len().try_into().ok()?,
    });

    debug_assert!(*bytes.read() == *text, "a script makes its text");
    Some(bytes)
}

/// The lowest of the sizes that have the same four highest bits. They differ by less than an eighth.
fn size_class(len: usize) -> u64 {
    let shift = len.ilog2() - 3;
    (len >> shift << shift) as u64
}
