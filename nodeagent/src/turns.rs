//! Orders the operations on something that several pods share, such as a volume. Operations on other things do not wait.

use std::collections::BTreeSet;

use tokio::sync::watch;

/// The names that are being worked on.
#[derive(Default)]
pub struct Turns(watch::Sender<BTreeSet<String>>);

/// Ends when it is dropped.
pub struct Turn<'a>(&'a Turns, String);

impl Turns {
    /// Waits until no other task works on `name`.
    pub async fn take(&self, name: &str) -> Turn<'_> {
        let mut changes = self.0.subscribe();
        while !self.0.send_if_modified(|busy| busy.insert(name.to_owned())) {
            // The sender lives as long as `self`.
            let _ = changes.changed().await;
        }
        Turn(self, name.to_owned())
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.0.send_if_modified(|busy| busy.remove(&self.1));
    }
}
