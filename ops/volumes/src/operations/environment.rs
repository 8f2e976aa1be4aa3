//! What the operations of one server act on. A test replaces it with a model of the store and the nodes.

use std::path::{Path, PathBuf};

use api_objects::ids::VolumeName;
use command::failure::Failure;
use futures::future::BoxFuture;
use jiff::Timestamp;
use json_tree::Value;
use volume_data::orders::{Order, Outcome, Snapshot, Target};

use super::objects::{Objects, Write};
use super::plan::pods::Deletion;
use crate::backups::{OnProgress, Source};
use crate::context::{Filters, Server};
use crate::nodes::{Receiver, Sender};

pub(super) type Reply<'a, T> = BoxFuture<'a, Result<T, Failure>>;

pub(super) trait Environment: Send + Sync {
    /// The id of this server.
    fn id(&self) -> String;
    fn servers(&self) -> Vec<Server>;
    /// The term in which this server leads.
    fn term(&self) -> Option<u64>;
    fn is_enabled(&self) -> bool;
    fn is_store_full(&self) -> bool;
    fn now(&self) -> Timestamp;
    fn random(&self) -> u64;
    fn filters(&self) -> &Filters<'static>;

    /// The objects as this server has them, which may be outdated. Every write therefore requires what it has read.
    fn objects(&self) -> Box<dyn Objects>;
    /// Returns false if an object has changed, or if the term has ended. After an error, the outcome is unknown.
    fn commit(&self, writes: Vec<Write>, term: Option<u64>) -> Reply<'_, bool>;
    /// It is no error if the pod is gone.
    fn delete_pod(&self, deletion: Deletion) -> Reply<'_, ()>;
    /// It is no error if the pod exists.
    fn create_pod(&self, pod: Value) -> Reply<'_, ()>;

    fn open<'a>(&'a self, node: &'a str, order: Order) -> Reply<'a, (Sender, Receiver)>;
    /// The destination of the schedule.
    fn destination(&self) -> Option<PathBuf>;
    fn snapshots<'a>(&'a self, destination: &'a Path, volume: &'a VolumeName) -> Reply<'a, Vec<Snapshot>>;
    fn restore<'a>(
        &'a self,
        source: &'a Source,
        to: (&'a str, Target),
        progress: OnProgress<'a>,
    ) -> Reply<'a, Outcome>;
    fn back_up<'a>(
        &'a self,
        volumes: Vec<VolumeName>,
        of_objects: Option<Timestamp>,
        destination: &'a Path,
        progress: OnProgress<'a>,
    ) -> Reply<'a, Outcome>;
}
