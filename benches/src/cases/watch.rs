//! Measures the delivery of one change to one of 500 watchers.
//!
//! One client replaces objects in a closed loop. 500 watchers of its namespace on 50 connections count the events. The
//! result includes the writes, as upstream's does. A delay is the time from sending a write to receiving the event.

use std::time::{Duration, Instant};

use anyhow::ensure;
use http::Method;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;

use super::ServerUnderTest;
use super::slices::SLICES;
use crate::client::{EncodedRequest, LoadConnection};
use crate::load::LoadResult;
use crate::objects::{self, WATCHED_NAMESPACE, collection};
use crate::table::ResultTable;
use ::tests::meter::CpuMeter;

const CONNECTIONS: usize = 50;
const WATCHERS: usize = 500;
const WRITES: usize = 300;
/// Number of objects that are written in turn.
const OBJECTS: usize = 10;
/// Time that the last events may take after the last write was answered.
const DRAIN_MAX: Duration = Duration::from_secs(60);
const JSON: &str = "application/json";

/// Opens the watches, writes, and waits until every watcher has received every write.
pub(super) async fn fan_out(subject: &ServerUnderTest, table: &mut ResultTable) -> anyhow::Result<()> {
    let maps = collection(WATCHED_NAMESPACE, "configmaps");
    let mut writer = subject.target.connect().await?;

    for index in 0..OBJECTS {
        let body = objects::config_map(&format!("w-{index}"), 0);

        writer
            .send(&EncodedRequest::with_body(Method::POST, &maps, JSON, body))
            .await?;
    }

    let revision = revision(&mut writer, &maps).await?;
    let writes = subject.scaled(WRITES);
    let streams = open(subject, &format!("{maps}?watch=true&resourceVersion={revision}")).await?;
    let watchers = streams.len();
    let meter = CpuMeter::start(&subject.pids)?;

    let tasks: Vec<_> = streams
        .into_iter()
        .map(|stream| tokio::spawn(arrivals(stream, writes)))
        .collect();

    let sent = write(subject, &mut writer, &maps, writes).await?;
    let mut delays = Vec::with_capacity(watchers * writes);

    for task in tasks {
        let arrived = tokio::time::timeout(DRAIN_MAX, task).await???;

        ensure!(
            arrived.len() == writes,
            "a watcher received {} of {writes} writes",
            arrived.len()
        );

        delays.extend(
            arrived
                .iter()
                .zip(&sent)
                .map(|(arrived, sent)| arrived.duration_since(*sent)),
        );
    }

    let reading = meter.read()?;
    delays.sort_unstable();
    let events = delays.len();

    table.load(
        "watch_event_500",
        1,
        &LoadResult {
            reading,
            delays,
            bytes: 0,
        },
        events,
    );

    Ok(())
}

async fn open(subject: &ServerUnderTest, path: &str) -> anyhow::Result<Vec<Incoming>> {
    let connections = subject.scaled(CONNECTIONS);
    let watchers = subject.scaled(WATCHERS);
    let mut streams = Vec::with_capacity(watchers);

    for _ in 0..connections {
        let mut connection = subject.target.connect().await?;

        for _ in 0..watchers / connections {
            streams.push(stream(&mut connection, path).await?);
        }
    }

    Ok(streams)
}

async fn stream(connection: &mut LoadConnection, path: &str) -> anyhow::Result<Incoming> {
    let response = connection.open(&EncodedRequest::get(path)).await?;

    ensure!(
        response.status() == http::StatusCode::OK,
        "a watch answers {}",
        response.status()
    );

    Ok(response.into_body())
}

async fn write(
    subject: &ServerUnderTest,
    writer: &mut LoadConnection,
    maps: &str,
    writes: usize,
) -> anyhow::Result<Vec<Instant>> {
    let calls: Vec<EncodedRequest> = (0..writes)
        .map(|index| {
            let name = format!("w-{}", index % OBJECTS);
            let body = objects::config_map(&name, index + 1);
            EncodedRequest::with_body(Method::PUT, format!("{maps}/{name}"), JSON, body)
        })
        .collect();

    let mut sent = Vec::with_capacity(writes);

    for slice in calls.chunks(writes.div_ceil(SLICES)) {
        for call in slice {
            sent.push(Instant::now());
            writer.send(call).await?;
        }

        subject.hand_over().await?;
    }

    Ok(sent)
}

/// The time at which each of `count` events was complete. Each event is one line.
async fn arrivals(mut stream: Incoming, count: usize) -> anyhow::Result<Vec<Instant>> {
    let mut arrived = Vec::with_capacity(count);

    while arrived.len() < count
        && let Some(frame) = stream.frame().await
    {
        let Ok(data) = frame?.into_data() else { continue };
        let now = Instant::now();
        arrived.extend(data.iter().filter(|byte| **byte == b'\n').map(|_| now));
    }

    Ok(arrived)
}

/// The current revision of a collection.
pub(super) async fn revision(connection: &mut LoadConnection, path: &str) -> anyhow::Result<String> {
    let answer = connection
        .send(&EncodedRequest::get(format!("{path}?limit=1")))
        .await?;

    let head = String::from_utf8_lossy(&answer.head).into_owned();

    let found = head
        .split_once("\"resourceVersion\":\"")
        .and_then(|(_, rest)| rest.split('"').next());

    Ok(found
        .ok_or_else(|| anyhow::anyhow!("a list without resourceVersion: {head}"))?
        .to_owned())
}
