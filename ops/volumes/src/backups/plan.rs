//! Decides when a volume is due, and which server backs it up. All servers decide the same from the same state, so they need no
//! agreement. While they see different servers alive, a backup is made twice or late, which damages nothing.

use std::time::Duration;

use api_objects::volume_backups::{self, INTERVAL_MIN, VolumeBackupStatus};
use aws_lc_rs::digest::{SHA256, digest};
use jiff::SignedDuration;
use json_tree::Value;

use crate::context::MemberServer;

/// The pause after a failure doubles between these. It is never longer than the interval.
const RETRY_MIN: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_mins(15);
/// A backup that is further in the future shows that a clock is wrong, and counts as absent.
const SKEW_MAX: SignedDuration = SignedDuration::from_mins(1);

/// What a server knows about the last backups of a volume in the present destination.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RecentBackups {
    /// The age of the one in the volume's status, by the clocks of two hosts.
    pub(super) recorded: Option<SignedDuration>,
    /// The time since this process began its last complete one, by a clock that does not jump.
    pub(super) own: Option<Duration>,
    /// How often this process has failed since, and the time since the last failure.
    pub(super) failed: Option<(u32, Duration)>,
}

/// The interval that follows the last backup of a volume. One whose hook has failed because the pod was just starting on other
/// data is repeated soon.
pub(super) fn interval_after_last(volume: &Value, interval: Duration) -> Duration {
    let last = VolumeBackupStatus::of(volume).last;
    let was_too_early =
        last.is_some_and(|last| last.has_failed_hook && volume_backups::is_starting(volume, last.time));

    if was_too_early { INTERVAL_MIN } else { interval }
}

/// The time until the next backup.
pub(super) fn next_in(
    interval: Duration,
    RecentBackups {
        recorded,
        own,
        failed,
    }: RecentBackups,
) -> Duration {
    let recorded = recorded
        .filter(|age| *age > -SKEW_MAX)
        .map(|age| age.try_into().unwrap_or_default());

    let regular = own
        .or(recorded)
        .map_or(Duration::ZERO, |age| interval.saturating_sub(age));

    let retry = failed.map_or(Duration::ZERO, |(count, since)| {
        let pause = RETRY_MIN.saturating_mul(2_u32.saturating_pow(count.saturating_sub(1)));
        pause.min(RETRY_MAX).min(interval).saturating_sub(since)
    });

    regular.max(retry)
}

/// The live server that works on a volume. It is `last` if possible, so that a directory keeps getting incremental backups, and
/// not on the host of `avoided` if another one lives.
pub(super) fn in_charge<'a>(
    servers: &'a [MemberServer],
    volume: &str,
    last: Option<&str>,
    avoided: Option<&str>,
) -> Option<&'a MemberServer> {
    servers
        .iter()
        .filter(|server| server.is_live)
        .max_by_key(|server| {
            let is_elsewhere = !avoided.is_some_and(|node| is_on_host(server, node));

            // The highest of these hashes stays the highest when other servers come or go.
            let weight = digest(&SHA256, format!("{volume}/{}", server.id).as_bytes())
                .as_ref()
                .to_vec();

            (is_elsewhere, last == Some(&server.name), weight)
        })
}

