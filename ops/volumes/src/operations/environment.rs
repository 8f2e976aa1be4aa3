//! What the operations of one server act on. A test replaces it with a model of the store and the nodes.

use std::path::{Path, PathBuf};

use api_objects::ids::VolumeName;
use command::failure::Failure;
use futures::future::BoxFuture;
use jiff::Timestamp;
use json_tree::Value;
use volume_data::volume_commands::{ResticSnapshot, TargetDataset, VolumeCommand, VolumeCommandOutcome};

use super::objects::{ConditionalWrite, ObjectLookup};
use super::plan::pods::PodDeletion;
use crate::backups::{OnProgress, SnapshotLocation};
use crate::context::{MemberServer, SchedulerFilters};
use crate::nodes::{NodeReceiver, NodeSender};

pub(super) type EnvFuture<'a, T> = BoxFuture<'a, Result<T, Failure>>;

pub(super) trait OperationEnv: Send + Sync {
    /// The id of this server.
    fn id(&self) -> String;
    fn servers(&self) -> Vec<MemberServer>;
    /// The term in which this server leads.
    fn term(&self) -> Option<u64>;
    fn is_store_full(&self) -> bool;
    fn now(&self) -> Timestamp;
    fn random(&self) -> u64;
    fn filters(&self) -> &SchedulerFilters<'static>;

    /// The objects as this server has them, which may be outdated. Every write therefore requires what it has read.
    fn objects(&self) -> Box<dyn ObjectLookup>;
    /// Returns false if an object has changed, or if the term has ended. After an error, the outcome is unknown.
    fn commit(&self, writes: Vec<ConditionalWrite>, term: Option<u64>) -> EnvFuture<'_, bool>;
    /// It is no error if the pod is gone.
    fn delete_pod(&self, deletion: PodDeletion) -> EnvFuture<'_, ()>;
    /// It is no error if the pod exists.
    fn create_pod(&self, pod: Value) -> EnvFuture<'_, ()>;

    fn open<'a>(&'a self, node: &'a str, command: VolumeCommand)
    -> EnvFuture<'a, (NodeSender, NodeReceiver)>;
    /// The destination of the schedule.
    fn destination(&self) -> Option<PathBuf>;

    fn snapshots<'a>(
        &'a self,
        destination: &'a Path,
        volume: &'a VolumeName,
    ) -> EnvFuture<'a, Vec<ResticSnapshot>>;

    fn restore<'a>(
        &'a self,
        source: &'a SnapshotLocation,
        to: (&'a str, TargetDataset),
        progress: OnProgress<'a>,
    ) -> EnvFuture<'a, VolumeCommandOutcome>;

    fn back_up<'a>(
        &'a self,
        volumes: Vec<VolumeName>,
        of_objects: Option<Timestamp>,
        destination: &'a Path,
        progress: OnProgress<'a>,
    ) -> EnvFuture<'a, VolumeCommandOutcome>;
}
