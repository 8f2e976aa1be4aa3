//! What the program around a server for tests needs to follow its resets.

use super::ApiServer;

impl ApiServer {
    /// This server, with in-memory clients that are refused after the next reset. During a reset, it waits for the end.
    pub async fn pinned(&self) -> Self {
        Self {
            inner: self.inner.clone(),
            epoch: Some(self.inner.store.epoch().await),
        }
    }

    /// Returns when a reset has ended the clients of a [pinned](Self::pinned) server.
    pub async fn outdated(&self) {
        match self.epoch {
            Some(epoch) => self.inner.store.epoch_ended(epoch).await,
            None => std::future::pending().await,
        }
    }

    /// The revision at which the last reset ended; 0 before the first.
    pub fn reset_at(&self) -> u64 {
        self.inner.reset_at().0
    }

    /// Reports that the components have written what a new cluster has. Until then, a server that saves states holds back the
    /// writes of clients, because the state `start` is saved before the first one.
    pub fn set_settled(&self) {
        self.inner
            .saved
            .iter()
            .for_each(|saved| _ = saved.is_settled.send_replace(true));
    }
}
