//! A client: makes calls with pauses, remembers the answers, and sometimes gives up early.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::api::SimStore;
use crate::cluster::SimCluster;
use crate::plan::SimPlan;
use crate::seed::RandomStream;
use crate::trace::{TraceEvent, TraceRecorder};
use crate::types::{SimRequest, SimResponse};
use crate::workload::{self, ClientKnowledge};

/// The usual time that a client waits for an answer.
const DEADLINE: Duration = Duration::from_secs(8);

/// Number of writes of each client after the faults are over. All of them must be answered.
const CALM_WRITES: u32 = 3;

/// Number of attempts for such a write before it counts as unanswered.
const CALM_TRIES_MAX: u32 = 8;

/// The state that the clients and watchers of a run share.
#[derive(Debug, Clone)]
pub struct SimWorld {
    pub cluster: SimCluster,
    pub recorder: TraceRecorder,
    pub plan: Arc<SimPlan>,
    pub seed: RandomStream,
    /// Cancelled when the faults are over.
    pub calm: CancellationToken,
    /// Numbers calls.
    pub calls: Arc<AtomicU32>,
    /// Numbers watches.
    pub watches: Arc<AtomicU32>,
}

#[derive(Debug)]
pub struct SimClient {
    world: SimWorld,
    number: u64,
    draw: RandomStream,
    knowledge: ClientKnowledge,
    /// The computer that it calls.
    at: usize,
}

impl SimClient {
    /// Creates a client that knows nothing yet.
    pub fn new(world: &SimWorld, number: u64) -> Self {
        let mut draw = world.seed.named("client", number);
        let at = world.any_computer(&mut draw);

        Self {
            world: world.clone(),
            number,
            draw,
            knowledge: ClientKnowledge::default(),
            at,
        }
    }

    /// Makes random calls until the faults are over, then a few writes that must succeed.
    pub async fn run(mut self) {
        while !self.world.calm.is_cancelled() {
            sleep(Duration::from_millis(
                self.draw.within(0..=self.world.plan.think_ms),
            ))
            .await;

            let deadline = self.deadline();
            let calm = self.world.calm.clone();

            let working = async {
                let (at, api) = self.world.cluster.api(self.at).await;
                let call = self.world.next_call();
                let term = self.world.cluster.term();
                let (call, action) = workload::action(&mut self.draw, &self.knowledge, call, term);
                (at, api, call, action)
            };

            // All stores may be down until the faults are over.
            let Some((at, api, call, action)) = calm.run_until_cancelled(working).await else {
                break;
            };

            self.at = at;
            let answer = self.call_on(&api, call, &action, deadline).await;
            self.move_on(&answer);
        }

        for _ in 0..CALM_WRITES {
            self.write_in_calm().await;
        }
    }

    async fn write_in_calm(&mut self) {
        for _ in 0..CALM_TRIES_MAX {
            let call = self.world.next_call();
            let write = workload::plain_write(&mut self.draw, call);
            let answer = self.call(call, &SimRequest::Write(write), DEADLINE).await;

            if matches!(answer, SimResponse::Applied { .. }) {
                return;
            }

            self.move_on(&answer);
            sleep(Duration::from_secs(1)).await;
        }

        let what = format!(
            "client {} gets no answer to its writes after the faults",
            self.number
        );

        self.world.recorder.record(TraceEvent::Overdue(what));
    }

    /// Calls the store of its computer, or the next one that runs, and remembers the answer.
    pub async fn call(&mut self, call: u32, action: &SimRequest, deadline: Duration) -> SimResponse {
        let (at, api) = self.world.cluster.api(self.at).await;
        self.at = at;
        self.call_on(&api, call, action, deadline).await
    }

    /// Calls the given store, which runs on the computer that the client is at.
    pub async fn call_on(
        &mut self,
        api: &SimStore,
        call: u32,
        action: &SimRequest,
        deadline: Duration,
    ) -> SimResponse {
        let recorder = &self.world.recorder;
        let client = self.number;
        let computer = self.at;

        recorder.record(TraceEvent::Called {
            call,
            client,
            computer,
            action: action.clone(),
        });

        let answer = api.call(call, action, deadline).await;

        recorder.record(TraceEvent::Answered {
            call,
            answer: answer.clone(),
        });

        self.knowledge.learn(action, &answer);
        answer
    }

    /// Moves the client to another computer.
    pub fn go(&mut self, at: usize) {
        self.at = at;
    }

    /// Often moves to another computer after a bad answer, and sometimes without a reason.
    fn move_on(&mut self, answer: &SimResponse) {
        let bad = matches!(
            answer,
            SimResponse::Unknown | SimResponse::NotAppended(_) | SimResponse::Failed(_)
        );

        if self.draw.percent(if bad { 70 } else { 5 }) {
            self.at = self.world.any_computer(&mut self.draw);
        }
    }

    /// Usually long; sometimes so short that the client gives up before the answer.
    fn deadline(&mut self) -> Duration {
        if self.draw.percent(3) {
            Duration::from_millis(self.draw.within(0..=5))
        } else {
            DEADLINE
        }
    }
}

impl SimWorld {
    /// The number of a random computer that serves clients.
    pub fn any_computer(&self, draw: &mut RandomStream) -> usize {
        let last = self.cluster.servers().len() as u64 - 1;
        usize::try_from(draw.within(0..=last)).expect("an index into memory")
    }

    pub fn next_call(&self) -> u32 {
        self.calls.fetch_add(1, Ordering::Relaxed)
    }

    pub fn next_watch(&self) -> u32 {
        self.watches.fetch_add(1, Ordering::Relaxed)
    }
}
