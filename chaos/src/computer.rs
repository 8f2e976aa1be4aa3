//! A computer with a disk, a clock and a store: it boots, loses power and boots again.
//!
//! After a power cut, the tasks of the old store may still run. They have no effect: the disk refuses every operation,
//! messages are not sent, and calls end without an answer.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use raft_store::peers::{BootstrapMode, PeerConfig};
use raft_store::{
    Clock, Env, HashSeed, MemberId, MemorySnapshot, OpenError, RaftStorage, RandomSource, Store,
    StoreOptions, Term,
};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::api::SimStore;
use crate::bugs::StoreBug;
use crate::disk::SimDisk;
use crate::network::{CLUSTER, SimNetwork};
use crate::plan::SimPlan;
use crate::seed::RandomStream;
use crate::trace::{TraceEvent, TraceRecorder};
use crate::types::BootError;

/// Pause between two attempts to open a store.
const BOOT_PAUSE: Duration = Duration::from_secs(2);

/// The wall time at the beginning of a run. It is above zero, so that a clock can be set back.
pub const MORNING: Duration = Duration::from_secs(1_000_000);

/// A computer. Clones share its state.
#[derive(Debug, Clone)]
pub struct SimComputer {
    number: usize,
    recorder: TraceRecorder,
    plan: Arc<SimPlan>,
    seed: RandomStream,
    bug: Option<StoreBug>,
    network: SimNetwork,
    setup: Arc<Mutex<MemberSetup>>,
    clock: Arc<VirtualClock>,
    running: Arc<watch::Sender<Option<SimStore>>>,
    restart: Arc<Notify>,
    /// A computer that is switched off does not boot.
    is_on: Arc<watch::Sender<bool>>,
}

/// The storage of a member at one instant, as in the snapshot of a virtual machine.
#[derive(Debug)]
pub struct DiskCopy(MemberSetup);

/// The identity and the storage of a member. They are replaced together.
#[derive(Debug, Clone)]
struct MemberSetup {
    member: u64,
    begin: BootstrapMode,
    disk: SimDisk,
    snapshot: MemorySnapshot,
}

impl MemberSetup {
    fn new(
        member: u64,
        begin: BootstrapMode,
        plan: &SimPlan,
        recorder: &TraceRecorder,
        bug: Option<StoreBug>,
    ) -> Self {
        let disk = SimDisk::new(Duration::from_millis(plan.disk_ms), recorder, bug);

        Self {
            member,
            begin,
            disk,
            snapshot: MemorySnapshot::default(),
        }
    }

    fn copy(&self) -> Self {
        Self {
            disk: self.disk.copy(),
            snapshot: self.snapshot.copy(),
            ..*self
        }
    }
}

/// The address of a member.
pub fn address(member: u64) -> String {
    format!("member-{member}")
}

impl SimComputer {
    /// Creates a computer that is off. The member of the first one founds the cluster.
    pub fn new(
        number: usize,
        network: &SimNetwork,
        recorder: TraceRecorder,
        plan: Arc<SimPlan>,
        seed: &RandomStream,
        bug: Option<StoreBug>,
    ) -> Self {
        let begin = if number == 0 {
            BootstrapMode::NewCluster
        } else {
            BootstrapMode::Join
        };

        let setup = Arc::new(Mutex::new(MemberSetup::new(
            number as u64 + 1,
            begin,
            &plan,
            &recorder,
            bug,
        )));

        let clock = Arc::new(VirtualClock {
            began: Instant::now(),
            ahead_ms: AtomicI64::new(0),
        });

        Self {
            number,
            recorder,
            plan,
            seed: seed.named("computer", number as u64),
            bug,
            network: network.clone(),
            setup,
            clock,
            running: Arc::new(watch::Sender::new(None)),
            restart: Arc::default(),
            is_on: Arc::new(watch::Sender::new(true)),
        }
    }

    pub fn number(&self) -> usize {
        self.number
    }

    pub fn is_witness(&self) -> bool {
        self.plan.witness() == Some(self.number)
    }

    pub fn disk(&self) -> SimDisk {
        self.setup().disk.clone()
    }

    pub fn member(&self) -> u64 {
        self.setup().member
    }

    /// Sets the clock forward or back.
    pub fn set_clock(&self, by_ms: i64) {
        self.clock.ahead_ms.fetch_add(by_ms, Ordering::Relaxed);
    }

    /// Requests a regular stop and start of the store. Returns false if no store runs.
    pub fn restart(&self) -> bool {
        let runs = self.running.borrow().is_some();

        if runs {
            self.restart.notify_one();
        }

        runs
    }

    /// Removes the member and its disk permanently. A new member without data starts in its place.
    pub fn replace(&self, member: u64) {
        let setup = MemberSetup::new(member, BootstrapMode::Join, &self.plan, &self.recorder, self.bug);
        let old = std::mem::replace(&mut *self.setup(), setup);
        self.network.leave(old.member);
        self.running.send_replace(None);
        old.disk.cut(0);
    }

    pub fn copy_disk(&self) -> DiskCopy {
        DiskCopy(self.setup().copy())
    }

    /// Switches the computer off, and gives it an earlier copy of its disk.
    pub fn roll_back(&self, copy: &DiskCopy) {
        self.is_on.send_replace(false);
        let old = std::mem::replace(&mut *self.setup(), copy.0.copy());
        old.disk.cut(0);
    }

    pub fn switch_on(&self) {
        self.is_on.send_replace(true);
    }

    /// The running store, if there is one. A store that has just lost its power does not count, even if that is not
    /// recorded yet.
    pub fn running(&self) -> Option<SimStore> {
        self.running
            .borrow()
            .clone()
            .filter(|api| !api.power().is_cancelled())
    }