/// Whether a server runs on the host of a node. A server without a node has the name of its host.
pub(super) fn is_on_host(server: &MemberServer, node: &str) -> bool {
    server.node.as_ref().unwrap_or(&server.name) == node
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use api_objects::kept::FORMER;
    use api_objects::volume_backups::STATUS;
    use json_tree::json;

    use super::*;

    /// A server on a node of the same name.
    fn live(name: &str) -> MemberServer {
        MemberServer {
            id: format!("id-{name}"),
            node: Some(name.to_owned()),
            name: name.to_owned(),
            is_live: true,
        }
    }

    fn dead(name: &str) -> MemberServer {
        MemberServer {
            is_live: false,
            ..live(name)
        }
    }

    fn chosen(servers: &[MemberServer], volume: u32, last: Option<&str>, avoided: Option<&str>) -> String {
        in_charge(servers, &format!("pvc-{volume}"), last, avoided)
            .map(|one| one.name.clone())
            .unwrap_or_default()
    }

    #[test]
    fn a_hook_that_fails_right_after_a_restore_is_repeated_soon() {
        let hour = Duration::from_hours(1);

        for (time, has_failed_hook, expected) in [
            ("2027-01-01T00:00:05Z", true, INTERVAL_MIN),
            ("2027-01-01T00:00:05Z", false, hour),
            ("2027-01-01T00:05:05Z", true, hour),
        ] {
            let former = json!([{"host": "h", "until": "2027-01-01T00:00:00Z"}]);

            let status = json!({"last": {
                "time": time, "destination": "/b", "server": "s", "isOnSameHost": false, "pauseMs": 1, "bytes": 1,
                "hasFailedHook": has_failed_hook,
            }});

            let annotations = json!({FORMER: former.to_string(), STATUS: status.to_string()});
            let volume = json!({"metadata": {"annotations": annotations}});
            assert_eq!(interval_after_last(&volume, hour), expected, "{time}");
        }
    }

    #[test]
    fn the_last_server_stays_while_it_is_alive_and_on_another_host() {
        for (case, (servers, last, avoided, allowed)) in [
            (vec![live("a")], None, Some("a"), vec!["a"]),
            (vec![live("a"), live("b"), live("c")], Some("b"), None, vec!["b"]),
            (
                vec![live("a"), live("b"), live("c")],
                Some("b"),
                Some("a"),
                vec!["b"],
            ),
            (
                vec![live("a"), live("b"), live("c")],
                Some("a"),
                Some("a"),
                vec!["b", "c"],
            ),
            (
                vec![live("a"), dead("b"), live("c")],
                Some("b"),
                Some("a"),
                vec!["c"],
            ),
            (
                vec![live("a"), dead("b"), dead("c")],
                Some("b"),
                Some("a"),
                vec!["a"],
            ),
            (vec![live("a"), live("b")], Some("removed"), Some("b"), vec!["a"]),
        ]
        .into_iter()
        .enumerate()
        {
            for volume in 0..20 {
                let one = chosen(&servers, volume, last, avoided);

                assert!(
                    allowed.contains(&one.as_str()),
                    "case {case}, {last:?} {avoided:?}: {one}"
                );
            }
        }
    }

    #[test]
    fn volumes_are_spread_and_only_those_of_a_lost_server_change_hands() {
        let mut counts = BTreeMap::new();

        for volume in 0..300 {
            let first = chosen(&[live("a"), live("b"), live("c")], volume, None, None);
            assert_eq!(
                chosen(&[live("c"), live("a"), live("b")], volume, None, None),
                first
            );
            assert_eq!(
                chosen(&[live("a"), live("b"), dead("c")], volume, None, None) == first,
                first != "c"
            );
            *counts.entry(first).or_insert(0) += 1;
        }

        assert!(
            counts.len() == 3 && counts.values().all(|count| *count > 70),
            "{counts:?}"
        );
    }

    #[test]
    fn a_wrong_clock_neither_stops_nor_repeats_backups() {
        const YEAR: i64 = 365 * 86_400;

        for (recorded, own, failed, expected) in [
            (None, None, None, 0),
            (Some(600), None, None, 3000),
            (Some(YEAR), None, None, 0),
            (Some(-5), None, None, 3600),
            (Some(-YEAR), None, None, 0),
            (Some(YEAR), Some(600), None, 3000),
            (Some(-YEAR), Some(600), None, 3000),
            (Some(0), Some(3600), None, 0),
            (None, None, Some((1, 0)), 10),
            (None, Some(4000), Some((3, 5)), 35),
            (None, None, Some((u32::MAX, 0)), 900),
            (Some(600), None, Some((1, 0)), 3000),
        ] {
            let recent = RecentBackups {
                recorded: recorded.map(SignedDuration::from_secs),
                own: own.map(Duration::from_secs),
                failed: failed.map(|(count, since)| (count, Duration::from_secs(since))),
            };

            assert_eq!(
                next_in(Duration::from_hours(1), recent).as_secs(),
                expected,
                "{recent:?}"
            );
        }

        let failing = RecentBackups {
            failed: Some((9, Duration::ZERO)),
            ..RecentBackups::default()
        };

        assert_eq!(next_in(Duration::from_mins(1), failing).as_secs(), 60);
    }
}
