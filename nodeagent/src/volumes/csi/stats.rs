//! Asks a driver how much of a volume is used.

use super::describe::{CsiVolume, NodeCapability};
use super::record::driver;
use crate::context::AgentContext;
use crate::request::SHORT;
use crate::usage::disk::FsStats;

/// The units of the CSI specification.
const BYTES: i32 = 1;
const INODES: i32 = 2;

/// Request of csi.v1.Node/NodeGetVolumeStats.
#[derive(Clone, PartialEq, prost::Message)]
struct StatsRequest {
    #[prost(string, tag = "1")]
    handle: String,
    #[prost(string, tag = "2")]
    target: String,
    #[prost(string, tag = "3")]
    staging: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct StatsResponse {
    #[prost(message, repeated, tag = "1")]
    amounts: Vec<CsiVolumeUsage>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct CsiVolumeUsage {
    #[prost(int64, tag = "1")]
    available: i64,
    #[prost(int64, tag = "2")]
    total: i64,
    #[prost(int64, tag = "3")]
    used: i64,
    #[prost(int32, tag = "4")]
    unit: i32,
}

/// Stores the driver's figures for the summary. Without them, the summary has those of the mounted file system.
pub(super) async fn collect(shared: &AgentContext, source: &CsiVolume) {
    if let Ok(Some(figures)) = tokio::time::timeout(SHORT, ask(shared, source)).await {
        shared
            .options
            .metrics
            .sizes()
            .report(&source.target, figures, std::time::Instant::now());
    }
}

async fn ask(shared: &AgentContext, source: &CsiVolume) -> Option<FsStats> {
    let socket = driver(shared, &source.driver).await.ok()?;
    let abilities = socket.call("/csi.v1.Node/NodeGetCapabilities", &()).await.ok()?;

    if !NodeCapability::Stats.is_in(&abilities) {
        return None;
    }

    let handle = source.handle.clone();
    let target = source.target.display().to_string();

    let request = StatsRequest {
        handle,
        target,
        staging: source.staging(&abilities),
    };

    let response: StatsResponse = socket
        .call("/csi.v1.Node/NodeGetVolumeStats", &request)
        .await
        .ok()?;

    let amounts = |unit: i32| {
        let found = response.amounts.iter().find(|amount| amount.unit == unit)?;
        Some([found.total, found.available, found.used].map(|number| u64::try_from(number).unwrap_or(0)))
    };

    let [capacity, available, used] = amounts(BYTES)?;
    let [inodes, inodes_free, _] = amounts(INODES).unwrap_or_default();

    Some(FsStats {
        capacity,
        available,
        used,
        inodes,
        inodes_free,
    })
}
