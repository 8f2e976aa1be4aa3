//! Measures one create and one read of an object of every kind. The objects are those of recorded requests, created
//! under many names. The result includes the work of controllers, as upstream's result does.

use ::tests::meter::CpuMeter;
use ::tests::recorded::{self, Collection, RecordedCreate};
use std::net::IpAddr;

use http::Method;
use serde_json::Value;

use super::watch::revision;
use super::{ServerUnderTest, account};
use crate::client::{EncodedRequest, LoadConnection};
use crate::load::{LoadClients, closed_loop};
use crate::table::ResultTable;
use crate::{BenchArgs, objects};

const CLIENTS: usize = 16;
/// Number of objects of a kind.
const OPERATIONS: usize = 200;
/// How often a comparison of builds creates and deletes that many objects.
const ROUNDS: usize = 5;
/// Number of recorded objects of a kind that are tried until one can be created. Some depend on objects that do not
/// exist here.
const TRIES_MAX: usize = 8;
const JSON: &str = "application/json";
/// Number of bytes of the reason that are printed for a skipped kind.
const WHY_MAX: usize = 160;

/// An object that can be created any number of times under different names.
struct SampleObject {
    path: String,
    body: Value,
    names: NamingScheme,
    /// Whether the object can be read after its creation. Reviews are answered but not stored.
    is_kept: bool,
}

/// How the objects of a kind are named.
#[derive(Clone, Copy)]
enum NamingScheme {
    /// Without a name, which reviews must not have.
    None,
    Words,
    /// By an IP address, as IPAddress objects are.
    Addresses,
}

/// Creates and reads objects of every kind that was recorded, and deletes them again.
pub(super) async fn kinds(
    subject: &ServerUnderTest,
    options: &BenchArgs,
    table: &mut ResultTable,
) -> anyhow::Result<()> {
    let mut connection = subject.target.connect().await?;

    for (collection, bodies) in recorded::created() {
        let Collection {
            group,
            version,
            plural,
        } = &collection;

        if !options.wants_kind(plural) {
            continue;
        }

        let name = format!(
            "{plural} {group}{}{version}",
            if group.is_empty() { "" } else { "/" }
        );

        subject.turn.next_case().await;

        match specimen(&mut connection, &collection, &bodies).await {
            Ok(specimen) if subject.turn.is_shared() => match in_rounds(subject, &specimen).await {
                Ok((create, writes)) => table.with_writes(&name, create, writes),
                Err(error) => table.failed(&name, &error),
            },
            Ok(specimen) => match measure(subject, &specimen).await {
                Ok((create, read)) => table.kind(&name, create, read),
                Err(error) => table.failed(&name, &error),
            },
            Err(why) => {
                let why = format!("{why:#}");
                table.skipped(&name, why.get(..WHY_MAX).unwrap_or(&why).trim_end());
            }
        }
    }

    Ok(())
}

/// Returns the CPU time in ms of a create and of a read.
async fn measure(subject: &ServerUnderTest, specimen: &SampleObject) -> anyhow::Result<(f64, Option<f64>)> {
    let count = subject.scaled(OPERATIONS);

    let cost = async |call: fn(&SampleObject, usize) -> EncodedRequest| {
        let calls = (0..count).map(|index| call(specimen, index)).collect();
        let outcome = closed_loop(&subject.target, &subject.pids, CLIENTS, calls).await?;
        anyhow::Ok(outcome.reading.cpu_ms / f64::from(u32::try_from(count)?))
    };

    let create = cost(SampleObject::create).await?;

    if !specimen.is_kept {
        return Ok((create, None));
    }

    subject.settle().await?;
    let read = cost(SampleObject::get).await?;
    cost(SampleObject::delete).await?;
    Ok((create, Some(read)))
}

/// For a comparison of builds: the CPU time in ms of a create with the work that follows it, and the number of writes
/// that it causes. A build with a further controller makes more of them.
async fn in_rounds(subject: &ServerUnderTest, specimen: &SampleObject) -> anyhow::Result<(f64, f64)> {
    let count = subject.scaled(OPERATIONS);
    let mut connection = subject.target.connect().await?;

    let mut revision = async || {
        anyhow::Ok(
            revision(&mut connection, "/api/v1/namespaces")
                .await?
                .parse::<f64>()?,
        )
    };

    let mut clients = LoadClients::connect(&subject.target, CLIENTS).await?;
    let mut cpu_ms = 0.0;
    let mut writes = 0.0;

    for round in 0..ROUNDS {
        let indexes = round * OPERATIONS..round * OPERATIONS + count;
        let calls = indexes.clone().map(|index| specimen.create(index)).collect();
        subject.hand_over().await?;
        let before = revision().await?;
        let meter = CpuMeter::start(&subject.pids)?;
        clients.send(calls).await?;
        subject.hand_over().await?;
        cpu_ms += meter.read()?.cpu_ms;
        writes += revision().await? - before;

        if specimen.is_kept {
            clients
                .send(indexes.map(|index| specimen.delete(index)).collect())
                .await?;
        }
    }

    subject.hand_over().await?;
    let operations = f64::from(u32::try_from(ROUNDS * count)?);
    Ok((cpu_ms / operations, writes / operations))
}

