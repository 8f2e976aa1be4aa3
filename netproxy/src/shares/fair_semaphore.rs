//! Turns at work that keeps a thread busy. Namespaces get equal time, and the clients of a namespace get equally many turns.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A limited number of turns at a time. Clones share them. The callers bound the number of those that wait.
#[derive(Clone, Debug)]
pub struct FairSemaphore(Arc<Mutex<FairSchedule>>);

/// The permission to work, until it is dropped.
#[derive(Debug)]
pub struct FairPermit {
    /// `None` if the turn has not reached its waiter.
    semaphore: Option<FairSemaphore>,
    namespace: Arc<str>,
    began: Instant,
}

#[derive(Debug, Default)]
struct FairSchedule {
    free: usize,
    of_namespace_max: usize,
    /// The time that the namespace of the latest turn had used. A namespace that arrives begins with it.
    clock: Duration,
    namespaces: BTreeMap<Arc<str>, NamespaceWaiters>,
    tickets: u64,
}

#[derive(Debug, Default)]
struct NamespaceWaiters {
    used: Duration,
    running: usize,
    /// By client, then by ticket.
    waiters: BTreeMap<(IpAddr, u64), oneshot::Sender<FairPermit>>,
    latest: Option<IpAddr>,
}

/// Removes a waiter that is dropped.
struct WaiterGuard<'a>(&'a FairSemaphore, &'a Arc<str>, (IpAddr, u64));

impl FairSemaphore {
    /// Allows this number of turns at a time in all, and for one namespace.
    pub fn new(count: usize, of_namespace_max: usize) -> Self {
        Self(Arc::new(Mutex::new(FairSchedule {
            free: count,
            of_namespace_max,
            ..FairSchedule::default()
        })))
    }

    /// Waits for a turn.
    pub async fn take(&self, namespace: &Arc<str>, client: IpAddr) -> FairPermit {
        let (sender, receiver) = oneshot::channel();

        let _ticket = {
            let mut schedule = self.0.lock();
            schedule.tickets += 1;
            let key = (client, schedule.tickets);
            let clock = schedule.clock;
            let waiting = schedule.namespaces.entry(namespace.clone()).or_default();
            waiting.used = waiting.used.max(clock);
            waiting.waiters.insert(key, sender);
            schedule.grant(self);
            WaiterGuard(self, namespace, key)
        };

        receiver
            .await
            .expect("only the ticket removes a waiter without a turn")
    }

    /// The number of turns that are taken or waited for.
    pub fn count(&self) -> usize {
        self.0
            .lock()
            .namespaces
            .values()
            .map(|waiting| waiting.running + waiting.waiters.len())
            .sum()
    }
}

impl FairSchedule {
    fn grant(&mut self, semaphore: &FairSemaphore) {
        while self.free > 0 {
            let ready = self.namespaces.iter_mut().filter(|(_, waiting)| {
                !waiting.waiters.is_empty() && waiting.running < self.of_namespace_max
            });

            let Some((namespace, waiting)) = ready.min_by_key(|(_, waiting)| (waiting.running, waiting.used))
            else {
                break;
            };

            let permit = FairPermit {
                semaphore: Some(semaphore.clone()),
                namespace: namespace.clone(),
                began: Instant::now(),
            };

            match waiting.next().send(permit) {
                Ok(()) => {
                    waiting.running += 1;
                    self.free -= 1;
                    self.clock = self.clock.max(waiting.used);
                }
                Err(mut permit) => permit.semaphore = None,
            }
        }

        // A namespace that has used more than the others is remembered while they are busy.
        let is_busy = |waiting: &NamespaceWaiters| waiting.running > 0 || !waiting.waiters.is_empty();
        let has_work = self.namespaces.values().any(is_busy);

        self.namespaces
            .retain(|_, waiting| is_busy(waiting) || (has_work && waiting.used > self.clock));
    }
}

impl NamespaceWaiters {
    /// Takes the oldest waiter of the client that follows the latest one.
    fn next(&mut self) -> oneshot::Sender<FairPermit> {
        let following = self
            .latest
            .and_then(|latest| self.waiters.range((latest, u64::MAX)..).next());

        let key = *following
            .or(self.waiters.first_key_value())
            .expect("there is a waiter")
            .0;

        self.latest = Some(key.0);
        self.waiters.remove(&key).expect("found above")
    }
}

impl Drop for FairPermit {
    fn drop(&mut self) {
        let Some(semaphore) = &self.semaphore else { return };
        let mut schedule = semaphore.0.lock();
        schedule.free += 1;

        if let Some(waiting) = schedule.namespaces.get_mut(&self.namespace) {
            waiting.running -= 1;
            waiting.used += self.began.elapsed();
        }

        schedule.grant(semaphore);
    }
}

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        if let Some(waiting) = self.0.0.lock().namespaces.get_mut(self.1) {
            waiting.waiters.remove(&self.2);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    /// Each word is a job: the letter of its namespace, the digit of its client, and its seconds. Returns their order.
    async fn order(jobs: &str) -> String {
        let semaphore = FairSemaphore::new(1, 1);
        let done = Mutex::new(Vec::new());

        let run = async |job: &str| {
            let _permit = semaphore
                .take(&job[..1].into(), [127, 0, 0, job.as_bytes()[1]].into())
                .await;

            done.lock().push(job.to_owned());
            tokio::time::sleep(Duration::from_secs(job[2..].parse().unwrap())).await;
        };

        futures::future::join_all(jobs.split(' ').map(run)).await;
        assert!(semaphore.0.lock().namespaces.is_empty());
        done.lock().join(" ")
    }

    #[tokio::test(start_paused = true)]
    async fn namespaces_get_equal_time_and_their_clients_take_turns() {
        assert_eq!(order("a19 a19 a19 b12 b12 b12").await, "a19 b12 b12 b12 a19 a19");
        assert_eq!(order("a11 a12 a13 a21 a22").await, "a11 a21 a12 a22 a13");
    }

    #[tokio::test]
    async fn a_namespace_leaves_turns_to_the_others_and_a_dropped_waiter_is_forgotten() {
        let semaphore = FairSemaphore::new(3, 2);

        let take = |namespace: &str| {
            semaphore
                .take(&namespace.into(), [127, 0, 0, 1].into())
                .now_or_never()
        };

        let taken = ["a", "a", "a", "b", "c"].map(take);

        assert_eq!(
            taken.each_ref().map(Option::is_some),
            [true, true, false, true, false]
        );

        assert_eq!(semaphore.count(), 3);
        drop(taken);
        assert_eq!(semaphore.count(), 0);
    }
}
