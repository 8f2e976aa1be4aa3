//! Follows the health that drivers for ResourceClaims report for their devices.
//!
//! Upstream: `pkg/kubelet/cm/dra`.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prost::Message;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::Channel;

use crate::grpc;
use crate::model::gates::NodeGates;

/// A driver that reports health lists these among its versions. Both have the same messages.
const V1: &str = "v1.DRAResourceHealth";
const V1_ALPHA1: &str = "v1alpha1.DRAResourceHealth";
/// Pause before a stream that has ended is opened again, as upstream.
const RETRY: Duration = Duration::from_secs(5);
/// How long a report holds unless the driver gives a time, as upstream.
const VALID_SECONDS: u32 = 30;
/// Length of a message in bytes, as limited by the API.
const MESSAGE_MAX: usize = 1024;

/// The health of a device in the words of the API, and the driver's message.
pub type DeviceHealth = (&'static str, String);
/// The pool and the name of a device.
pub type DeviceName = (String, String);
/// The valid reports, by the driver and the number of its stream. While a driver is upgraded, it has two streams.
pub type DeviceHealthReports = BTreeMap<(String, u64), BTreeMap<DeviceName, DeviceHealth>>;

#[derive(Default)]
pub struct DeviceHealthCache {
    pub reports: watch::Sender<DeviceHealthReports>,
    streams: AtomicU64,
}

/// One stream. Its reports are withdrawn when it is dropped.
struct HealthStream<'a> {
    health: &'a DeviceHealthCache,
    key: (String, u64),
    /// Each report with the time at which it expires.
    devices: BTreeMap<DeviceName, (DeviceHealth, Instant)>,
}

#[derive(Clone, PartialEq, Message)]
struct WatchResourcesResponse {
    #[prost(message, repeated, tag = "1")]
    devices: Vec<DeviceHealthMessage>,
}

#[derive(Clone, PartialEq, Message)]
struct DeviceHealthMessage {
    #[prost(message, optional, tag = "1")]
    device: Option<DeviceIdentifier>,
    #[prost(int32, tag = "2")]
    health: i32,
    #[prost(int64, tag = "4")]
    valid_seconds: i64,
    #[prost(string, tag = "5")]
    message: String,
}

#[derive(Clone, PartialEq, Message)]
struct DeviceIdentifier {
    #[prost(string, tag = "1")]
    pool: String,
    #[prost(string, tag = "2")]
    name: String,
}

impl DeviceHealthCache {
    /// The health of a device, from the newest stream that reports it.
    pub fn of(&self, driver: &str, device: &DeviceName) -> DeviceHealth {
        let reports = self.reports.borrow();
        let mut streams = reports.iter().rev().filter(|((name, _), _)| name == driver);

        streams
            .find_map(|(_, devices)| devices.get(device))
            .cloned()
            .unwrap_or(("Unknown", String::new()))
    }

    /// Reads the reports of a driver until it is dropped. `versions` are the services that it offers.
    pub(crate) async fn follow(
        &self,
        driver: &str,
        versions: &[String],
        channel: &Channel,
        mut gates: watch::Receiver<NodeGates>,
    ) {
        loop {
            let offered = method(versions, *gates.borrow_and_update());

            let Some(offered) = offered else {
                if gates.changed().await.is_err() {
                    return;
                }

                continue;
            };

            let ended = self.stream(driver).read(channel.clone(), offered).await;
            tracing::debug!(driver, error = ?ended.err(), "the health stream of a driver ended, retrying");
            tokio::time::sleep(RETRY).await;
        }
    }

    fn stream(&self, driver: &str) -> HealthStream<'_> {
        let key = (driver.to_owned(), self.streams.fetch_add(1, Ordering::Relaxed));

        HealthStream {
            health: self,
            key,
            devices: BTreeMap::new(),
        }
    }
}

/// Kubernetes 1.37 prefers v1, which 1.36 does not know.
fn method(versions: &[String], gates: NodeGates) -> Option<&'static str> {
    let offers = |service: &str| versions.iter().any(|version| version == service);

    if gates.is_preview && offers(V1) {
        return Some("/v1.DRAResourceHealth/NodeWatchResources");
    }

    offers(V1_ALPHA1).then_some("/v1alpha1.DRAResourceHealth/NodeWatchResources")
}

