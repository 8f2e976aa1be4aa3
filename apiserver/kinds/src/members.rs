//! Tools for rules whose cost should depend on the fields that an object has, and not on those that it could have.

use std::collections::BTreeSet;

use json_tree::{Map, Value};

use crate::tree::{at, list_at, list_at_mut, set};

/// Number of values that [`SeenSet`] compares one by one.
const FEW_MAX: usize = 8;

/// Defines a struct with the [`OptionalValue`]s of a map that have the given names. Its function `of` visits the map once.
macro_rules! members {
    ($(#[$doc:meta])* $vis:vis struct $name:ident { $($field:ident: $key:literal,)+ }) => {
        $(#[$doc])*
        #[derive(Default)]
        $vis struct $name<'a> {
            $($vis $field: $crate::members::OptionalValue<'a>,)+
        }

        impl<'a> $name<'a> {
            $vis fn of(owner: &'a json_tree::Value) -> Self {
                let mut found = Self::default();
                let Some(map) = owner.as_object() else { return found };
                for (key, value) in map {
                    let member = match key.as_str() {
                        $($key => &mut found.$field,)+
                        _ => continue,
                    };
                    *member = $crate::members::OptionalValue((!value.is_null()).then_some(value));
                }
                found
            }
        }
    };
}

pub(crate) use members;

/// A member of a map. As for the getters of [`crate::tree`], null and a value of another type read as absent.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct OptionalValue<'a>(pub(crate) Option<&'a Value>);

impl<'a> OptionalValue<'a> {
    pub(crate) fn is_set(self) -> bool {
        self.0.is_some()
    }

    /// The value; null when absent.
    pub(crate) fn value(self) -> &'a Value {
        self.0.unwrap_or(&Value::Null)
    }

    /// The string; empty when absent.
    pub(crate) fn text(self) -> &'a str {
        self.0.and_then(Value::as_str).unwrap_or("")
    }

    /// The integer; zero when absent.
    pub(crate) fn int(self) -> i64 {
        self.0.and_then(Value::as_i64).unwrap_or(0)
    }

    pub(crate) fn is_true(self) -> bool {
        self.0.and_then(Value::as_bool) == Some(true)
    }

    /// The list; empty when absent.
    pub(crate) fn items(self) -> &'a [Value] {
        self.0.and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn map(self) -> Option<&'a Map> {
        self.0?.as_object()
    }
}

/// The members of a map that are not null.
pub(crate) fn present(owner: &Value) -> impl Iterator<Item = (&str, &Value)> {
    let members = owner.as_object().into_iter().flatten();

    members
        .filter(|(_, value)| !value.is_null())
        .map(|(key, value)| (key.as_str(), value))
}

/// Runs rules that can find errors or warnings only if `applies` is true.
///
/// A debug build runs them in any case, so that each test also checks the condition.
#[inline]
#[track_caller]
pub(crate) fn only_if<T: Default + IntoIterator>(applies: bool, rules: impl FnOnce() -> T) -> T {
    if applies {
        return rules();
    }

    debug_assert!(
        rules().into_iter().next().is_none(),
        "skipped rules have a finding"
    );

    T::default()
}

/// Whether both trees have the same unchanged map under a name. The map is not read.
pub(crate) fn shares(new: &Value, old: &Value, name: &str) -> bool {
    new[name]
        .as_object()
        .zip(old[name].as_object())
        .is_some_and(|(new, old)| new.is_shared_with(old))
}

/// Calls `change` for the map at a path. If it changes nothing, all maps on the path stay shared and keep their text.
pub(crate) fn change_at(owner: &mut Value, path: &str, change: impl FnOnce(&mut Value)) {
    if let Some(changed) = at(owner, path).and_then(|value| changed(value, change)) {
        set(owner, path, changed);
    }
}

/// Like [`change_at`], for each map in the list at a path.
pub(crate) fn change_items(owner: &mut Value, path: &str, mut change: impl FnMut(&mut Value)) {
    let items = list_at(owner, path).iter().enumerate();

    let changes: Vec<_> = items
        .filter_map(|(index, item)| Some((index, changed(item, &mut change)?)))
        .collect();

    if !changes.is_empty() {
        let items = list_at_mut(owner, path);
        changes.into_iter().for_each(|(index, item)| items[index] = item);
    }
}

/// The copy of a map costs nothing until it is changed, and so does its comparison.
fn changed(value: &Value, change: impl FnOnce(&mut Value)) -> Option<Value> {
    let mut copy = value.clone();
    change(&mut copy);
    (copy != *value).then_some(copy)
}

/// A set that finds repeated values. The first few need no allocation.
pub(crate) struct SeenSet<T> {
    few: [T; FEW_MAX],
    used: usize,
    more: BTreeSet<T>,
}

impl<T: Copy + Default + Ord> SeenSet<T> {
    pub(crate) fn new() -> Self {
        Self {
            few: [T::default(); FEW_MAX],
            used: 0,
            more: BTreeSet::new(),
        }
    }

    /// Adds a value, and returns whether it is new.
    pub(crate) fn insert(&mut self, value: T) -> bool {
        if self.few[..self.used].contains(&value) {
            return false;
        }

        let Some(place) = self.few.get_mut(self.used) else {
            return self.more.insert(value);
        };

        *place = value;
        self.used += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;
    use crate::tree::set_default;

    #[test]
    fn seen_answers_like_a_set() {
        let mut seen = SeenSet::new();
        let mut model = BTreeSet::new();

        for value in (0..200u32).map(|number| number * number % 31) {
            assert_eq!(seen.insert(value), model.insert(value), "{value}");
        }

        assert!(model.len() > FEW_MAX);
    }

    #[test]
    fn only_changed_maps_stop_being_shared() {
        let old =
            json!({"spec": {"ports": [{"protocol": "UDP"}, {"name": "a"}]}, "status": {"phase": "Pending"}});

        let mut new = old.clone();

        change_at(&mut new, "status", |status| {
            set_default(status, "phase", "Running")
        });

        change_items(&mut new, "spec.ports", |port| {
            set_default(port, "protocol", "TCP")
        });

        assert!(shares(&new, &old, "status") && !shares(&new, &old, "spec"));

        assert_eq!(
            new["spec"]["ports"],
            json!([{"protocol": "UDP"}, {"name": "a", "protocol": "TCP"}])
        );
    }
}