    /// Waits for a running store.
    pub async fn booted(&self) -> SimStore {
        let mut changes = self.running.subscribe();

        loop {
            if let Some(api) = self.running() {
                return api;
            }

            changes.changed().await.expect("the computer owns the sender");
        }
    }

    /// Boots the computer whenever it is off.
    pub async fn run(self) {
        let mut draw = self.seed.named("downtime", 0);
        let mut switch = self.is_on.subscribe();

        for start in 0.. {
            switch
                .wait_for(|is_on| *is_on)
                .await
                .expect("the computer owns the sender");
            let setup = self.setup().clone();
            let power = setup.disk.power_on();

            let opened = tokio::select! {
                biased;
                () = power.cancelled() => None,
                opened = self.open(start, &setup, &power) => Some(opened),
            };

            match opened {
                None => self.record(TraceEvent::PowerLost {
                    computer: self.number,
                }),
                Some(Ok(store)) => self.serve(start, &setup, store, power).await,
                Some(Err(error)) => {
                    let why = reason(&error);

                    self.record(TraceEvent::BootFailed {
                        computer: self.number,
                        why,
                    });

                    tokio::time::sleep(BOOT_PAUSE).await;
                }
            }

            tokio::time::sleep(Duration::from_millis(draw.within(0..=800))).await;
        }
    }

    async fn open(
        &self,
        start: u64,
        setup: &MemberSetup,
        power: &CancellationToken,
    ) -> Result<Store, OpenError> {
        let env = self.env("seams", start);

        let peering = (self.plan.members > 1).then(|| PeerConfig {
            cluster: CLUSTER.into(),
            address: address(setup.member).into(),
            transport: Arc::new(self.network.port(self.number, power.clone())),
            begin: setup.begin,
            is_witness: self.is_witness(),
        });

        let member = MemberId(setup.member);

        let options = StoreOptions {
            data_dir: None,
            member,
            peering,
            limits: self.plan.limits,
        };

        let disk = setup.disk.clone();
        let snapshot = setup.snapshot.clone();
        let power = power.clone();

        Store::open_on(
            move || Ok(RaftStorage::new(disk.open(&power)?, &snapshot)),
            options,
            env,
        )
        .await
    }

    /// Serves until the power is cut or a restart is requested.
    async fn serve(&self, start: u64, setup: &MemberSetup, store: Store, power: CancellationToken) {
        let computer = self.number;
        let member = setup.member;

        self.record(TraceEvent::Booted {
            computer,
            member,
            revision: store.view().revision().0,
        });

        let mut leadership = store.leadership();
        self.record_term(*leadership.borrow_and_update());
        let follower = self.clone().follow(leadership);
        tokio::spawn(power.clone().run_until_cancelled_owned(follower));
        self.network.join(member, computer, store.clone(), power.clone());

        self.running
            .send_replace(Some(SimStore::new(store.clone(), power.clone(), start, self.bug)));

        let lost = tokio::select! {
            biased;
            () = power.cancelled() => true,
            () = self.restart.notified() => false,
        };

        self.running.send_replace(None);
        let ended = store.clone();
        let stopping = async move { ended.shutdown().await };

        if lost {
            // The result is not needed, but the store must end.
            tokio::spawn(stopping);
        } else {
            power.run_until_cancelled(stopping).await;
        }

        self.network.leave(member);

        if power.is_cancelled() {
            self.record(TraceEvent::PowerLost { computer });
        }

        power.cancel();
    }

    async fn follow(self, mut leadership: watch::Receiver<Option<Term>>) {
        while leadership.changed().await.is_ok() {
            let term = *leadership.borrow_and_update();
            self.record_term(term);
        }
    }

    fn record_term(&self, term: Option<Term>) {
        let computer = self.number;

        self.record(
            term.map_or(TraceEvent::LeadsNot { computer }, |term| TraceEvent::Leads {
                computer,
                term: term.0,
            }),
        );
    }

    fn record(&self, event: TraceEvent) {
        self.recorder.record(event);
    }

    fn setup(&self) -> MutexGuard<'_, MemberSetup> {
        self.setup.lock().expect("no panic while the lock is held")
    }

    /// The clock of this computer, and random numbers for one start of one program.
    pub fn env(&self, program: &str, start: u64) -> Env {
        let seed = self.seed.named(program, start);
        let hash_seed = HashSeed(seed.clone().draw());
        let random = Mutex::new(seed.named("random", 0));

        Env {
            clock: self.clock.clone(),
            random: Arc::new(SimRandom(random)),
            hash_seed,
        }
    }
}

/// A text that is the same for the same seed.
fn reason(error: &OpenError) -> BootError {
    match error {
        OpenError::Medium(_) => BootError::Medium,
        OpenError::Damaged { .. } | OpenError::Role { .. } => BootError::Damaged,
        OpenError::Replication { .. } => BootError::Replication,
    }
}

/// Wall time: virtual time plus the sum of all changes of the clock.
#[derive(Debug)]
struct VirtualClock {
    began: Instant,
    ahead_ms: AtomicI64,
}

impl Clock for VirtualClock {
    fn now(&self) -> Duration {
        let ahead_ms = self.ahead_ms.load(Ordering::Relaxed);
        let by = Duration::from_millis(ahead_ms.unsigned_abs());
        let now = MORNING + self.began.elapsed();

        if ahead_ms < 0 {
            now.saturating_sub(by)
        } else {
            now + by
        }
    }
}

struct SimRandom(Mutex<RandomStream>);

impl RandomSource for SimRandom {
    fn next(&self) -> u64 {
        self.0.lock().expect("no panic while the lock is held").draw()
    }
}