impl HealthStream<'_> {
    async fn read(mut self, channel: Channel, method: &'static str) -> Result<(), tonic::Status> {
        let mut responses = grpc::server_streaming(channel, method, Vec::new()).await?;

        loop {
            let expiry = self.devices.values().map(|(_, until)| *until).min();

            let next = match expiry {
                Some(expiry) => tokio::time::timeout_at(expiry, responses.message()).await.ok(),
                None => Some(responses.message().await),
            };

            let response = match next.transpose()? {
                Some(Some(bytes)) => grpc::decode(bytes)?,
                Some(None) => return Ok(()),
                None => WatchResourcesResponse::default(),
            };

            self.update(response, Instant::now());
        }
    }

    /// Adds new reports and removes expired ones. A report that only repeats the last one wakes no pod.
    fn update(&mut self, response: WatchResourcesResponse, now: Instant) {
        for DeviceHealthMessage {
            device,
            health,
            valid_seconds,
            mut message,
        } in response.devices
        {
            let DeviceIdentifier { pool, name } = device.unwrap_or_default();

            let health = match health {
                1 => "Healthy",
                2 => "Unhealthy",
                _ => "Unknown",
            };

            if message.len() > MESSAGE_MAX {
                let end = (0..=MESSAGE_MAX - 3)
                    .rfind(|end| message.is_char_boundary(*end))
                    .unwrap_or(0);

                message.replace_range(end.., "...");
            }

            let seconds = if valid_seconds > 0 {
                u32::try_from(valid_seconds).unwrap_or(u32::MAX)
            } else {
                VALID_SECONDS
            };

            self.devices.insert(
                (pool, name),
                ((health, message), now + Duration::from_secs(seconds.into())),
            );
        }

        self.devices.retain(|_, (_, until)| now < *until);

        let valid: BTreeMap<_, _> = self
            .devices
            .iter()
            .map(|(name, (health, _))| (name.clone(), health.clone()))
            .collect();

        self.health.reports.send_if_modified(|all| {
            let is_new = all.get(&self.key) != Some(&valid);
            all.insert(self.key.clone(), valid);
            is_new
        });
    }
}

impl Drop for HealthStream<'_> {
    fn drop(&mut self) {
        self.health
            .reports
            .send_if_modified(|all| all.remove(&self.key).is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(health: i32, valid_seconds: i64, message: &str) -> WatchResourcesResponse {
        let device = Some(DeviceIdentifier {
            pool: "p".into(),
            name: "d".into(),
        });

        WatchResourcesResponse {
            devices: vec![DeviceHealthMessage {
                device,
                health,
                valid_seconds,
                message: message.into(),
            }],
        }
    }

    #[test]
    fn a_report_holds_until_it_expires_or_its_stream_ends() {
        let health = DeviceHealthCache::default();
        let start = Instant::now();
        let device = ("p".to_owned(), "d".to_owned());
        let mut stream = health.stream("x.io");

        for (second, response, expected) in [
            (0, response(1, 0, ""), "Healthy"),
            (29, WatchResourcesResponse::default(), "Healthy"),
            (30, WatchResourcesResponse::default(), "Unknown"),
            (40, response(2, 100, ""), "Unhealthy"),
            (139, WatchResourcesResponse::default(), "Unhealthy"),
        ] {
            stream.update(response, start + Duration::from_secs(second));
            assert_eq!(health.of("x.io", &device).0, expected, "{second}");
        }

        assert_eq!(health.of("y.io", &device).0, "Unknown");
        let mut newer = health.stream("x.io");
        newer.update(response(1, 0, "fine"), start);
        assert_eq!(health.of("x.io", &device), ("Healthy", "fine".to_owned()));
        drop(newer);
        assert_eq!(health.of("x.io", &device).0, "Unhealthy");
        drop(stream);
        assert_eq!(health.of("x.io", &device).0, "Unknown");
    }

    #[test]
    fn a_long_message_is_shortened_and_a_repeated_one_wakes_no_pod() {
        let health = DeviceHealthCache::default();
        let now = Instant::now();
        let mut stream = health.stream("x.io");
        stream.update(response(2, 0, &"°".repeat(600)), now);

        assert_eq!(
            health.of("x.io", &("p".into(), "d".into())).1,
            "°".repeat(510) + "..."
        );

        let changes = health.reports.subscribe();
        stream.update(response(2, 0, &"°".repeat(600)), now);
        assert!(!changes.has_changed().unwrap());
    }

    /// The driver answers with the path of the method that was called.
    #[tokio::test]
    async fn the_preview_prefers_v1() {
        use futures::{FutureExt as _, StreamExt as _};

        let folder = tempfile::tempdir().expect("a directory");
        let path = folder.path().join("socket");

        let methods: grpc::server::StreamingService = std::sync::Arc::new(|method, _| {
            let first = grpc::server::single(response(1, 0, &method).encode_to_vec());
            std::future::ready(Ok(first.chain(futures::stream::pending()).boxed())).boxed()
        });

        let mut driver = Box::pin(grpc::server::listen(&path, methods));
        assert!(futures::poll!(&mut driver).is_pending());

        for (is_preview, offered, expected) in [
            (true, &[V1_ALPHA1, V1][..], V1),
            (true, &[V1_ALPHA1], V1_ALPHA1),
            (false, &[V1_ALPHA1, V1], V1_ALPHA1),
        ] {
            let gates = watch::Sender::new(NodeGates {
                is_preview,
                ..NodeGates::default()
            });

            let health = DeviceHealthCache::default();
            let mut reports = health.reports.subscribe();
            let versions: Vec<String> = offered.iter().map(|name| (*name).to_owned()).collect();
            let channel = grpc::unix(path.clone());
            let mut following = Box::pin(health.follow("x.io", &versions, &channel, gates.subscribe()));

            tokio::select! {
                error = &mut driver => panic!("{error}"),
                () = &mut following => panic!("the gates exist"),
                _ = reports.changed() => {}
            }

            let (_, called) = health.of("x.io", &("p".into(), "d".into()));
            assert_eq!(called, format!("/{expected}/NodeWatchResources"));
        }
    }
}
