//! A watcher: reads its watch, sometimes slowly, and resumes after the watch has ended.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::api::SimWatch;
use crate::client::{SimClient, SimWorld};
use crate::seed::RandomStream;
use crate::trace::TraceEvent;
use crate::types::{SimRequest, SimResponse, SimScope};

/// How often the progress is read while no changes arrive.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// How a watcher reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchStyle {
    /// Without pauses, until the end of the run.
    Diligent,
    /// With pauses; sometimes it ends its watch and resumes.
    Fickle,
}

#[derive(Debug)]
pub struct SimWatcher {
    world: SimWorld,
    number: u64,
    scope: SimScope,
    style: WatchStyle,
    draw: RandomStream,
    /// Lists the objects when a watch cannot resume because its revision is compacted.
    lister: SimClient,
    reached: watch::Sender<u64>,
    progress: u64,
}

impl SimWatcher {
    /// Creates a watcher, and a receiver of the newest revision that it has reached.
    pub fn new(
        world: &SimWorld,
        number: u64,
        scope: SimScope,
        style: WatchStyle,
    ) -> (Self, watch::Receiver<u64>) {
        let (reached, follow) = watch::channel(0);
        let draw = world.seed.named("watcher", number);
        let world = world.clone();
        let lister = SimClient::new(&world, 100 + number);

        (
            Self {
                world,
                number,
                scope,
                style,
                draw,
                lister,
                reached,
                progress: 0,
            },
            follow,
        )
    }

    /// Watches until the end of the run.
    pub async fn run(mut self) {
        let mut after = 0;

        loop {
            let wish = self.world.any_computer(&mut self.draw);
            let (computer, api) = self.world.cluster.api(wish).await;

            match api.watch(&self.scope, after) {
                Ok(watch) => {
                    let number = self.world.next_watch();
                    let watcher = self.number;
                    let scope = self.scope;

                    self.record(TraceEvent::WatchOpened {
                        watch: number,
                        watcher,
                        computer,
                        scope,
                        after,
                    });

                    self.progress = after;
                    after = self.follow(watch, number, after).await;
                }
                Err(oldest) => {
                    self.record(TraceEvent::WatchRefused {
                        watcher: self.number,
                        computer,
                        after,
                        oldest,
                    });

                    after = self.list_again(after).await;
                }
            }

            if api.power().is_cancelled() {
                continue;
            }

            sleep(Duration::from_millis(self.draw.within(1..=50))).await;
        }
    }

    /// Reads to the end of the watch and returns where to resume.
    async fn follow(&mut self, mut watch: SimWatch, number: u32, after: u64) -> u64 {
        let mut delivered = after;

        let why = loop {
            match tokio::time::timeout(PROGRESS_INTERVAL, watch.next()).await {
                Ok(Ok(changes)) => {
                    delivered = changes.last().map_or(delivered, |last| last.revision);

                    self.record(TraceEvent::Delivered {
                        watch: number,
                        changes,
                    });
                }
                Ok(Err(why)) => break why,
                Err(_) => {}
            }

            self.record_progress(&watch, number);

            if self.style == WatchStyle::Fickle {
                sleep(Duration::from_millis(self.draw.within(0..=150))).await;

                if self.draw.percent(4) {
                    break "left";
                }
            }
        };

        self.record(TraceEvent::WatchEnded { watch: number, why });

        if self.draw.percent(50) {
            delivered
        } else {
            self.progress.max(delivered)
        }
    }

    fn record_progress(&mut self, watch: &SimWatch, number: u32) {
        let revision = watch.progress();
        self.reached.send_replace(revision);

        if revision != self.progress {
            self.record(TraceEvent::Progress {
                watch: number,
                revision,
            });

            self.progress = revision;
        }
    }

    /// Lists the objects, as a client does when its revision is compacted.
    async fn list_again(&mut self, after: u64) -> u64 {
        let call = self.world.next_call();
        let action = SimRequest::List(crate::types::RESOURCES[1]);

        match self.lister.call(call, &action, Duration::from_secs(8)).await {
            SimResponse::Listed { at, .. } => at,
            _ => after,
        }
    }

    fn record(&self, event: TraceEvent) {
        self.world.recorder.record(event);
    }
}
