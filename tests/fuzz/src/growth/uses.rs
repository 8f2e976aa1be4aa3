//! The ways to use a stored object: reads in every format, watches, and its history in every form.
//!
//! The input of a read is the object, and that of a request for its past is all its versions. The server may refuse a report as too
//! large, but must serve the object itself.

use http_body_util::BodyExt as _;
use schema::Tree;
use tower::ServiceExt as _;

use super::server::{JSON, PATIENCE, PROTOBUF, SERVER, YAML, request};
use super::{FILL, FILL_DEFAULT, pick, within};
use crate::mutate::SplitMix64;

const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";
const METADATA: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
const METADATA_LIST: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";

const BINARY_METADATA_LIST: &str =
    "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";

const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
/// With the default size, an input gets one in so many uses. Larger inputs take long to store, and get all.
const USES_PER_SAMPLE: usize = 5;
/// An input gets one unread watch for so many bytes of the largest size.
const FILL_PER_UNREAD_WATCH: usize = 2000;

pub(super) struct ObjectUnderTest<'a> {
    pub(super) collection: &'a str,
    pub(super) path: &'a str,
    pub(super) bytes: usize,
    pub(super) history_bytes: usize,
    /// One for each version, the oldest first.
    pub(super) revisions: &'a [u64],
}

impl ObjectUnderTest<'_> {
    pub(super) fn use_present(&self, numbers: &mut SplitMix64) {
        self.read(numbers);

        for accept in sample(numbers, [JSON, PROTOBUF, TABLE, METADATA]) {
            self.watch(accept);
        }

        if is_sampled(numbers) {
            self.leave_watches_unread();
        }

        self.read_past(numbers);
    }

    pub(super) fn use_deleted(&self, numbers: &mut SplitMix64) {
        let path = self.path;
        let last = self.revisions[self.revisions.len() - 1];
        let named = self.parameters();

        let requests = [
            ("GET", format!("{path}?history=versions")),
            ("GET", format!("{path}?history=diff&from=rev:{last}")),
            ("GET", format!("{path}?at=rev:{last}")),
            ("POST", format!("/kontiki/v1/undelete?dryRun=All&{named}")),
            (
                "POST",
                format!(
                    "/kontiki/v1/undelete?dryRun=All&{named}&at=rev:{}",
                    self.revisions[0]
                ),
            ),
        ];

        for (method, path) in sample(numbers, requests) {
            ask(method, &path, JSON, self.past_bytes());
        }
    }

    fn read(&self, numbers: &mut SplitMix64) {
        let list = self.collection;
        let path = self.path;
        let name = self.name();

        let lists = [
            ("", JSON),
            ("?pretty=true", JSON),
            ("?includeObject=Object", TABLE),
            ("", YAML),
            ("", PROTOBUF),
        ];

        let further = [
            (format!("{list}?limit=1"), JSON),
            (format!("{list}?resourceVersion=0"), METADATA_LIST),
            (list.to_owned(), BINARY_METADATA_LIST),
            (format!("{list}?labelSelector=by!=three,!absent&limit=500"), TABLE),
            (format!("{list}?fieldSelector=metadata.name={name}"), JSON),
            (path.to_owned(), JSON),
            (format!("{path}?pretty=true"), JSON),
            (path.to_owned(), YAML),
            (path.to_owned(), PROTOBUF),
            (path.to_owned(), TABLE),
            (path.to_owned(), METADATA),
        ];

        let lists = lists.map(|(query, accept)| (format!("{list}{query}"), accept));

        for (path, accept) in lists.into_iter().chain(sample(numbers, further)) {
            let code = ask("GET", &path, accept, self.bytes);

            assert!(
                code == 200 || (code, accept) == (406, PROTOBUF),
                "{code} for a read as {accept}"
            );
        }

        let others = [
            format!("{path}/status"),
            format!("{path}/scale"),
            format!("/kontiki/v1/search?text={name}"),
        ];

        for path in sample(numbers, others) {
            ask("GET", &path, pick::<&str>(numbers, &[JSON, TABLE]), self.bytes);
        }
    }

    fn read_past(&self, numbers: &mut SplitMix64) {
        let path = self.path;
        let first = self.revisions[0];
        let any = *pick(numbers, self.revisions);

        let requests = [
            ("GET", format!("{path}?history=versions&limit=1000"), JSON),
            ("GET", format!("{path}?history=versions&automatic=false"), JSON),
            ("GET", format!("{path}?history=blame"), JSON),
            ("GET", format!("{path}?history=diff&from=rev:{}", first - 1), JSON),
            (
                "GET",
                format!("{path}?history=diff&from=rev:{first}&to=rev:{any}"),
                JSON,
            ),
            ("GET", format!("{path}?at=rev:{any}"), YAML),
            ("GET", format!("{}?at=rev:{any}", self.collection), TABLE),
            (
                "GET",
                format!("/kontiki/v1/changes?from=rev:{}&automatic=false", first - 1),
                JSON,
            ),
            (
                "POST",
                format!(
                    "/kontiki/v1/revert?dryRun=All&{}&to=rev:{first}",
                    self.parameters()
                ),
                JSON,
            ),
        ];

        for (method, path, accept) in sample(numbers, requests) {
            ask(method, &path, accept, self.past_bytes());
        }
    }

    fn watch(&self, accept: &str) {
        println!("watching {} versions as {accept}", self.revisions.len());

        within(self.history_bytes, || {
            SERVER.runtime.block_on(self.read_events(accept))
        });
    }

    /// Reads an event for each version, and keeps none of them.
    async fn read_events(&self, accept: &str) {
        let Ok(reply) = SERVER.client.clone().oneshot(self.watch_request(accept)).await;
        let code = reply.status().as_u16();

        if (code, accept) == (406, PROTOBUF) {
            return;
        }

        assert_eq!(code, 200);
        let mut body = reply.into_body();
        let mut unread = Vec::new();
        let mut events = 0;

        // The watch ends early if its first revision has been compacted.
        while events < self.revisions.len()
            && let Some(frame) = tokio::time::timeout(PATIENCE, body.frame())
                .await
                .expect("an event for each version")
        {
            unread.extend_from_slice(frame.expect("a frame").data_ref().map_or(&[], |data| data));

            while let Some(bytes) = event_bytes(&unread, accept) {
                unread.drain(..bytes);
                events += 1;
            }
        }

        assert!(events > 0, "the watch ends without an event");
    }

    /// Many watches whose clients read nothing may together cost what one input may.
    fn leave_watches_unread(&self) {
        let count = *FILL / FILL_PER_UNREAD_WATCH;
        println!("leaving {count} watches unread");

        within(self.history_bytes, || {
            SERVER.runtime.block_on(async {
                let replies = SERVER.wire.open(&self.watch_request(JSON), count).await;

                assert!(
                    replies.iter().all(|reply| reply.status() == 200),
                    "a watch is refused"
                );

                // They take turns on the only worker with this one, so they can get as far.
                self.read_events(JSON).await;
            });
        });
    }

    fn watch_request(&self, accept: &str) -> http::Request<http_body_util::Full<bytes::Bytes>> {
        let list = self.collection;
        let name = self.name();
        let before = self.revisions[0] - 1;
        let path = format!("{list}?watch=true&fieldSelector=metadata.name={name}&resourceVersion={before}");
        request("GET", &path, [JSON, accept], Vec::new()).expect("a stored name fits into a URL")
    }

    /// A report has a budget, so a longer history than the largest input allows it no further cost.
    fn past_bytes(&self) -> usize {
        self.history_bytes.min(self.bytes.max(*FILL))
    }

    fn name(&self) -> &str {
        &self.path[self.collection.len() + 1..]
    }

    /// The parameters with which the endpoints of Kontiki name the object.
    fn parameters(&self) -> String {
        let steps: Vec<&str> = self.collection.split('/').collect();

        let (group, rest) = match steps[1] {
            "api" => (String::new(), &steps[3..]),
            _ => (format!(".{}", steps[2]), &steps[4..]),
        };

        let namespace = if rest.len() == 3 { rest[1] } else { "" };

        format!(
            "resource={}{group}&namespace={namespace}&name={}",
            rest[rest.len() - 1],
            self.name()
        )
    }
}

