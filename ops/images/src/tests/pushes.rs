//! Pushes to a cluster that keeps its blobs in memory, and fails as a script says.

use std::cell::RefCell;
use std::collections::{BTreeSet, VecDeque};

use api_objects::images::{self, PushRequest, PushResponse};
use bytes::Bytes;
use command::failure::FailureCode;
use http::Method;
use http_body_util::BodyExt as _;

use super::*;
use crate::upload::{PushTransport, UploadBody, push};

#[derive(Default)]
struct Cluster {
    blobs: RefCell<BTreeSet<String>>,
    /// What happens to the next requests: `.` success, `u` unavailable, `f` forbidden, `h` no answer, `l` the node is lost.
    script: RefCell<VecDeque<char>>,
}

impl PushTransport for Cluster {
    async fn send(
        &self,
        _: Method,
        path: &str,
        query: &[(&str, &str)],
        body: UploadBody,
    ) -> Result<Bytes, Failure> {
        let step = self.script.borrow_mut().pop_front();

        match step {
            Some('h') => std::future::pending().await,
            Some('f') => return Err(Failure::new(FailureCode::Permission, "forbidden")),
            Some(step @ ('u' | 'l')) => {
                self.blobs.borrow_mut().retain(|_| step == 'u');
                return Err(Failure::new(FailureCode::Unavailable, "unavailable"));
            }
            _ => {}
        }

        let body = body
            .collect()
            .await
            .map_err(|_| Failure::new(FailureCode::Unavailable, "broken"))?
            .to_bytes();

        let parameter = |key: &str| query.iter().find(|(own, _)| *own == key).unwrap().1.to_owned();
        let mut blobs = self.blobs.borrow_mut();

        let answer = match path.rsplit('/').next().unwrap() {
            "begin" => {
                let all = serde_json::from_slice::<PushRequest>(&body)
                    .unwrap()
                    .blobs
                    .into_iter()
                    .map(|blob| blob.digest);

                let missing = all.filter(|digest| !blobs.contains(digest)).collect();

                json!(PushResponse {
                    name: parameter("name"),
                    node: "node".to_owned(),
                    missing
                })
            }
            "blob" => {
                assert_eq!(
                    (digest_of(&body), body.len().to_string()),
                    (parameter("digest"), parameter("size"))
                );

                blobs.insert(parameter("digest"));
                json!({})
            }
            _ => {
                assert!(blobs.contains(&parameter("digest")));

                json!(images::PushedImage {
                    name: parameter("name"),
                    ..Default::default()
                })
            }
        };

        Ok(answer.to_string().into())
    }
}

/// The number of sent layers and of all, or the exit code.
async fn pushed(cluster: &Cluster, layers: &[&str], script: &str) -> String {
    let image = read(&Sample::layout(layers).tar(), None).unwrap().0.remove(0);
    cluster.script.replace(script.chars().collect());
    let result = push(cluster, &image, 2, &mut |_| {}).await;
    assert!(cluster.script.borrow().is_empty(), "{script}");

    let done = match result {
        Ok(done) => done,
        Err(failure) => return format!("exit {}", failure.code()),
    };

    assert!(
        image
            .blobs
            .keys()
            .all(|digest| cluster.blobs.borrow().contains(digest))
    );

    assert!(done.sent_bytes <= image.blobs.values().map(|blob| blob.content.size).sum());
    format!("{} of {}", done.sent_layers.len(), done.layers)
}

#[tokio::test(start_paused = true)]
async fn only_missing_layers_are_sent() {
    let cluster = Cluster::default();
    let large = "x".repeat(600_000);
    assert_eq!(pushed(&cluster, &[&large, "one", "one"], "").await, "2 of 2");
    assert_eq!(pushed(&cluster, &[&large, "two"], "").await, "1 of 2");
    assert_eq!(pushed(&cluster, &[&large, "two"], "").await, "0 of 2");
}

/// Without failures, the requests are one to begin, three blobs, and the commit.
#[tokio::test(start_paused = true)]
async fn a_push_continues_after_failures_that_may_pass() {
    for (script, expected) in [
        ("uu", "1 of 1"),
        ("uuu", "exit 9"),
        ("hhh", "exit 5"),
        ("f", "exit 8"),
        ("...h", "1 of 1"),
        ("....h", "1 of 1"),
        ("uu....uu", "1 of 1"),
        ("....l", "1 of 1"),
        ("....l....l....l", "exit 9"),
    ] {
        assert_eq!(
            pushed(&Cluster::default(), &["one"], script).await,
            expected,
            "{script}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn an_archive_that_shrinks_is_not_a_fault_of_the_cluster() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, Sample::layout(&["one"]).tar()).unwrap();
    let image = read_path(file.path(), None).unwrap().0.remove(0);
    file.as_file().set_len(0).unwrap();

    let failure = push(&Cluster::default(), &image, 2, &mut |_| {})
        .await
        .unwrap_err();

    assert_eq!(failure.code(), 1);
    assert!(failure.summary().contains("has become shorter"), "{failure}");
}
