//! Estimates how many seats a request needs: a list by the bytes it holds in memory at once, a write by the
//! number of watches it notifies. The numbers are upstream's.
//!
//! Upstream: `k8s.io/apiserver/pkg/util/flowcontrol/request`.

use super::queues::WorkEstimate;
use crate::resources::request::info::RequestInfo;
use crate::resources::request::query::QueryParams;
use std::time::Duration;

/// Bytes of listed objects per seat: a list of this size causes as much load as an ordinary request.
const BYTES_A_SEAT: u64 = 100_000;
/// Bytes that a list of the newest state holds at once: it is sent in parts.
const STREAMED_BYTES_MAX: u64 = 1_000_000;
/// Seat limit of a list.
const LIST_SEATS_MAX: u32 = 100;
/// Seat limit of a write.
const WRITE_SEATS_MAX: u32 = 10;
/// Number of watches that one seat serves.
const WATCHERS_A_SEAT: u32 = 10;
/// How long a seat is needed to send an event to [`WATCHERS_A_SEAT`] watches.
const EVENT: Duration = Duration::from_millis(5);

/// Number and size of the stored objects of a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ObjectStats {
    pub(super) objects: u64,
    /// Approximate mean size of an object.
    pub(super) mean_bytes: u64,
}

/// The inputs of the estimate of seats for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestCost {
    /// Always one seat.
    Plain,
    /// The stored objects of the resource.
    List,
    /// The watches that the write notifies.
    Write,
}

impl RequestCost {
    /// What the cost of this request depends on.
    pub(super) fn of(info: &RequestInfo, query: &QueryParams) -> Self {
        match info.verb.as_str() {
            "list" => Self::List,
            "watch" if sends_initial_state(query) => Self::List,
            // Creating a token does not change the service account.
            "create" if info.resource == "serviceaccounts" && info.subresource == "token" => Self::Plain,
            "create" | "update" | "patch" | "delete" if info.is_resource => Self::Write,
            _ => Self::Plain,
        }
    }
}

/// Whether a watch first sends the current state. One that continues from a revision does not.
fn sends_initial_state(query: &QueryParams) -> bool {
    query.flag("sendInitialEvents") || matches!(query.text("resourceVersion"), "" | "0")
}

/// Whether a list reads the newest state and not that of an older revision.
fn reads_newest_state(query: &QueryParams) -> bool {
    match query.text("resourceVersionMatch") {
        "NotOlderThan" => true,
        "" if !query.text("continue").is_empty() => false,
        "" => limit(query) == 0 || matches!(query.text("resourceVersion"), "" | "0"),
        _ => false,
    }
}

fn limit(query: &QueryParams) -> u64 {
    query.text("limit").parse().unwrap_or_default()
}

/// The work of a list, or of a watch that sends the initial state. `seats_max` is the limit of the priority
/// level for one request.
pub(super) fn list(
    info: &RequestInfo,
    query: &QueryParams,
    stored: ObjectStats,
    seats_max: Option<u32>,
) -> WorkEstimate {
    let newest = info.verb == "watch" || reads_newest_state(query);

    let selects = ["fieldSelector", "labelSelector"]
        .iter()
        .any(|key| !query.text(key).is_empty());

    let page = match limit(query) {
        0 => stored.objects,
        limit => limit.min(stored.objects),
    };

    let loaded = match () {
        () if !info.name.is_empty() => 1,
        () if !newest && selects => page.max(stored.objects / 2),
        () => page,
    };

    let bytes = loaded.saturating_mul(stored.mean_bytes);

    let bytes = if newest {
        bytes.min(STREAMED_BYTES_MAX)
    } else {
        bytes
    };

    let seats = u32::try_from(bytes.div_ceil(BYTES_A_SEAT)).unwrap_or(u32::MAX);
    WorkEstimate::of(seats.clamp(1, seats_max.unwrap_or(LIST_SEATS_MAX).clamp(1, LIST_SEATS_MAX)))
}

