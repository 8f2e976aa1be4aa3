//! The environment of one server in the model, and the nodes that answer its volume commands in real frames.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api_objects::ids::{SnapshotId, VolumeName};
use api_objects::tree::set;
use command::failure::{Failure, FailureCode};
use jiff::Timestamp;
use json_tree::Value;
use raft_store::Key;
use tokio::io::DuplexStream;
use tokio::sync::Notify;
use tokio::time::sleep;
use volume_data::frames::VolumeFrame;
use volume_data::volume_commands::{
    CommandProgress, ControlMessage, ResticSnapshot, TargetDataset, VolumeCommand, VolumeCommandOutcome,
};

use super::world::{BACKED_UP, HostCondition, NodeDataset, OperationBug, SERVERS, SharedModel};
use crate::backups::{OnProgress, SnapshotLocation};
use crate::context::{MemberServer, SchedulerFilters};
use crate::nodes::{self, NodeReceiver, NodeSender};
use crate::operations::environment::{EnvFuture, OperationEnv};
use crate::operations::objects::{self, ConditionalWrite, InMemoryObjects, ObjectLookup, PODS, VOLUMES};
use crate::operations::plan::pods::PodDeletion;

/// Longer than the time after which the leader gives an attempt up.
const LONG_DELAY: Duration = Duration::from_secs(27);

pub(super) struct ModelServer {
    pub(super) index: usize,
    pub(super) shared: Arc<SharedModel>,
}

struct ObservedObjects(Arc<InMemoryObjects>);

/// One stream at a node.
struct ModelNodeStream {
    name: String,
    stream: DuplexStream,
    shared: Arc<SharedModel>,
}

impl ObjectLookup for ObservedObjects {
    fn get(&self, resource: &str, namespace: &str, name: &str) -> Option<Value> {
        self.0.get(resource, namespace, name)
    }

    fn list(&self, resource: &str, namespace: &str, hint: &str) -> Vec<Value> {
        self.0.list(resource, namespace, hint)
    }
}

impl SharedModel {
    async fn pause(&self, milliseconds_max: u64) {
        let milliseconds = self.world().below(milliseconds_max);
        sleep(Duration::from_millis(milliseconds)).await;
    }

    /// Waits until a request of a server arrives.
    async fn deliver(&self, server: usize) {
        self.pause(50).await;

        while matches!(self.world().servers[server], HostCondition::Frozen(..)) {
            self.pause(500).await;
        }
    }

    fn reply<T>(&self, answer: T) -> Result<T, Failure> {
        self.changed.iter().for_each(Notify::notify_one);

        if self.world().strikes(12) {
            Err(Failure::new(FailureCode::Unavailable, "the reply was lost"))
        } else {
            Ok(answer)
        }
    }
}

impl OperationEnv for ModelServer {
    fn id(&self) -> String {
        self.index.to_string()
    }

    fn servers(&self) -> Vec<MemberServer> {
        let world = self.shared.world();

        let server = |index: usize| {
            let is_live = matches!(world.servers[index], HostCondition::Up);

            MemberServer {
                id: index.to_string(),
                name: index.to_string(),
                node: None,
                is_live,
            }
        };

        (0..SERVERS).map(server).collect()
    }

    fn term(&self) -> Option<u64> {
        let world = self.shared.world();

        let term = if let HostCondition::Frozen(_, term) = world.servers[self.index] {
            term
        } else {
            world.term
        };

        (term as usize % SERVERS == self.index).then_some(term)
    }

    fn is_store_full(&self) -> bool {
        false
    }

    fn now(&self) -> Timestamp {
        Timestamp::from_millisecond(self.shared.world().ticks * 100).unwrap()
    }

    fn random(&self) -> u64 {
        self.shared.world().below(u64::MAX)
    }

