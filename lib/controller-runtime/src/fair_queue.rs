//! The queue in which owners take turns, so that the items of one owner delay those of another by at most one item. An owner is
//! usually a namespace.
//!
//! It suits items of similar cost. Where costs differ much, owners are charged for them instead: for bytes in the API server, for
//! time in the proxies, and for steps in the scheduler.

use std::borrow::Borrow;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc;

/// Keeps the order within each owner. The order between them depends only on the sequence of calls.
#[derive(Debug)]
pub struct FairQueue<T, Owner = Arc<str>> {
    /// No queue is empty.
    queues: BTreeMap<Owner, VecDeque<T>>,
    /// The keys of `queues`, the next one first.
    order: VecDeque<Owner>,
    count: usize,
}

/// The sending half of [`channel`].
pub struct FairSender<T> {
    items: Arc<Mutex<FairQueue<T>>>,
    max: usize,
    added: mpsc::Sender<()>,
}

/// The receiving half of [`channel`].
pub struct FairReceiver<T> {
    items: Arc<Mutex<FairQueue<T>>>,
    added: mpsc::Receiver<()>,
}

/// A channel for `max` items that may be lost. If it is full, the namespace with the most items loses its newest one.
pub fn channel<T>(max: usize) -> (FairSender<T>, FairReceiver<T>) {
    let items = Arc::default();
    let (sender, receiver) = mpsc::channel(1);

    (
        FairSender {
            items: Arc::clone(&items),
            max,
            added: sender,
        },
        FairReceiver {
            items,
            added: receiver,
        },
    )
}

impl<T, Owner> Default for FairQueue<T, Owner> {
    fn default() -> Self {
        Self {
            queues: BTreeMap::new(),
            order: VecDeque::new(),
            count: 0,
        }
    }
}

impl<T, Owner: Ord + Clone> FairQueue<T, Owner> {
    /// Adds an item behind the others of its owner.
    pub fn push_for(&mut self, owner: Owner, item: T) {
        self.count += 1;

        let queue = self.queues.entry(owner).or_insert_with_key(|owner| {
            self.order.push_back(owner.clone());
            VecDeque::with_capacity(1)
        });

        queue.push_back(item);
    }

    /// Takes the oldest item of the next owner.
    pub fn pop(&mut self) -> Option<T> {
        self.pop_chosen(|_, _| Some(0))
    }

    /// Asks the owners in their order for the index of an item that may go now, and takes the first. The others keep their turn.
    pub fn pop_chosen(&mut self, choose: impl Fn(&Owner, &VecDeque<T>) -> Option<usize>) -> Option<T> {
        let mut owners = self.order.iter().enumerate();

        let (turn, index) =
            owners.find_map(|(turn, owner)| Some((turn, choose(owner, &self.queues[owner])?)))?;

        let queue = self
            .queues
            .get_mut(&self.order[turn])
            .expect("each owner in the order has a queue");

        let item = queue.remove(index)?;
        let owner = self.order.remove(turn).expect("found above");

        if queue.is_empty() {
            self.queues.remove(&owner);
        } else {
            self.order.push_back(owner);
        }

        self.count -= 1;
        Some(item)
    }

    /// Number of items.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Number of items of one owner.
    pub fn count_of<Key: Ord + ?Sized>(&self, owner: &Key) -> usize
    where
        Owner: Borrow<Key>,
    {
        self.queues.get(owner).map_or(0, VecDeque::len)
    }
}

impl<T> FairQueue<T> {
    /// Adds an item behind the others of its namespace. It allocates the name only for a namespace that has none.
    pub fn push(&mut self, namespace: &str, item: T) {
        let Some(queue) = self.queues.get_mut(namespace) else {
            return self.push_for(namespace.into(), item);
        };

        queue.push_back(item);
        self.count += 1;
    }

    /// Drops an item of the largest namespace for one of this namespace. Returns false if that would not be fairer.
    fn make_room(&mut self, namespace: &str) -> bool {
        let own = self.count_of(namespace);
        let largest = self.queues.values_mut().max_by_key(|queue| queue.len());

        let is_dropped = largest
            .filter(|queue| queue.len() > own + 1)
            .and_then(VecDeque::pop_back)
            .is_some();

        self.count -= usize::from(is_dropped);
        is_dropped
    }
}

impl<T> Clone for FairSender<T> {
    fn clone(&self) -> Self {
        Self {
            items: Arc::clone(&self.items),
            max: self.max,
            added: self.added.clone(),
        }
    }
}

impl<T> FairSender<T> {
    /// Returns false if this item or another one was lost.
    pub fn send(&self, namespace: &str, item: T) -> bool {
        let mut items = self.items.lock();
        let has_room = items.count < self.max;

        if has_room || items.make_room(namespace) {
            items.push(namespace, item);
        }

        // One signal stands for any number of items.
        let _ = self.added.try_send(());
        has_room
    }
}

impl<T> FairReceiver<T> {
    /// Waits for the next item. Returns `None` when the senders are dropped and no item is left.
    pub async fn recv(&mut self) -> Option<T> {
        loop {
            if let Some(item) = self.try_recv() {
                return Some(item);
            }

            self.added.recv().await?;
        }
    }

    /// Takes the next item, if there is one.
    pub fn try_recv(&mut self) -> Option<T> {
        self.items.lock().pop()
    }
}

#[tokio::test]
async fn a_namespace_that_fills_the_channel_loses_its_own_items() {
    let (sender, mut receiver) = channel(6);
    let items = "a1 a2 a3 a4 a5 a6 a7 b1 b2 c1 a8".split(' ');
    assert_eq!(items.filter(|item| sender.send(&item[..1], *item)).count(), 6);
    drop(sender);
    let mut received = Vec::new();

    while let Some(item) = receiver.recv().await {
        received.push(item);
    }

    assert_eq!(received.join(" "), "a1 b1 c1 a2 b2 a3");
}

#[test]
fn an_owner_that_is_passed_over_keeps_its_turn() {
    let mut turns = FairQueue::default();

    "a1 a2 b1 b2 b3 c1"
        .split(' ')
        .for_each(|item| turns.push(&item[..1], item));

    assert_eq!(
        turns.pop_chosen(|_, items| items.iter().position(|item| *item == "b2")),
        Some("b2")
    );

    assert_eq!(turns.pop_chosen(|_, _| None), None);
    assert_eq!((turns.count(), turns.count_of("b")), (5, 2));

    assert_eq!(
        std::iter::from_fn(|| turns.pop()).collect::<Vec<_>>().join(" "),
        "a1 c1 b1 a2 b3"
    );
}
