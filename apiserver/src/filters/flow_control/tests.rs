//! Tests of waiting for seats, of cancelled requests and of configuration updates.

use super::*;
use json_tree::json;

/// The paused clock of the Tokio runtime.
struct PausedClock(tokio::time::Instant);

impl Clock for PausedClock {
    fn now(&self) -> Duration {
        self.0.elapsed()
    }
}

fn objects(shares: u32, queues: Tree) -> Vec<Tree> {
    vec![
        json!({"kind": "PriorityLevelConfiguration", "metadata": {"name": "few", "uid": "level"}, "spec": {
            "type": "Limited", "limited": {"nominalConcurrencyShares": shares, "limitResponse": queues},
        }}),
        json!({"kind": "PriorityLevelConfiguration", "metadata": {"name": "many", "uid": "other"}, "spec": {
            "type": "Limited", "limited": {"nominalConcurrencyShares": 600 - shares},
        }}),
        json!({"kind": "FlowSchema", "metadata": {"name": "all", "uid": "schema"}, "spec": {
            "priorityLevelConfiguration": {"name": "few"}, "distinguisherMethod": {"type": "ByUser"},
            "rules": [{
                "subjects": [{"kind": "Group", "group": {"name": "*"}}, {"kind": "User", "user": {"name": "*"}}],
                "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
                "resourceRules": [{
                    "verbs": ["*"], "apiGroups": ["*"], "resources": ["*"], "clusterScope": true, "namespaces": ["*"],
                }],
            }],
        }}),
    ]
}

/// A server with `seats` seats for the first of two levels.
fn flow(seats: u32, queues: Tree) -> FlowControl {
    let objects = objects(seats, queues);
    let table = FlowTable::new(objects.iter(), None, Duration::ZERO);

    FlowControl {
        table: ArcSwap::from_pointee(table),
        clock: Arc::new(PausedClock(tokio::time::Instant::now())),
        watches: WatchTracker::default(),
        party_seats: PartySeats::default(),
        rebalanced_at: AtomicU64::new(0),
    }
}

async fn send(
    flow: &FlowControl,
    user: &str,
    method: &str,
    target: &str,
) -> Result<SeatGuard, RejectedRequest> {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let query = QueryParams::parse(query);
    let info = Arc::new(crate::resources::request::info::parse(method, path, &query));

    let stored = || {
        Some(ObjectStats {
            objects: 1000,
            mean_bytes: 1000,
        })
    };

    flow.admit(
        SeatRequester {
            user: &Arc::new(UserInfo::new(user, &[])),
            party: None,
        },
        &info,
        &query,
        Duration::from_secs(15),
        stored,
    )
    .await
}

async fn ask(flow: &FlowControl, user: &str) -> Result<SeatGuard, RejectedRequest> {
    send(flow, user, "GET", "/version").await
}

fn queued() -> Tree {
    json!({"type": "Queue", "queuing": {"queues": 1, "handSize": 1, "queueLengthLimit": 2}})
}

/// Number of held seats and of waiting requests of the first level.
fn held_and_waiting(flow: &FlowControl) -> (u32, usize) {
    flow.table.load().levels[0].held_and_waiting()
}

