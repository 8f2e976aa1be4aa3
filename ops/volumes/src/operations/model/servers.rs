//! The environment of one server in the model, and the nodes that answer its orders in real frames.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use api_objects::ids::{SnapshotId, VolumeName};
use api_objects::tree::set;
use command::failure::{Code, Failure};
use jiff::Timestamp;
use json_tree::Value;
use raft_store::Key;
use tokio::io::DuplexStream;
use tokio::sync::Notify;
use tokio::time::sleep;
use volume_data::frames::Frame;
use volume_data::orders::{Message, Order, Outcome, Progress, Snapshot, Target};

use super::world::{BACKED_UP, Bug, Condition, Held, SERVERS, Shared};
use crate::backups::{OnProgress, Source};
use crate::context::{Filters, Server};
use crate::nodes::{self, Receiver, Sender};
use crate::operations::environment::{Environment, Reply};
use crate::operations::objects::{self, Listed, Objects, PODS, VOLUMES, Write};
use crate::operations::plan::pods::Deletion;

/// Longer than the time after which the leader gives an attempt up.
const LONG_DELAY: Duration = Duration::from_secs(27);

pub(super) struct ModelServer {
    pub(super) index: usize,
    pub(super) shared: Arc<Shared>,
}

struct Seen(Arc<Listed>);

/// One stream at a node.
struct Node {
    name: String,
    stream: DuplexStream,
    shared: Arc<Shared>,
}

impl Objects for Seen {
    fn get(&self, resource: &str, namespace: &str, name: &str) -> Option<Value> {
        self.0.get(resource, namespace, name)
    }

    fn list(&self, resource: &str, namespace: &str, hint: &str) -> Vec<Value> {
        self.0.list(resource, namespace, hint)
    }
}

impl Shared {
    async fn pause(&self, milliseconds_max: u64) {
        let milliseconds = self.world().below(milliseconds_max);
        sleep(Duration::from_millis(milliseconds)).await;
    }

    /// Waits until a request of a server arrives.
    async fn deliver(&self, server: usize) {
        self.pause(50).await;
        while matches!(self.world().servers[server], Condition::Frozen(..)) {
            self.pause(500).await;
        }
    }

    fn reply<T>(&self, answer: T) -> Result<T, Failure> {
        self.changed.iter().for_each(Notify::notify_one);
        if self.world().strikes(12) {
            Err(Failure::new(Code::Unavailable, "the reply was lost"))
        } else {
            Ok(answer)
        }
    }
}

impl Environment for ModelServer {
    fn id(&self) -> String {
        self.index.to_string()
    }

    fn servers(&self) -> Vec<Server> {
        let world = self.shared.world();
        let server = |index: usize| {
            let is_live = matches!(world.servers[index], Condition::Up);
            Server { id: index.to_string(), name: index.to_string(), node: None, is_live }
        };
        (0..SERVERS).map(server).collect()
    }

    fn term(&self) -> Option<u64> {
        let world = self.shared.world();
        let term = if let Condition::Frozen(_, term) = world.servers[self.index] { term } else { world.term };
        (term as usize % SERVERS == self.index).then_some(term)
    }

    fn is_enabled(&self) -> bool {
        true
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

    fn filters(&self) -> &Filters<'static> {
        &|_, _| Default::default()
    }

    fn objects(&self) -> Box<dyn Objects> {
        let world = self.shared.world();
        Box::new(Seen(match &world.servers[self.index] {
            Condition::Frozen(objects, _) => objects.clone(),
            _ => world.objects.clone(),
        }))
    }