    fn filters(&self) -> &SchedulerFilters<'static> {
        &|_, _| Default::default()
    }

    fn objects(&self) -> Box<dyn ObjectLookup> {
        let world = self.shared.world();

        Box::new(ObservedObjects(match &world.servers[self.index] {
            HostCondition::Frozen(objects, _) => objects.clone(),
            _ => world.objects.clone(),
        }))
    }

    /// The proposal goes on if the server gives up on it or crashes.
    fn commit(&self, writes: Vec<ConditionalWrite>, term: Option<u64>) -> EnvFuture<'_, bool> {
        let shared = self.shared.clone();
        let server = self.index;

        let is_late = shared
            .world()
            .strikes(if writes.iter().any(|write| *write.key.resource == *VOLUMES) {
                6
            } else {
                40
            });

        shared.world().delayed += 1;

        let proposal = tasks::spawn(async move {
            sleep(if is_late { LONG_DELAY } else { Duration::ZERO }).await;
            shared.deliver(server).await;
            shared.world().delayed -= 1;
            let is_applied = shared.world().commit(writes, term);
            shared.reply(is_applied)
        });

        Box::pin(async { proposal.await.expect("the model does not panic") })
    }

    fn delete_pod(
        &self,
        PodDeletion {
            namespace,
            name,
            uid,
            is_forced,
        }: PodDeletion,
    ) -> EnvFuture<'_, ()> {
        Box::pin(async move {
            self.shared.deliver(self.index).await;

            let pod = self
                .shared
                .world()
                .objects
                .get(PODS, &namespace, &name)
                .filter(|pod| objects::uid(pod) == uid);

            match pod {
                Some(_) if is_forced => self.shared.world().remove(&Key::new(PODS, namespace, name)),
                Some(mut pod) => {
                    set(&mut pod, "metadata.deletionTimestamp", "1970-01-01T00:00:00Z");
                    self.shared.world().put(PODS, pod);
                }
                None => {}
            }

            self.shared.reply(())
        })
    }

    fn create_pod(&self, pod: Value) -> EnvFuture<'_, ()> {
        Box::pin(async move {
            self.shared.deliver(self.index).await;

            if self.shared.world().bug != Some(OperationBug::NoPodCreation) {
                self.shared.world().create_pod(pod);
            }

            self.shared.reply(())
        })
    }

    fn open<'a>(
        &'a self,
        node: &'a str,
        command: VolumeCommand,
    ) -> EnvFuture<'a, (NodeSender, NodeReceiver)> {
        let (own, stream) = tokio::io::duplex(1 << 16);

        tasks::spawn(
            ModelNodeStream {
                name: node.to_owned(),
                stream,
                shared: self.shared.clone(),
            }
            .serve(),
        );

        Box::pin(async move { Ok(nodes::begin(own, node, command)) })
    }

    fn destination(&self) -> Option<PathBuf> {
        Some("/backups".into())
    }

    fn snapshots<'a>(&'a self, _: &'a Path, _: &'a VolumeName) -> EnvFuture<'a, Vec<ResticSnapshot>> {
        let snapshot = ResticSnapshot {
            id: SnapshotId::new("s"),
            time: Timestamp::UNIX_EPOCH,
            bytes: 1,
            tags: Vec::new(),
        };

        Box::pin(async { Ok(vec![snapshot]) })
    }

    fn restore<'a>(
        &'a self,
        _: &'a SnapshotLocation,
        (node, target): (&'a str, TargetDataset),
        _: OnProgress<'a>,
    ) -> EnvFuture<'a, VolumeCommandOutcome> {
        Box::pin(async move {
            self.shared
                .world()
                .datasets
                .insert((node.to_owned(), target.place.clone()), 0);

            self.shared.pause(4000).await;

            self.shared
                .world()
                .datasets
                .entry((node.to_owned(), target.place))
                .and_modify(|data| *data = BACKED_UP);

            self.shared.reply(VolumeCommandOutcome::default())
        })
    }

    fn back_up<'a>(
        &'a self,
        _: Vec<VolumeName>,
        _: Option<Timestamp>,
        _: &'a Path,
        _: OnProgress<'a>,
    ) -> EnvFuture<'a, VolumeCommandOutcome> {
        unreachable!("the model requests no backup")
    }
}

impl ModelNodeStream {
    async fn serve(mut self) -> io::Result<()> {
        let VolumeFrame::Control(ControlMessage::Order(command)) = self.next().await? else {
            panic!("no order")
        };

        self.shared.pause(300).await;
        let bug = self.shared.world().bug;

        match command {
            VolumeCommand::Send { place, .. } => self.send((self.name.clone(), place)).await?,
            VolumeCommand::Receive(target) => self.receive((self.name.clone(), target.place)).await?,
            VolumeCommand::AwaitIdle(_) if bug == Some(OperationBug::IdleAtOnce) => {}
            VolumeCommand::AwaitIdle(place) => {
                let held = (self.name.clone(), place);

                while self
                    .shared
                    .world()
                    .running
                    .values()
                    .any(|datasets| datasets.contains(&held))
                {
                    self.shared.pause(200).await;

                    VolumeFrame::Control(ControlMessage::Progress(CommandProgress::default()))
                        .write(&mut self.stream)
                        .await?;
                }
            }
            VolumeCommand::Retire(_) if bug == Some(OperationBug::NoRetirement) => {}
            VolumeCommand::Retire(place) | VolumeCommand::Discard(place) => {
                let mut world = self.shared.world();
                world.datasets.remove(&(self.name.clone(), place));
                world.check();
            }
            other => panic!("{other:?}"),
        }

        self.write(VolumeFrame::Control(ControlMessage::Done(
            VolumeCommandOutcome::default(),
        )))
        .await
    }

    /// Each of the two passes sends the number of writes.
    async fn send(&mut self, held: NodeDataset) -> io::Result<()> {
        self.shared.pause(6000).await;
        self.send_pass(&held).await?;
        self.write(VolumeFrame::Control(ControlMessage::Hold)).await?;
        while self.next().await? != VolumeFrame::Control(ControlMessage::Held) {}
        self.send_pass(&held).await
    }

    async fn send_pass(&mut self, held: &NodeDataset) -> io::Result<()> {
        let data = self
            .shared
            .world()
            .datasets
            .get(held)
            .copied()
            .ok_or(io::ErrorKind::NotFound)?;

        self.shared.pause(500).await;

        self.write(VolumeFrame::Data(data.to_be_bytes().to_vec().into()))
            .await
    }

    async fn receive(&mut self, held: NodeDataset) -> io::Result<()> {
        self.shared.world().datasets.insert(held.clone(), 0);
        let mut passes = 0;

        while passes < 2 {
            if let VolumeFrame::Data(bytes) = self.next().await? {
                self.shared.pause(500).await;
                let data = u64::from_be_bytes(bytes[..].try_into().unwrap());

                self.shared
                    .world()
                    .datasets
                    .entry(held.clone())
                    .and_modify(|own| *own = data);

                passes += 1;
            }
        }

        Ok(())
    }

    async fn next(&mut self) -> io::Result<VolumeFrame> {
        VolumeFrame::read(&mut self.stream)
            .await?
            .ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    async fn write(&mut self, frame: VolumeFrame) -> io::Result<()> {
        if self.shared.world().strikes(60) {
            return Err(io::ErrorKind::ConnectionReset.into());
        }

        frame.write(&mut self.stream).await
    }
}