#[tokio::test(start_paused = true)]
async fn a_waiting_request_gets_the_next_free_seat() {
    let flow = flow(1, queued());
    let first = ask(&flow, "a").await.ok().expect("a seat is free");
    let mut headers = HeaderMap::new();
    first.flows().add_headers(&mut headers);

    assert_eq!(
        (&headers[&SCHEMA_UID], &headers[&LEVEL_UID]),
        (&"schema".parse().expect("text"), &"level".parse().expect("text"))
    );

    let mut second = Box::pin(ask(&flow, "b"));
    assert!(futures::poll!(&mut second).is_pending());
    assert_eq!(held_and_waiting(&flow), (1, 1));
    drop(first);
    assert!(second.await.is_ok());
    assert_eq!(held_and_waiting(&flow), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn cancelled_and_timed_out_requests_leave_the_queue() {
    let flow = flow(1, queued());
    let first = ask(&flow, "a").await.ok().expect("a seat is free");
    let mut cancelled = Box::pin(ask(&flow, "b"));
    assert!(futures::poll!(&mut cancelled).is_pending());
    drop(cancelled);
    assert_eq!(held_and_waiting(&flow), (1, 0));

    let rejected = ask(&flow, "c")
        .await
        .err()
        .expect("the paused clock advances to the timeout");

    assert!(rejected.flows.is_some_and(|flows| flows.schema.name == "all"));
    assert_eq!((rejected.retry_after, held_and_waiting(&flow)), (1, (1, 0)));
    let (_, _, counts) = flow.counts().remove(0);
    assert_eq!(counts.rejections().last(), Some(("time-out", 1)));
    assert_eq!(counts.waited_rejected.get_sample_count(), 1);

    // A request that is cancelled after it got a seat gives the seat back.
    let mut granted = Box::pin(ask(&flow, "d"));
    assert!(futures::poll!(&mut granted).is_pending());
    drop(first);
    assert_eq!(held_and_waiting(&flow), (1, 0));
    drop(granted);
    assert_eq!(held_and_waiting(&flow), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_level_without_queues_rejects_at_once() {
    let flow = flow(1, json!({"type": "Reject"}));
    let _first = ask(&flow, "a").await.ok().expect("a seat is free");
    assert!(ask(&flow, "b").await.is_err());
    let (_, _, counts) = flow.counts().remove(0);
    assert_eq!(counts.rejections().next(), Some(("concurrency-limit", 1)));
}

#[tokio::test(start_paused = true)]
async fn an_update_keeps_unchanged_levels() {
    let flow = flow(1, queued());
    let first = ask(&flow, "a").await.ok().expect("a seat is free");
    let same = objects(1, queued());

    flow.table.store(Arc::new(FlowTable::new(
        same.iter(),
        Some(&flow.table.load()),
        Duration::ZERO,
    )));

    assert_eq!(held_and_waiting(&flow), (1, 0));
    let wider = objects(2, queued());

    flow.table.store(Arc::new(FlowTable::new(
        wider.iter(),
        Some(&flow.table.load()),
        Duration::ZERO,
    )));

    assert_eq!(
        held_and_waiting(&flow),
        (0, 0),
        "a changed level starts empty; requests of the old one end there"
    );

    drop(first);
    assert_eq!(held_and_waiting(&flow), (0, 0));
}

const WATCH: &str = "/api/v1/namespaces/a/configmaps?watch=1&resourceVersion=5";

#[tokio::test(start_paused = true)]
async fn a_write_holds_seats_while_watches_are_notified() {
    let flow = flow(1, queued());
    let mut watched = Vec::new();

    for _ in 0..25 {
        let mut granted = send(&flow, "w", "GET", WATCH)
            .await
            .ok()
            .expect("earlier watches gave back their seats");

        watched.extend(granted.take_watched());
    }

    let write = send(&flow, "a", "POST", "/api/v1/namespaces/a/configmaps")
        .await
        .ok()
        .expect("free");

    drop(write);

    assert_eq!(
        held_and_waiting(&flow),
        (1, 0),
        "three seats for five milliseconds become one for fifteen"
    );

    let before = flow.clock.now();

    assert!(
        ask(&flow, "b").await.is_ok(),
        "a task dispatches the request when the seat becomes free"
    );

    let waited = flow.clock.now() - before;
    assert!((15..=17).contains(&waited.as_millis()), "{waited:?}");
    drop(watched);
    drop(send(&flow, "a", "POST", "/api/v1/namespaces/a/configmaps").await);
    assert_eq!(held_and_waiting(&flow), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_watch_holds_seats_until_its_initial_state_is_sent() {
    let flow = flow(600, queued());

    let watch = send(&flow, "w", "GET", "/api/v1/configmaps?watch=1")
        .await
        .ok()
        .expect("free");

    assert_eq!(held_and_waiting(&flow), (10, 0));
    let seats = InitialSeats::new(watch);
    let other = seats.clone();
    other.release();
    assert_eq!(held_and_waiting(&flow), (0, 0));
    drop(seats);
    let (_, _, counts) = flow.counts().remove(0);
    assert_eq!(
        (
            counts.executed_watches.get_sample_count(),
            counts.executed.get_sample_count()
        ),
        (1, 0)
    );
}

#[tokio::test(start_paused = true)]
async fn debug_pages_show_levels_queues_and_requests() {
    let flow = flow(1, queued());

    let runs = send(&flow, "a", "GET", "/api/v1/namespaces/x/pods/p")
        .await
        .ok()
        .expect("free");

    tokio::time::advance(Duration::from_millis(1500)).await;

    let mut waits = Box::pin(send(
        &flow,
        "b",
        "PUT",
        "/apis/apps/v1/namespaces/y/deployments/d/scale",
    ));

    assert!(futures::poll!(&mut waits).is_pending());

    let cells = |page: &str, details: bool| -> Vec<Vec<String>> {
        let text = flow.dump(page, details).expect("a page");
        let line = |line: &str| line.split(',').map(|cell| cell.trim().to_owned()).collect();
        text.lines().map(line).collect()
    };

    let levels = cells("dump_priority_levels", false);

    assert_eq!(
        levels[1],
        ["few", "1", "false", "false", "1", "1", "1", "0", "0", "0"]
    );

    assert_eq!(
        levels[2],
        ["many", "0", "true", "false", "0", "0", "0", "0", "0", "0"]
    );

    let queues = cells("dump_queues", false);

    assert_eq!(
        queues[1],
        [
            "few",
            "0",
            "1",
            "1",
            "1",
            "1.50000000ss",
            "1",
            "1",
            "0.00300000ss"
        ]
    );

    let requests = cells("dump_requests", true);
    let times = ["1970-01-01T00:00:00Z", "1970-01-01T00:00:01.5Z"];

    let waiting = [
        "few",
        "all",
        "0",
        "0",
        "b",
        times[1],
        "1",
        "0",
        "0s",
        "0001-01-01T00:00:00Z",
    ];

    assert_eq!(requests[1][..10], waiting);

    assert_eq!(
        requests[1][10..],
        [
            "b",
            "update",
            "/apis/apps/v1/namespaces/y/deployments/d/scale",
            "y",
            "d",
            "apps/v1",
            "deployments",
            "scale"
        ]
    );

    assert_eq!(
        requests[2][..10],
        ["few", "all", "0", "-1", "a", times[0], "1", "0", "0s", times[0]]
    );

    assert_eq!(cells("dump_requests", false)[1].len(), 10);
    assert_eq!(flow.dump("dump_everything", false), None);
    drop(runs);
}

#[tokio::test(start_paused = true)]
async fn controllers_wait_while_leases_are_queued_but_not_for_ever() {
    for (level, pause) in [("node-high", 500), ("leader-election", 500), ("system", 0)] {
        let flow = flow(1, queued());
        let mut objects = objects(1, queued());
        objects[0]["metadata"]["name"] = level.into();
        objects[2]["spec"]["priorityLevelConfiguration"]["name"] = level.into();
        flow.update(&objects);

        let waited = async || {
            let began = tokio::time::Instant::now();
            flow.yield_to_leases().await;
            began.elapsed().as_millis()
        };

        let _running = ask(&flow, "a").await;
        assert_eq!(waited().await, 0);
        let mut queued = Box::pin(ask(&flow, "b"));
        assert!(futures::poll!(&mut queued).is_pending());
        assert_eq!(waited().await, pause);
    }
}

/// Each account is a flow of its own, so the accounts of one namespace took all seats and filled all queues.
#[tokio::test(start_paused = true)]
async fn one_party_takes_half_of_the_seats_at_most() {
    let flow = flow(40, queued());
    let query = QueryParams::default();
    let info = Arc::new(crate::resources::request::info::parse("GET", "/version", &query));

    let ask = async |name: String| {
        let user = Arc::new(UserInfo::new(&name, &[]));
        let party = crate::filters::parties::party(&user);

        flow.admit(
            SeatRequester {
                user: &user,
                party: Some(party),
            },
            &info,
            &query,
            Duration::from_secs(15),
            || None,
        )
        .await
        .ok()
    };

    let accounts = (0..1000).map(|number| ask(format!("system:serviceaccount:shop:a{number}")));

    let other = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        (held_and_waiting(&flow), ask("ann".to_owned()).await.is_some())
    };

    let (held, other) = tokio::join!(futures::future::join_all(accounts), other);
    assert_eq!((held.iter().flatten().count(), other), (20, ((20, 0), true)));
}

/// The renewals of 5,000 nodes did not fit into the queues of their level while the store was slow.
#[tokio::test(start_paused = true)]
async fn no_renewal_of_a_node_is_refused_and_nothing_else_passes_with_it() {
    let flow = FlowControl::new(Arc::new(PausedClock(tokio::time::Instant::now())));

    let send = async |node: usize, target: String| {
        let user = Arc::new(UserInfo::node(&node.to_string()));
        let query = QueryParams::default();
        let info = Arc::new(crate::resources::request::info::parse("PUT", &target, &query));

        flow.admit(
            SeatRequester {
                user: &user,
                party: Some(user.name.as_str()),
            },
            &info,
            &query,
            Duration::from_secs(15),
            || None,
        )
        .await
        .ok()
    };

    let lease =
        |node: usize| format!("/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{node}");

    // No renewal ends, so some find the queues full, and the others wait in vain.
    let mut running = futures::future::join_all((0..5000).map(|node| send(node, lease(node)))).await;
    assert_eq!(running.iter().flatten().count(), 5000);

    assert!(
        flow.counts()
            .iter()
            .all(|(_, _, counts)| counts.rejections().all(|(_, count)| count == 0))
    );

    // Borrowed seats must not let the following requests run.
    flow.rebalanced_at.store(u64::MAX, Ordering::Relaxed);

    assert!(
        send(4999, lease(4999)).await.is_none(),
        "a node has one spare seat"
    );

    running.pop();
    assert!(send(4999, lease(1)).await.is_none(), "the lease of another node");
    assert!(send(4999, "/api/v1/nodes/4999/status".to_owned()).await.is_none());
    assert!(send(4999, lease(4999)).await.is_some());
}

#[tokio::test(start_paused = true)]
async fn utilization_and_demand_are_weighted_by_time() {
    const SECOND: u64 = 1_000_000_000;

    // The only seat is held for 5 of 10 seconds, and in that time a second request waits in a queue of two places.
    let flow = flow(1, queued());
    let first = ask(&flow, "a").await.ok().expect("a seat is free");
    let mut second = Box::pin(ask(&flow, "b"));
    assert!(futures::poll!(&mut second).is_pending());

    tokio::time::advance(Duration::from_secs(5)).await;
    drop(second);
    drop(first);
    tokio::time::advance(Duration::from_secs(5)).await;

    // A scrape counts the time since the last request.
    let measured = flow.seats().remove(0).utilization;

    let until = |histogram: &TimingHistogram, bound: f64| {
        let index = histogram.bounds.iter().position(|known| *known == bound);
        histogram.buckets[..=index.expect("a bound")].iter().sum::<u64>() / SECOND
    };

    assert_eq!(
        [0.0, 0.99, 1.0].map(|bound| until(&measured.seats, bound)),
        [5, 5, 10]
    );
    assert_eq!(
        [0.75, 1.0].map(|bound| until(&measured.executing, bound)),
        [5, 10]
    );
    assert_eq!([0.25, 0.5].map(|bound| until(&measured.waiting, bound)), [5, 10]);
    assert_eq!([1.7, 2.0].map(|bound| until(&measured.demand, bound)), [5, 10]);
    assert_eq!(measured.seats.buckets.iter().sum::<u64>(), 10 * SECOND);
    assert_eq!(measured.seats.sum, 5e9);

    // The next request ends the period.
    assert!(ask(&flow, "a").await.is_ok());

    let expected = utilization::SeatDemand {
        peak: 2,
        average: 1.0,
        deviation: 1.0,
        smoothed: 2.0,
    };

    assert_eq!(flow.seats()[0].utilization.last_period, expected);

    // The smoothed demand halves in five idle minutes.
    tokio::time::advance(Duration::from_secs(300)).await;
    assert!(ask(&flow, "a").await.is_ok());
    let idle = flow.seats()[0].utilization.last_period;
    assert!(
        idle.average == 0.0 && (0.99..1.01).contains(&idle.smoothed),
        "{idle:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn the_requests_of_an_exempt_level_are_listed_while_they_execute() {
    let flow = flow(1, queued());
    let mut objects = objects(1, queued());
    objects[0]["spec"] = json!({"type": "Exempt"});
    flow.update(&objects);

    let rows = || -> Vec<String> {
        let page = flow.dump("dump_requests", true).expect("a page");
        page.lines().skip(1).map(|line| line.replace(' ', "")).collect()
    };

    let executes = ask(&flow, "ann").await.ok().expect("it is exempt");
    let start = "1970-01-01T00:00:00Z";
    assert_eq!(
        rows(),
        [format!(
            "few,all,-1,-1,ann,{start},1,0,0s,{start},ann,get,/version,,,,,"
        )]
    );

    drop(executes);
    assert!(rows().is_empty());
}