    /// The proposal goes on if the server gives up on it or crashes.
    fn commit(&self, writes: Vec<Write>, term: Option<u64>) -> Reply<'_, bool> {
        let (shared, server) = (self.shared.clone(), self.index);
        let is_late = shared.world().strikes(if writes.iter().any(|write| *write.key.resource == *VOLUMES) {
            6
        } else {
            40
        });
        shared.world().delayed += 1;
        let proposal = tokio::spawn(async move {
            sleep(if is_late { LONG_DELAY } else { Duration::ZERO }).await;
            shared.deliver(server).await;
            shared.world().delayed -= 1;
            let is_applied = shared.world().commit(writes, term);
            shared.reply(is_applied)
        });
        Box::pin(async { proposal.await.expect("the model does not panic") })
    }

    fn delete_pod(&self, Deletion { namespace, name, uid, is_forced }: Deletion) -> Reply<'_, ()> {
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

    fn create_pod(&self, pod: Value) -> Reply<'_, ()> {
        Box::pin(async move {
            self.shared.deliver(self.index).await;
            if self.shared.world().bug != Some(Bug::NoPodCreation) {
                self.shared.world().create_pod(pod);
            }
            self.shared.reply(())
        })
    }

    fn open<'a>(&'a self, node: &'a str, order: Order) -> Reply<'a, (Sender, Receiver)> {
        let (own, stream) = tokio::io::duplex(1 << 16);
        tokio::spawn(Node { name: node.to_owned(), stream, shared: self.shared.clone() }.serve());
        Box::pin(async move { Ok(nodes::begin(own, node, order)) })
    }

    fn destination(&self) -> Option<PathBuf> {
        Some("/backups".into())
    }

    fn snapshots<'a>(&'a self, _: &'a Path, _: &'a VolumeName) -> Reply<'a, Vec<Snapshot>> {
        let snapshot =
            Snapshot { id: SnapshotId::new("s"), time: Timestamp::UNIX_EPOCH, bytes: 1, tags: Vec::new() };
        Box::pin(async { Ok(vec![snapshot]) })
    }

    fn restore<'a>(
        &'a self,
        _: &'a Source,
        (node, target): (&'a str, Target),
        _: OnProgress<'a>,
    ) -> Reply<'a, Outcome> {
        Box::pin(async move {
            self.shared.world().copies.insert((node.to_owned(), target.place.clone()), 0);
            self.shared.pause(4000).await;
            self.shared
                .world()
                .copies
                .entry((node.to_owned(), target.place))
                .and_modify(|data| *data = BACKED_UP);
            self.shared.reply(Outcome::default())
        })
    }

    fn back_up<'a>(
        &'a self,
        _: Vec<VolumeName>,
        _: Option<Timestamp>,
        _: &'a Path,
        _: OnProgress<'a>,
    ) -> Reply<'a, Outcome> {
        unreachable!("the model requests no backup")
    }
}

impl Node {
    async fn serve(mut self) -> io::Result<()> {
        let Frame::Control(Message::Order(order)) = self.next().await? else { panic!("no order") };
        self.shared.pause(300).await;
        let bug = self.shared.world().bug;
        match order {
            Order::Send { place, .. } => self.send((self.name.clone(), place)).await?,
            Order::Receive(target) => self.receive((self.name.clone(), target.place)).await?,
            Order::AwaitIdle(_) if bug == Some(Bug::IdleAtOnce) => {}
            Order::AwaitIdle(place) => {
                let held = (self.name.clone(), place);
                while self.shared.world().running.values().any(|copies| copies.contains(&held)) {
                    self.shared.pause(200).await;
                    Frame::Control(Message::Progress(Progress::default())).write(&mut self.stream).await?;
                }
            }
            Order::Retire(_) if bug == Some(Bug::NoRetirement) => {}
            Order::Retire(place) | Order::Discard(place) => {
                let mut world = self.shared.world();
                world.copies.remove(&(self.name.clone(), place));
                world.check();
            }
            other => panic!("{other:?}"),
        }
        self.write(Frame::Control(Message::Done(Outcome::default()))).await
    }

    /// Each of the two passes sends the number of writes.
    async fn send(&mut self, held: Held) -> io::Result<()> {
        self.shared.pause(6000).await;
        self.send_pass(&held).await?;
        self.write(Frame::Control(Message::Hold)).await?;
        while self.next().await? != Frame::Control(Message::Held) {}
        self.send_pass(&held).await
    }

    async fn send_pass(&mut self, held: &Held) -> io::Result<()> {
        let data = self.shared.world().copies.get(held).copied().ok_or(io::ErrorKind::NotFound)?;
        self.shared.pause(500).await;
        self.write(Frame::Data(data.to_be_bytes().to_vec().into())).await
    }

    async fn receive(&mut self, held: Held) -> io::Result<()> {
        self.shared.world().copies.insert(held.clone(), 0);
        let mut passes = 0;
        while passes < 2 {
            if let Frame::Data(bytes) = self.next().await? {
                self.shared.pause(500).await;
                let data = u64::from_be_bytes(bytes[..].try_into().unwrap());
                self.shared.world().copies.entry(held.clone()).and_modify(|own| *own = data);
                passes += 1;
            }
        }
        Ok(())
    }

    async fn next(&mut self) -> io::Result<Frame> {
        Frame::read(&mut self.stream).await?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    async fn write(&mut self, frame: Frame) -> io::Result<()> {
        if self.shared.world().strikes(60) {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        frame.write(&mut self.stream).await
    }
}
