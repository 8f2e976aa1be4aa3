//! Decides what a DELETE does to an object: remove it, mark it for deletion, or nothing because a deletion is
//! already pending.
//!
//! It checks no preconditions and does not access the store. The caller stores the object of a
//! [`DeleteAction::Mark`].
//!
//! Upstream: `k8s.io/apiserver/pkg/registry/rest`, `k8s.io/apiserver/pkg/registry/generic/registry`.

use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};

use crate::meta::{FOREGROUND, ORPHAN};
use crate::tree::{at, int_at, set, str_at, strings_at};
use crate::{Strategy, meta};

/// What happens to an object's dependents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PropagationPolicy {
    /// They are kept and lose this owner reference.
    Orphan,
    /// They are deleted after the object.
    Background,
    /// They are deleted before the object.
    Foreground,
}

/// The options of a DELETE request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeletionOptions {
    /// Seconds to wait; a negative number means one second.
    pub grace_period_seconds: Option<i64>,
    /// What happens to the dependents.
    pub propagation: Option<PropagationPolicy>,
    /// The deprecated form of [`PropagationPolicy::Orphan`].
    pub orphan_dependents: Option<bool>,
}

/// What a DELETE does.
#[derive(Debug, Clone, PartialEq)]
pub enum DeleteAction {
    /// Remove the object. The value is its last state, which may contain a deletion timestamp with a grace
    /// period of zero.
    Remove(Value),
    /// Store the object with its deletion timestamp and wait.
    Mark(Value),
    /// The object is already marked and does not change.
    Pending,
}

/// Decides what deleting `obj` with `options` does at `now`.
pub fn plan(strategy: &dyn Strategy, obj: &Value, options: DeletionOptions, now: Timestamp) -> DeleteAction {
    let mut obj = obj.clone();

    let requested = options
        .grace_period_seconds
        .map(|seconds| if seconds < 0 { 1 } else { seconds });

    let graceful = match begin(strategy, &mut obj, requested, now) {
        GracePeriod::Pending => return DeleteAction::Pending,
        GracePeriod::None => None,
        GracePeriod::Seconds(seconds) => Some(seconds),
    };

    if let Some(finalizers) = collector_finalizers(strategy, &obj, options) {
        set(&mut obj, "metadata.finalizers", finalizers);
    }

    let finalizers = !strings_at(&obj, "metadata.finalizers").is_empty();

    match graceful {
        None if finalizers => {
            mark_without_grace(&mut obj, now);
            DeleteAction::Mark(obj)
        }
        None => DeleteAction::Remove(obj),
        Some(seconds) if finalizers || seconds > 0 => DeleteAction::Mark(obj),
        Some(_) => DeleteAction::Remove(obj),
    }
}

/// Whether an update removed the last finalizer of an object that is marked for deletion, so that the object
/// is removed now.
pub fn finished_by_update(new: &Value, old: &Value) -> bool {
    let waits = || !strings_at(new, "metadata.finalizers").is_empty();
    let is_grace_over = || int_at(old, "metadata.deletionGracePeriodSeconds").unwrap_or(0) == 0;
    at(old, "metadata.deletionTimestamp").is_some() && !waits() && is_grace_over()
}

enum GracePeriod {
    /// The kind or the object does not support graceful deletion.
    None,
    /// The object is already being deleted, with a grace period no longer than the requested one.
    Pending,
    /// The object is marked, with this grace period.
    Seconds(i64),
}

fn begin(strategy: &dyn Strategy, obj: &mut Value, requested: Option<i64>, now: Timestamp) -> GracePeriod {
    let Some(period) = strategy.graceful_period(obj, requested) else {
        return GracePeriod::None;
    };

    if at(obj, "metadata.deletionTimestamp").is_some() {
        return shorten(obj, requested, now);
    }

    set(obj, "metadata.deletionTimestamp", timestamp(now, period));
    set(obj, "metadata.deletionGracePeriodSeconds", period);
    count_generation(obj);
    GracePeriod::Seconds(period)
}

