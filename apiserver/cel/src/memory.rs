//! Limits the memory of an evaluation, which upstream's cost does not describe.
//!
//! Values share their parts, so `[a, a]` doubles a value at a constant cost, and some functions return large values cheaply. An
//! evaluation therefore also counts the bytes that its values would take without sharing. Parts of JSON values count as one value:
//! they are borrowed, and [`CelValue::to_json`] has a budget of its own.

use std::sync::Arc;

use crate::error::EvalError;
use crate::reading;
use crate::value::{CelValue, MapValue, StringValue};

/// The sum of all values that one evaluation creates.
const BYTES_MAX: usize = 64 << 20;
/// The levels of a created value. Comparing and printing values is recursive. One expression cannot nest more deeply, but the
/// variables of a policy can.
const DEPTH_MAX: usize = 512;
/// Number of elements in the result of one function.
/// The cost limit is not enough, because some functions create large values at a low cost.
pub(crate) const ITEMS_MAX: usize = 500_000;

/// Creating these bytes takes as long as reading a value. Each evaluation has its own memory, so only the cost limits their sum.
const BYTES_PER_VALUE: usize = 64;
const VALUE_BYTES: usize = size_of::<CelValue<'_>>();
/// The smallest node of a map.
const MAP_BYTES: usize = 22 * VALUE_BYTES;

/// The bytes that an evaluation has created.
#[derive(Default)]
pub(crate) struct MemoryCounter(usize);

impl MemoryCounter {
    pub(crate) fn spend(&mut self, bytes: usize) -> Result<(), EvalError> {
        self.0 += bytes;

        if self.0 > BYTES_MAX {
            Err(EvalError::MEMORY)
        } else {
            reading::values(bytes.div_ceil(BYTES_PER_VALUE))
        }
    }

    /// Counts a value that becomes a part of another one, with everything in it.
    pub(crate) fn nest(&mut self, value: &CelValue<'_>) -> Result<(), EvalError> {
        self.walk(value, 0)
    }

    /// Counts the result of a function, unless the function only passes on a value that exists.
    pub(crate) fn result(&mut self, value: &CelValue<'_>) -> Result<(), EvalError> {
        match value {
            CelValue::String(StringValue::Shared(text)) if Arc::strong_count(text) == 1 => {
                self.spend(text.len())
            }
            CelValue::Bytes(bytes) if Arc::strong_count(bytes) == 1 => self.spend(bytes.len()),
            CelValue::Optional(Some(inner)) if Arc::strong_count(inner) == 1 => self.nest(inner),
            CelValue::Map(MapValue::Shared(entries)) if Arc::strong_count(entries) == 1 => entries
                .values()
                .try_for_each(|value| self.nest(value).and_then(|()| self.result(value))),
            CelValue::List(list) if list.is_unique() => list
                .created()
                .iter()
                .try_for_each(|item| self.nest(item).and_then(|()| self.result(item))),
            _ => Ok(()),
        }
    }

    fn walk(&mut self, value: &CelValue<'_>, depth: usize) -> Result<(), EvalError> {
        if depth > DEPTH_MAX {
            return Err(EvalError::MEMORY);
        }

        self.spend(
            if matches!(value, CelValue::Map(MapValue::Shared(_)) | CelValue::Struct(_)) {
                MAP_BYTES
            } else {
                VALUE_BYTES
            },
        )?;

        let mut below = |part: &CelValue<'_>| self.walk(part, depth + 1);

        match value {
            CelValue::List(list) => list.created().iter().try_for_each(below),
            CelValue::Map(MapValue::Shared(entries)) => entries.values().try_for_each(below),
            CelValue::Struct(object) => object.fields.values().try_for_each(below),
            CelValue::Optional(Some(inner)) => below(inner),
            _ => Ok(()),
        }
    }
}

/// Collects the elements of a function's result, but stops at [`ITEMS_MAX`].
pub(crate) fn list<'a>(items: impl Iterator<Item = CelValue<'a>>) -> Result<CelValue<'a>, EvalError> {
    let items: Vec<_> = items.take(ITEMS_MAX + 1).collect();

    if items.len() > ITEMS_MAX {
        Err(EvalError::MEMORY)
    } else {
        Ok(CelValue::List(items.into()))
    }
}
