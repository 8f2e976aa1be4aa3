//! Reports that a part of the store has panicked, so that the process can exit.
//!
//! A panic ends only its own task. Requests that depend on this task would wait forever. Each part is therefore
//! guarded, and the owner of the store is notified and exits. Acknowledged writes are on disk.

use std::thread;

use tokio::sync::watch;

/// A part of the store has panicked. The store cannot continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{part} has panicked")]
pub struct StorePanic {
    /// The part, such as `apply`.
    pub part: &'static str,
}

/// Raised once, by the first part that panics. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct PanicAlarm(watch::Sender<Option<StorePanic>>);

impl Default for PanicAlarm {
    fn default() -> Self {
        Self(watch::Sender::new(None))
    }
}

impl PanicAlarm {
    pub(crate) fn raise(&self, part: &'static str) {
        self.0.send_if_modified(|failed| {
            let is_first = failed.is_none();

            if is_first {
                *failed = Some(StorePanic { part });
            }

            is_first
        });
    }

    /// Returns a guard that raises the alarm if a panic drops it.
    pub(crate) fn guard(&self, part: &'static str) -> PanicGuard {
        PanicGuard {
            alarm: self.clone(),
            part,
        }
    }

    /// Returns once the alarm is raised.
    pub(crate) async fn raised(&self) -> StorePanic {
        let mut receiver = self.0.subscribe();
        let failed = receiver.wait_for(Option::is_some).await.map(|failed| *failed);
        failed.ok().flatten().expect("`self` owns the sender")
    }
}

/// Guards a part of the store until it is dropped.
pub(crate) struct PanicGuard {
    alarm: PanicAlarm,
    part: &'static str,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if thread::panicking() {
            self.alarm.raise(self.part);
        }
    }
}