/// A second DELETE may only shorten the grace period, which starts at the first DELETE.
fn shorten(obj: &mut Value, requested: Option<i64>, now: Timestamp) -> GracePeriod {
    let current = int_at(obj, "metadata.deletionGracePeriodSeconds")
        .map_or(0, |seconds| if seconds < 0 { 1 } else { seconds });

    if current == 0 {
        return GracePeriod::None;
    }

    let Some(mut period) = requested.filter(|period| *period < current) else {
        return GracePeriod::Pending;
    };

    let until = str_at(obj, "metadata.deletionTimestamp")
        .parse::<Timestamp>()
        .unwrap_or(now);

    let mut until = until
        .saturating_sub(SignedDuration::from_secs(current - period))
        .unwrap_or(now);

    if until < now {
        until = now;

        // If the shortened period has already ended, the component that stops the object still gets one
        // second to see the change.
        period = period.min(1);
    }

    set(obj, "metadata.deletionTimestamp", timestamp(until, 0));
    set(obj, "metadata.deletionGracePeriodSeconds", period);
    GracePeriod::Seconds(period)
}

fn mark_without_grace(obj: &mut Value, now: Timestamp) {
    if at(obj, "metadata.deletionTimestamp").is_none() {
        count_generation(obj);
        set(obj, "metadata.deletionTimestamp", timestamp(now, 0));
    } else if str_at(obj, "metadata.deletionTimestamp")
        .parse::<Timestamp>()
        .is_ok_and(|until| until > now)
    {
        set(obj, "metadata.deletionTimestamp", timestamp(now, 0));
    }

    set(obj, "metadata.deletionGracePeriodSeconds", 0);
}

fn count_generation(obj: &mut Value) {
    let generation = meta::generation(obj);

    if generation > 0 {
        set(obj, "metadata.generation", meta::next(generation));
    }
}

/// The finalizers that the object should have, or `None` when they do not change.
fn collector_finalizers(strategy: &dyn Strategy, obj: &Value, options: DeletionOptions) -> Option<Value> {
    let before = strings_at(obj, "metadata.finalizers");

    let wanted = if strategy.garbage_collected() {
        let default = strategy.orphans_by_default().then_some(ORPHAN);
        collector_finalizer(&before, options, default)
    } else {
        None
    };

    let mut after: Vec<&str> = before
        .iter()
        .copied()
        .filter(|finalizer| *finalizer != ORPHAN && *finalizer != FOREGROUND)
        .collect();

    after.extend(wanted);

    let changed = after.len() != before.len() || wanted.is_some_and(|wanted| !before.contains(&wanted));
    changed.then(|| json!(after))
}

/// The finalizer for the garbage collector. The request's options take precedence over the object's
/// finalizers, and those over the default of the kind.
fn collector_finalizer(
    before: &[&str],
    options: DeletionOptions,
    default: Option<&'static str>,
) -> Option<&'static str> {
    if let Some(orphan) = options.orphan_dependents {
        return orphan.then_some(ORPHAN);
    }

    if let Some(propagation) = options.propagation {
        return match propagation {
            PropagationPolicy::Orphan => Some(ORPHAN),
            PropagationPolicy::Foreground => Some(FOREGROUND),
            PropagationPolicy::Background => None,
        };
    }

    let present = before.iter().find_map(|finalizer| match *finalizer {
        ORPHAN => Some(ORPHAN),
        FOREGROUND => Some(FOREGROUND),
        _ => None,
    });

    present.or(default)
}