/// Finds the first recorded object that can be created under another name, in a separate namespace for each kind:
/// quotas and limits of one kind must not affect the objects of the next.
async fn specimen(
    connection: &mut LoadConnection,
    collection: &Collection,
    bodies: &[RecordedCreate],
) -> anyhow::Result<SampleObject> {
    let mut last = anyhow::anyhow!("nothing was recorded");

    for created in bodies.iter().take(TRIES_MAX) {
        let namespace = match created.namespace.as_str() {
            "" => String::new(),
            _ => own_namespace(connection, collection).await?,
        };

        let mut specimen = SampleObject::new(collection, created, &namespace)?;

        match try_out(connection, &mut specimen).await {
            Ok(()) => return Ok(specimen),
            Err(error) => last = error,
        }
    }

    Err(last)
}

/// Creates two objects, because some recorded objects use a value that only one object can have. They are deleted
/// afterwards. Their names are not used again, because the deletion of some kinds takes a while.
async fn try_out(connection: &mut LoadConnection, specimen: &mut SampleObject) -> anyhow::Result<()> {
    const TRIED: [usize; 2] = [ROUNDS * OPERATIONS, ROUNDS * OPERATIONS + 1];
    let mut tried = Ok(());

    for index in TRIED {
        tried = tried.and(connection.send(&specimen.create(index)).await.map(drop));
    }

    for index in TRIED {
        specimen.is_kept = connection.send(&specimen.get(index)).await.is_ok();

        if specimen.is_kept {
            connection.send(&specimen.delete(index)).await?;
        }
    }

    tried
}

async fn own_namespace(connection: &mut LoadConnection, collection: &Collection) -> anyhow::Result<String> {
    let name = format!(
        "bench-{}-{}",
        collection.plural,
        collection.group.replace('.', "-")
    );

    let name = name.trim_end_matches('-').to_owned();
    let path = format!("/api/v1/namespaces/{name}");

    if connection.send(&EncodedRequest::get(path)).await.is_err() {
        let body = objects::namespace(&name);

        connection
            .send(&EncodedRequest::with_body(
                Method::POST,
                "/api/v1/namespaces",
                JSON,
                body,
            ))
            .await?;

        account(connection, &name).await?;
    }

    Ok(name)
}

impl SampleObject {
    /// Takes a recorded object and replaces its namespace everywhere.
    fn new(collection: &Collection, created: &RecordedCreate, namespace: &str) -> anyhow::Result<Self> {
        let mut text = created.body.to_string();

        if !namespace.is_empty() {
            text = text.replace(&format!("{:?}", created.namespace), &format!("{namespace:?}"));
        }

        let mut body: Value = serde_json::from_str(&text)?;
        let metadata = &mut body["metadata"];

        let names = match metadata["name"].as_str() {
            Some(name) if name.parse::<IpAddr>().is_ok() => NamingScheme::Addresses,
            None if metadata["generateName"].is_null() => NamingScheme::None,
            _ => NamingScheme::Words,
        };

        if let Some(metadata) = metadata.as_object_mut() {
            metadata.remove("generateName");
        }

        Ok(Self {
            path: collection.path(namespace),
            body,
            names,
            is_kept: true,
        })
    }

    fn name(&self, index: usize) -> String {
        match self.names {
            NamingScheme::Addresses => format!("198.18.{}.{}", index / 256, index % 256),
            NamingScheme::None | NamingScheme::Words => format!("bench-{index}"),
        }
    }

    fn create(&self, index: usize) -> EncodedRequest {
        let mut body = self.body.clone();

        if !matches!(self.names, NamingScheme::None) {
            body["metadata"]["name"] = self.name(index).into();
        }

        EncodedRequest::with_body(Method::POST, &self.path, JSON, body.to_string())
    }

    fn get(&self, index: usize) -> EncodedRequest {
        EncodedRequest::get(format!("{}/{}", self.path, self.name(index)))
    }

    /// Deletes without a grace period, which a pod would have otherwise.
    fn delete(&self, index: usize) -> EncodedRequest {
        let path = format!("{}/{}?gracePeriodSeconds=0", self.path, self.name(index));

        EncodedRequest {
            method: Method::DELETE,
            ..EncodedRequest::get(path)
        }
    }
}