/// The work of a write: one seat until the response, then seats for sending the events. Fewer than
/// [`WATCHERS_A_SEAT`] watches cost nothing.
pub(super) fn write(watchers: u32, seats_max: Option<u32>) -> WorkEstimate {
    if watchers < WATCHERS_A_SEAT {
        return WorkEstimate::of(1);
    }

    let wanted = watchers.div_ceil(WATCHERS_A_SEAT);
    let last = wanted.min(seats_max.unwrap_or(WRITE_SEATS_MAX).clamp(1, WRITE_SEATS_MAX));

    WorkEstimate {
        initial: 1,
        last,
        lingers: EVENT * wanted / last,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seats of `GET target` when `objects` objects of `mean_bytes` each are stored.
    fn seats(target: &str, objects: u64, mean_bytes: u64) -> u32 {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let query = QueryParams::parse(query);
        let info = crate::resources::request::info::parse("GET", path, &query);
        list(&info, &query, ObjectStats { objects, mean_bytes }, None).seats()
    }

    #[test]
    fn seats_of_a_list_grow_with_the_bytes_held_at_once() {
        const MAPS: &str = "/api/v1/configmaps";
        let past = |more: &str| format!("{MAPS}?resourceVersion=5&resourceVersionMatch=Exact{more}");
        assert_eq!(seats(MAPS, 0, 0), 1);
        assert_eq!(seats(MAPS, 50, 1000), 1);
        assert_eq!(seats(MAPS, 500, 1000), 5);

        assert_eq!(
            seats(MAPS, 10_000, 1000),
            10,
            "a list of the newest state is sent in parts"
        );

        assert_eq!(seats(&past(""), 1000, 1000), 10);
        assert_eq!(seats(&past(""), 1000, 10_000), 100);
        assert_eq!(seats(&past("&limit=100"), 1000, 10_000), 10);
        assert_eq!(seats(&past("&limit=100&labelSelector=a"), 1000, 10_000), 50);
        assert_eq!(seats(&format!("{MAPS}?limit=100&continue=x"), 1000, 10_000), 10);

        assert_eq!(
            seats(
                &format!("{MAPS}?fieldSelector=metadata.name%3Da"),
                1000,
                1_000_000
            ),
            10
        );

        assert_eq!(
            seats(&format!("{MAPS}?fieldSelector=metadata.name%3Da"), 1000, 1000),
            1
        );
    }

    #[test]
    fn the_level_limits_seats_of_a_request() {
        let stored = ObjectStats {
            objects: 1000,
            mean_bytes: 10_000,
        };

        let info =
            crate::resources::request::info::parse("GET", "/api/v1/configmaps", &QueryParams::default());

        assert_eq!(
            list(&info, &QueryParams::default(), stored, Some(4)),
            WorkEstimate::of(4)
        );

        assert_eq!(
            write(100, Some(2)),
            WorkEstimate {
                initial: 1,
                last: 2,
                lingers: Duration::from_millis(25)
            },
            "fewer seats, held for longer"
        );
    }

    #[test]
    fn a_write_holds_seats_while_watches_are_notified() {
        assert_eq!(write(9, None), WorkEstimate::of(1));

        assert_eq!(
            write(10, None),
            WorkEstimate {
                initial: 1,
                last: 1,
                lingers: EVENT
            }
        );

        assert_eq!(
            write(95, None),
            WorkEstimate {
                initial: 1,
                last: 10,
                lingers: EVENT
            }
        );

        assert_eq!(
            write(1000, None),
            WorkEstimate {
                initial: 1,
                last: 10,
                lingers: EVENT * 10
            }
        );
    }

    #[test]
    fn the_verb_decides_what_a_cost_depends_on() {
        let cost = |method: &str, target: &str| {
            let (path, query) = target.split_once('?').unwrap_or((target, ""));
            let query = QueryParams::parse(query);

            RequestCost::of(
                &crate::resources::request::info::parse(method, path, &query),
                &query,
            )
        };

        let maps = "/api/v1/namespaces/a/configmaps";
        assert_eq!(cost("GET", maps), RequestCost::List);
        assert_eq!(cost("GET", &format!("{maps}?watch=1")), RequestCost::List);

        assert_eq!(
            cost("GET", &format!("{maps}?watch=1&resourceVersion=7")),
            RequestCost::Plain
        );

        assert_eq!(cost("GET", &format!("{maps}/b")), RequestCost::Plain);
        assert_eq!(cost("POST", maps), RequestCost::Write);
        assert_eq!(cost("DELETE", &format!("{maps}/b")), RequestCost::Write);
        assert_eq!(cost("DELETE", maps), RequestCost::Plain);

        assert_eq!(
            cost("POST", "/api/v1/namespaces/a/serviceaccounts/b/token"),
            RequestCost::Plain
        );

        assert_eq!(cost("POST", "/version"), RequestCost::Plain);
    }
}
