//! The ids of ended sandboxes and containers, on their way from the runtime's events to the agent.

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Clients that only ask for the status never take an id.
const IDS_MAX: usize = 1024;

#[derive(Default)]
pub struct ExitQueue {
    ids: Mutex<VecDeque<String>>,
    added: Notify,
}

impl ExitQueue {
    /// Returns false if the id is lost.
    pub fn push(&self, id: String) -> bool {
        let mut ids = self.ids.lock();
        let has_room = ids.len() < IDS_MAX;
        ids.extend(has_room.then_some(id));
        self.added.notify_one();
        has_room
    }

    pub async fn next(&self) -> String {
        loop {
            if let Some(id) = self.ids.lock().pop_front() {
                return id;
            }

            self.added.notified().await;
        }
    }
}
