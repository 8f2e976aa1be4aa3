//! Limits the work that reads the history or many objects. It runs on threads of its own, which parties take in turn. It stops
//! when its request has ended, and when it would keep too much in memory.

use crate::filters::bodies::RequestMemory;
use crate::filters::parties::{FairSlots, QueuePermit};
use crate::resources::status::{ApiError, ApiResult};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use tokio_util::sync::CancellationToken;

/// Number of scans that run at the same time. Administrators have one more, so that tenants cannot delay an undelete.
const TENANT_SCANS_MAX: usize = 2;
/// The parts of the server's memory that one scan of a tenant, and of an administrator, may keep.
const TENANT_DIVISOR: usize = 8;
const ADMINISTRATOR_DIVISOR: usize = 2;

pub(crate) struct ScanLimiter {
    tenants: FairSlots,
    administrators: FairSlots,
    memory_bytes: usize,
}

/// Whose scan it is.
pub(crate) struct ScanRequester<'a> {
    pub(crate) party: &'a str,
    /// Whether the user has every permission.
    pub(crate) is_administrator: bool,
    pub(crate) memory: Option<Arc<RequestMemory>>,
}

/// What one scan may still do.
pub(crate) struct ScanBudget {
    abandoned: CancellationToken,
    kept_bytes: AtomicUsize,
    kept_bytes_max: usize,
    memory: Option<Arc<RequestMemory>>,
    /// The first refusal. The work may pass it on as another error.
    refusal: OnceLock<ApiError>,
}

impl ScanLimiter {
    pub(crate) fn new(memory_bytes: usize) -> Self {
        Self {
            tenants: FairSlots::new(TENANT_SCANS_MAX),
            administrators: FairSlots::new(1),
            memory_bytes,
        }
    }

    /// Waits until a party may read many objects. Its turn ends when the result is dropped.
    pub(crate) async fn turn(&self, party: &str, is_administrator: bool) -> QueuePermit {
        let slots = if is_administrator {
            &self.administrators
        } else {
            &self.tenants
        };
        slots.take(party).await
    }

    /// Waits for a thread, and runs `work` on it. Returns `None` after a panic.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        requester: ScanRequester<'_>,
        work: impl FnOnce(Arc<ScanBudget>) -> ApiResult<T> + Send + 'static,
    ) -> Option<ApiResult<T>> {
        let divisor = if requester.is_administrator {
            ADMINISTRATOR_DIVISOR
        } else {
            TENANT_DIVISOR
        };
        let turn = self.turn(requester.party, requester.is_administrator).await;

        // A blocking task cannot be aborted, so the scan learns through its budget that this future was dropped.
        let abandoned = CancellationToken::new();
        let _abandoning = abandoned.clone().drop_guard();

        let budget = Arc::new(ScanBudget {
            abandoned,
            kept_bytes: AtomicUsize::new(0),
            kept_bytes_max: self.memory_bytes / divisor,
            memory: requester.memory,
            refusal: OnceLock::new(),
        });

        let scanning = tasks::spawn_blocking(move || {
            let _turn = turn;
            let result = panics::contain("request", "scan", || work(budget.clone()))?;

            match budget.refusal.get() {
                Some(refusal) => Some(Err(refusal.clone())),
                None => Some(result),
            }
        });

        scanning.await.ok().flatten()
    }
}

impl ScanBudget {
    /// Fails if the scan has to stop. `kept_bytes` is the memory that it adds to its result.
    pub(crate) fn spend(&self, kept_bytes: usize) -> ApiResult<()> {
        self.check(kept_bytes)
            .map_err(|refusal| self.refusal.get_or_init(|| refusal).clone())
    }

    fn check(&self, more: usize) -> ApiResult<()> {
        if self.abandoned.is_cancelled() {
            return Err(ApiError::Timeout("the request has ended".into()));
        }

        let kept_bytes = self.kept_bytes.fetch_add(more, Relaxed) + more;

        if kept_bytes > self.kept_bytes_max {
            return Err(ApiError::TooLarge(format!(
                "the earlier versions need more than {} MiB of this server's memory; select one namespace, or single objects",
                self.kept_bytes_max >> 20
            )));
        }

        if more > 0
            && let Some(memory) = &self.memory
        {
            memory.keep(kept_bytes)?;
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use tokio::sync::mpsc;

    fn scanner(party: &str) -> ScanRequester<'_> {
        ScanRequester {
            party,
            is_administrator: party == "admin",
            memory: None,
        }
    }

    #[tokio::test]
    async fn endless_scans_keep_no_administrator_out_and_stop_with_their_requests() {
        let scans = ScanLimiter::new(1 << 30);
        let (began, mut beginnings) = mpsc::unbounded_channel();

        let endless = |party: &'static str| {
            let began = began.clone();

            let work = move |budget: Arc<ScanBudget>| -> ApiResult<()> {
                began.send(party).unwrap();

                loop {
                    budget.spend(0)?;
                    std::thread::sleep(std::time::Duration::from_millis(1));
                }
            };

            let mut running = scans.run(scanner(party), work).boxed();
            assert!((&mut running).now_or_never().is_none());
            running
        };

        let quick = async |party| scans.run(scanner(party), |_| Ok(())).await;
        let of_eve = ["eve"; 8].map(endless);

        assert_eq!(
            (beginnings.recv().await, quick("ann").await),
            (Some("eve"), Some(Ok(())))
        );

        let of_bob = endless("bob");

        assert_eq!(
            (beginnings.recv().await, quick("admin").await),
            (Some("bob"), Some(Ok(())))
        );

        drop((of_eve, of_bob));

        assert_eq!(
            [quick("eve").await, quick("bob").await],
            [Some(Ok(())), Some(Ok(()))]
        );
    }
}
