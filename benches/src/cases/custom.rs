//! Measures custom resources: objects with ten properties and two rules, and their definitions.

use std::time::{Duration, Instant};

use ::tests::meter::rss_mb;
use http::Method;
use serde_json::{Value, json};

use super::ServerUnderTest;
use super::writes::{CLIENTS, JSON, row};
use crate::client::{EncodedRequest, LoadConnection};
use crate::load::closed_loop;
use crate::objects::NAMESPACE;
use crate::table::ResultTable;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
/// Number of requests of a row.
const OPERATIONS: usize = 2000;
/// Number of lists of a row.
const LISTS: usize = 20;
/// Number of definitions after which the time until they are served is known.
const SERVED: usize = 21;
/// Number of definitions whose memory is measured. Twice as many must still work.
const MANY: usize = 1000;

/// Creates, reads and lists objects.
pub(super) async fn objects(subject: &ServerUnderTest, table: &mut ResultTable) -> anyhow::Result<()> {
    let mut connection = subject.target.connect().await?;
    served(&mut connection, "gadgets").await?;
    let path = collection("gadgets");
    let count = subject.scaled(OPERATIONS);

    for clients in CLIENTS {
        let calls = (0..count).map(|index| create("gadgets", &format!("gadget-{clients}-{index:05}")));
        row(subject, table, "create_custom", clients, calls.collect()).await?;
    }

    subject.settle().await?;

    for clients in CLIENTS {
        let calls = (0..count).map(|index| EncodedRequest::get(format!("{path}/gadget-1-{index:05}")));
        row(subject, table, "get_custom", clients, calls.collect()).await?;
    }

    let lists = (0..LISTS).map(|_| EncodedRequest::get(&path));
    row(subject, table, "list_custom", 1, lists.collect()).await
}

/// Measures the time until a definition is served, and the memory of many definitions. Then creates objects of the last one.
pub(super) async fn definitions(subject: &ServerUnderTest, table: &mut ResultTable) -> anyhow::Result<()> {
    let mut connection = subject.target.connect().await?;
    let mut delays = Vec::new();

    for index in 0..SERVED {
        delays.push(served(&mut connection, &format!("early{index}s")).await?);
    }

    delays.sort_unstable();
    table.value("definition_served", delays[SERVED / 2].as_secs_f64() * 1e3, "ms");

    let many = subject.scaled(MANY);
    subject.settle().await?;
    let before = rss_mb(&subject.pids)?;
    define_all(subject, 0..many).await?;
    subject.settle().await?;
    let each = (rss_mb(&subject.pids)? - before) * 1e3 / f64::from(u32::try_from(many)?);
    table.value("definition_rss", each, "kB");

    define_all(subject, many..2 * many).await?;
    let last = format!("late{}s", 2 * many - 1);
    served_now(&mut connection, &last).await?;
    let calls = (0..subject.scaled(OPERATIONS)).map(|index| create(&last, &format!("gadget-{index:05}")));
    row(subject, table, "create_custom_of_2000", 16, calls.collect()).await
}

async fn define_all(subject: &ServerUnderTest, numbers: std::ops::Range<usize>) -> anyhow::Result<()> {
    let calls = numbers.map(|index| define(&format!("late{index}s"))).collect();
    closed_loop(&subject.target, &subject.pids, 16, calls).await?;
    Ok(())
}

/// Creates a definition, and returns the time until its objects can be listed.
pub(super) async fn served(connection: &mut LoadConnection, plural: &str) -> anyhow::Result<Duration> {
    connection.send(&define(plural)).await?;
    served_now(connection, plural).await
}

async fn served_now(connection: &mut LoadConnection, plural: &str) -> anyhow::Result<Duration> {
    /// Time after which a definition counts as not served.
    const WAIT_MAX: Duration = Duration::from_secs(60);
    let began = Instant::now();
    let list = EncodedRequest::get(collection(plural));

    loop {
        match connection.send(&list).await {
            Ok(_) => return Ok(began.elapsed()),
            Err(error) if began.elapsed() > WAIT_MAX => return Err(error),
            Err(_) => tokio::time::sleep(Duration::from_millis(1)).await,
        }
    }
}

/// The group of a resource. Operators have about ten definitions in a group.
fn group(plural: &str) -> String {
    let number: String = plural.chars().filter(char::is_ascii_digit).collect();
    let tens = number.parse::<usize>().map_or(0, |number| number / 10);
    format!("bench{tens}.example.com")
}

pub(super) fn collection(plural: &str) -> String {
    format!("/apis/{}/v1/namespaces/{NAMESPACE}/{plural}", group(plural))
}

fn define(plural: &str) -> EncodedRequest {
    let kind = plural.trim_end_matches('s');
    let group = group(plural);

    let body = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.{group}")},
        "spec": {
            "group": group, "scope": "Namespaced",
            "names": {"plural": plural, "singular": kind, "kind": format!("{}{}", kind[..1].to_uppercase(), &kind[1..])},
            "versions": [{
                "name": "v1", "served": true, "storage": true, "subresources": {"status": {}},
                "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec(), "status": {
                    "type": "object", "properties": {"phase": {"type": "string"}}}}}},
            }],
        },
    });

    EncodedRequest::with_body(Method::POST, DEFINITIONS, JSON, body.to_string())
}

/// Ten properties and two rules.
fn spec() -> Value {
    json!({
        "type": "object",
        "required": ["size", "image"],
        "properties": {
            "size": {"type": "integer", "minimum": 0, "maximum": 100},
            "sizeMax": {"type": "integer", "default": 100},
            "image": {"type": "string", "maxLength": 200},
            "mode": {"type": "string", "enum": ["fast", "safe"], "default": "safe"},
            "paused": {"type": "boolean"},
            "ratio": {"type": "number"},
            "hosts": {"type": "array", "maxItems": 20, "items": {"type": "string", "maxLength": 100}},
            "labels": {"type": "object", "maxProperties": 20, "additionalProperties": {"type": "string", "maxLength": 63}},
            "port": {"x-kubernetes-int-or-string": true},
            "secret": {"type": "object", "properties": {"name": {"type": "string", "maxLength": 253}}},
        },
        "x-kubernetes-validations": [
            {"rule": "self.size <= self.sizeMax", "message": "size may not exceed sizeMax"},
            {"rule": "!has(self.hosts) || self.hosts.all(host, host.endsWith('.example.com'))"},
        ],
    })
}

pub(super) fn create(plural: &str, name: &str) -> EncodedRequest {
    let kind = plural.trim_end_matches('s');

    let body = json!({
        "apiVersion": format!("{}/v1", group(plural)), "kind": format!("{}{}", kind[..1].to_uppercase(), &kind[1..]),
        "metadata": {"name": name, "labels": {"app": "bench"}},
        "spec": {
            "size": 3, "image": "registry.example.com/team/web:1.2.3", "paused": false, "ratio": 0.5,
            "hosts": ["a.example.com", "b.example.com"], "labels": {"team": "a"}, "port": "http",
            "secret": {"name": "keys"},
        },
    });

    EncodedRequest::with_body(Method::POST, collection(plural), JSON, body.to_string())
}