/// Reads what discovery and OpenAPI make of the definition in a group.
pub(super) fn discover(group: &str, definition_bytes: usize, numbers: &mut SplitMix64) {
    let binary = |version| format!("application/com.github.proto-openapi.spec.{version}@v1.0+protobuf");

    let mut documents = vec![
        ("/apis".to_owned(), DISCOVERY.to_owned()),
        (format!("/apis/{group}/v1"), JSON.to_owned()),
        ("/openapi/v3".to_owned(), JSON.to_owned()),
        (format!("/openapi/v3/apis/{group}/v1"), JSON.to_owned()),
        (format!("/openapi/v3/apis/{group}/v1"), binary("v3")),
    ];

    // This document also has all built-in kinds, which take a second.
    if *FILL > FILL_DEFAULT {
        documents.extend([JSON.to_owned(), binary("v2")].map(|accept| ("/openapi/v2".to_owned(), accept)));
    }

    for (path, accept) in sample(numbers, documents) {
        let (code, _) = SERVER.send("GET", &path, [JSON, &accept], Vec::new(), definition_bytes);
        assert_eq!(code, 200, "{path} as {accept}");
    }
}

/// Sends a request without a body, and returns the code. A refusal must be deliberate, and JSON must be readable.
fn ask(method: &str, path: &str, accept: &str, input_bytes: usize) -> u16 {
    let (code, body) = SERVER.send(method, path, [JSON, accept], Vec::new(), input_bytes);
    let beginning = String::from_utf8_lossy(&body[..body.len().min(300)]);
    println!("  {code}: {} bytes: {beginning}", body.len());
    assert_ne!(code, 500, "{beginning}");

    if accept.starts_with(JSON) {
        serde_json::from_slice::<Tree>(&body).expect("clients can decode the answer");
    }

    code
}

/// The length of the first event, if it is complete. One in protobuf begins with its length, and one in JSON is a line.
fn event_bytes(unread: &[u8], accept: &str) -> Option<usize> {
    let bytes = match accept {
        PROTOBUF => 4 + u32::from_be_bytes(*unread.first_chunk()?) as usize,
        _ => 1 + unread.iter().position(|byte| *byte == b'\n')?,
    };

    (bytes <= unread.len()).then_some(bytes)
}

fn sample<T>(numbers: &mut SplitMix64, uses: impl IntoIterator<Item = T>) -> Vec<T> {
    uses.into_iter().filter(|_| is_sampled(numbers)).collect()
}

fn is_sampled(numbers: &mut SplitMix64) -> bool {
    *FILL > FILL_DEFAULT || numbers.below(USES_PER_SAMPLE) == 0
}