fn timestamp(start: Timestamp, seconds: i64) -> String {
    let end = start
        .saturating_add(SignedDuration::from_secs(seconds))
        .unwrap_or(start);

    meta::print_time(end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::field::FieldErrors;
    use crate::{ResourceDescriptor, Subresource};

    /// A kind whose default grace period is ten seconds.
    struct Graceful;

    impl Strategy for Graceful {
        fn resource(&self) -> &'static ResourceDescriptor {
            crate::resource!("", "v1", "pods")
        }

        fn validate(&self, _obj: &Value) -> FieldErrors {
            FieldErrors::new()
        }

        fn validate_update(&self, _sub: Subresource, _new: &Value, _old: &Value) -> FieldErrors {
            FieldErrors::new()
        }

        fn graceful_period(&self, _obj: &Value, requested: Option<i64>) -> Option<i64> {
            Some(requested.unwrap_or(10))
        }
    }

    const NOW: &str = "2024-01-01T00:00:30Z";

    fn check(strategy: &dyn Strategy, metadata: Value, options: DeletionOptions, expected: (&str, Value)) {
        let now = NOW.parse().expect("a timestamp");

        let (verb, metadata) = match plan(strategy, &json!({ "metadata": metadata }), options, now) {
            DeleteAction::Remove(obj) => ("remove", obj["metadata"].clone()),
            DeleteAction::Mark(obj) => ("mark", obj["metadata"].clone()),
            DeleteAction::Pending => ("pending", Value::Null),
        };

        assert_eq!((verb, metadata), expected);
    }

    fn plain() -> &'static dyn Strategy {
        crate::strategy("", "v1", "configmaps").expect("registered")
    }

    fn grace(seconds: i64) -> DeletionOptions {
        DeletionOptions {
            grace_period_seconds: Some(seconds),
            ..DeletionOptions::default()
        }
    }

    fn propagate(propagation: PropagationPolicy) -> DeletionOptions {
        DeletionOptions {
            propagation: Some(propagation),
            ..DeletionOptions::default()
        }
    }

    #[test]
    fn an_object_without_finalizers_is_removed_immediately() {
        check(
            plain(),
            json!({"name": "a"}),
            DeletionOptions::default(),
            ("remove", json!({"name": "a"})),
        );

        check(
            plain(),
            json!({"name": "a"}),
            grace(30),
            ("remove", json!({"name": "a"})),
        );

        check(
            plain(),
            json!({"finalizers": ["orphan"]}),
            propagate(PropagationPolicy::Background),
            ("remove", json!({"finalizers": []})),
        );
    }

    #[test]
    fn an_object_with_finalizers_is_marked() {
        let marked = json!({"generation": 3, "finalizers": ["a/b"], "deletionTimestamp": NOW, "deletionGracePeriodSeconds": 0});

        check(
            plain(),
            json!({"generation": 2, "finalizers": ["a/b"]}),
            DeletionOptions::default(),
            ("mark", marked.clone()),
        );

        // A second DELETE leaves the mark as it is and does not increment the generation.
        check(
            plain(),
            marked.clone(),
            DeletionOptions::default(),
            ("mark", marked),
        );

        check(
            plain(),
            json!({}),
            propagate(PropagationPolicy::Foreground),
            (
                "mark",
                json!({"finalizers": ["foregroundDeletion"], "deletionTimestamp": NOW, "deletionGracePeriodSeconds": 0}),
            ),
        );
    }

    #[test]
    fn events_get_no_garbage_collector_finalizers() {
        let events = crate::strategy("", "v1", "events").expect("registered");

        check(
            events,
            json!({}),
            propagate(PropagationPolicy::Foreground),
            ("remove", json!({})),
        );
    }

    #[test]
    fn a_second_delete_can_only_shorten_the_grace_period() {
        let at = |until: &str, seconds: i64| json!({"deletionTimestamp": until, "deletionGracePeriodSeconds": seconds});

        check(
            &Graceful,
            json!({}),
            DeletionOptions::default(),
            ("mark", at("2024-01-01T00:00:40Z", 10)),
        );

        check(&Graceful, json!({}), grace(0), ("remove", at(NOW, 0)));

        check(
            &Graceful,
            json!({}),
            grace(-5),
            ("mark", at("2024-01-01T00:00:31Z", 1)),
        );

        let waiting = at("2024-01-01T00:01:00Z", 30);

        check(
            &Graceful,
            waiting.clone(),
            DeletionOptions::default(),
            ("pending", Value::Null),
        );

        check(&Graceful, waiting.clone(), grace(60), ("pending", Value::Null));

        check(
            &Graceful,
            waiting.clone(),
            grace(20),
            ("mark", at("2024-01-01T00:00:50Z", 20)),
        );

        check(&Graceful, waiting, grace(0), ("remove", at(NOW, 0)));

        // The shortened period would have ended already, so one second is left.
        check(
            &Graceful,
            at("2024-01-01T00:00:31Z", 30),
            grace(20),
            ("mark", at(NOW, 1)),
        );

        check(
            &Graceful,
            at("2024-01-01T00:00:20Z", 0),
            DeletionOptions::default(),
            ("remove", at("2024-01-01T00:00:20Z", 0)),
        );
    }

    #[test]
    fn removing_the_last_finalizer_completes_the_deletion() {
        let old = json!({"metadata": {"finalizers": ["a/b"], "deletionTimestamp": NOW, "deletionGracePeriodSeconds": 0}});
        let mut new = old.clone();
        assert!(!finished_by_update(&new, &old));
        set(&mut new, "metadata.finalizers", json!([]));
        assert!(finished_by_update(&new, &old));
        assert!(!finished_by_update(&new, &json!({"metadata": {}})));
    }
}
