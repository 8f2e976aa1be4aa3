//! Bodies, parties and queues without a server.

use super::*;
use futures::FutureExt as _;
use futures::future::BoxFuture;

const MIB: usize = 1 << 20;

fn share(name: &str) -> MemoryShare {
    MemoryShare::of(Some(Arc::new(UserInfo::authenticated(name, &[]))))
}

/// A body of unknown length that sends a piece of this size each second.
fn paced(bytes: usize, count: usize) -> Body {
    Body::from_stream(futures::stream::iter(0..count).then(move |_| async move {
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok::<_, std::convert::Infallible>(vec![b' '; bytes])
    }))
}

#[tokio::test(start_paused = true)]
async fn a_body_has_limits_of_size_and_speed() {
    let check = async |mut body: Body, expected: Result<usize, u16>, seconds: u64| {
        let began = Instant::now();

        let read = BodyLimiter::new(4 << 30)
            .receive(&mut share("ann"), &mut body, BYTES_MAX)
            .await;

        let read = read.map(|bytes| bytes.len()).map_err(|error| error.code());
        assert_eq!((read, began.elapsed().as_secs()), (expected, seconds));
    };

    check(Body::from(vec![0; BYTES_MAX]), Ok(BYTES_MAX), 0).await;
    check(Body::from(vec![0; BYTES_MAX + 1]), Err(413), 0).await;
    check(paced(MIB, 100), Err(413), 4).await;
    check(paced(20_000, 50), Ok(1_000_000), 50).await;
    check(paced(1, 100), Err(504), 10).await;
}

#[test]
fn parties_that_fill_the_memory_leave_room_for_another() {
    let bodies = BodyLimiter::new(512 * MIB);

    let take = |name: &str, bytes| {
        let mut share = share(name);
        bodies.count(&mut share, bytes).ok().map(|()| share)
    };

    let accounts = (0..).map_while(|number| take(&format!("system:serviceaccount:shop:a{number}"), MIB));
    let shop: Vec<_> = accounts.collect();
    let bob: Vec<_> = (0..).map_while(|_| take("bob", MIB)).collect();
    assert_eq!((shop.len(), bob.len()), (64, 32));
    assert!(take("bob", SMALL_BYTES).is_some());
    assert!(bodies.count(&mut MemoryShare::of(None), 16 * MIB).is_ok());
    assert!(take("ann", BYTES_MAX).is_some());

    drop(shop);
    assert!(take("bob", 60 * MIB).is_some());
}

/// A party, and the weight of its request.
type WeightedRequest = (&'static str, usize);

/// The requests arrive in this order at a queue with room for a weight of 9. `expected` has the requests that are admitted
/// together; after each such batch, the oldest running request ends.
#[track_caller]
fn check_order(requests: &[WeightedRequest], expected: &[&[WeightedRequest]]) {
    let queue = WeightedQueue::new(9);
    let mut waiting: Vec<(WeightedRequest, BoxFuture<'_, QueuePermit>)> = Vec::new();

    for &(party, weight) in requests {
        waiting.push(((party, weight), queue.enter(party, weight).boxed()));
    }

    let mut batches = Vec::new();
    let mut running = std::collections::VecDeque::new();

    while !waiting.is_empty() {
        let mut batch = Vec::new();

        waiting.retain_mut(|(request, entering)| {
            let Some(permit) = entering.now_or_never() else {
                return true;
            };

            batch.push(*request);
            running.push_back(permit);
            false
        });

        batches.push(batch);
        running.pop_front().expect("a request runs while others wait");
    }

    assert_eq!(batches, expected);
}

#[test]
fn a_party_delays_mostly_itself() {
    check_order(
        &[("a", 2), ("a", 2), ("a", 2), ("b", 2)],
        &[&[("a", 2), ("a", 2), ("b", 2)], &[("a", 2)]],
    );

    check_order(
        &[("a", 99), ("a", 99), ("a", 99), ("a", 99), ("b", 99)],
        &[
            &[("a", 99)],
            &[("a", 99)],
            &[("b", 99)],
            &[("a", 99)],
            &[("a", 99)],
        ],
    );

    check_order(
        &[("a", 99), ("b", 99), ("c", 2)],
        &[&[("a", 99), ("c", 2)], &[("b", 99)]],
    );
}

#[tokio::test(start_paused = true)]
async fn only_heavy_requests_of_clients_wait_for_heavy_ones() {
    let bodies = BodyLimiter::new(4 << 30);
    let mut first = share("eve");
    bodies.admit(&mut first, usize::MAX).await.unwrap();

    let code = async |mut share: MemoryShare, weight| {
        bodies
            .admit(&mut share, weight)
            .await
            .err()
            .map(|error| error.code())
    };

    assert_eq!(code(share("eve"), LIGHT_WEIGHT).await, None);
    assert_eq!(code(MemoryShare::of(None), usize::MAX).await, None);
    assert_eq!(code(share("ann"), usize::MAX).await, Some(429));
    drop(first);
    assert_eq!(code(share("ann"), usize::MAX).await, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn other_tasks_run_while_a_heavy_request_computes() {
    let heavy = tokio::spawn(async {
        let bodies = BodyLimiter::new(4 << 30);
        let mut share = share("eve");
        bodies.admit(&mut share, usize::MAX).await.unwrap();

        let work = async {
            tokio::time::sleep(Duration::from_millis(1)).await;
            let (sender, receiver) = std::sync::mpsc::channel();
            tokio::spawn(async move { sender.send(()) });
            receiver.recv_timeout(Duration::from_secs(60))
        };

        bodies.run(&share, work).await
    });

    assert_eq!(heavy.await.unwrap(), Ok(()));
}

#[test]
fn the_weight_follows_the_values_and_not_the_size() {
    let class = |media: &str, body: &[u8]| match weight::of_body(media, body) {
        ..=FREE_WEIGHT => "free",
        weight if weight <= LIGHT_WEIGHT => "light",
        _ => "heavy",
    };

    let protobuf = |content: &[u8]| [b"k8s\0\x12\x80\x80\x01", content].concat();
    let text = format!(r#"{{"a": "b && c *{}"}}"#, "x".repeat(MIB));

    for (media, body, expected) in [
        (
            "application/json",
            br#"{"metadata":{"name":"a"},"spec":{"holderIdentity":"b"}}"#.to_vec(),
            "free",
        ),
        ("application/apply-patch+yaml", text.into_bytes(), "light"),
        ("application/json", br#"{"":0},"#.repeat(5000), "heavy"),
        ("application/yaml", b"a: b\nc: [d]\n".to_vec(), "free"),
        ("application/yaml", b"- a: 0\n".repeat(5000), "heavy"),
        ("Application/YAML", b"a: &a [0]\nb: [*a]\n".to_vec(), "heavy"),
        (
            "application/json-patch+json",
            br#"[{"op":"remove","path":"/a"}]"#.to_vec(),
            "free",
        ),
        (
            "application/json-patch+json",
            br#"[{"op":"c\u006fpy"}]"#.to_vec(),
            "heavy",
        ),
        (
            "application/vnd.kubernetes.protobuf",
            protobuf(&b"some words here.".repeat(1024)),
            "free",
        ),
        (
            "application/vnd.kubernetes.protobuf",
            protobuf(&b"\x0a\0".repeat(8192)),
            "heavy",
        ),
    ] {
        assert_eq!(
            class(media, &body),
            expected,
            "{media}: {}",
            String::from_utf8_lossy(&body[..12])
        );
    }
}
