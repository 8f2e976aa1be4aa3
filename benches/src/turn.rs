//! Lets two builds take turns row by row. The speed of a shared machine changes by a fifth within a minute, so rows are
//! comparable only if they are measured one right after the other.

use std::sync::{Arc, Mutex};

use tokio::sync::OwnedMutexGuard;

/// The right of one build to load the machine. Clones belong to the same build.
#[derive(Debug, Clone, Default)]
pub struct Turn {
    /// Granted in the order of the requests.
    machine: Arc<tokio::sync::Mutex<()>>,
    held: Arc<Mutex<Option<OwnedMutexGuard<()>>>>,
}

impl Turn {
    /// The turn of a further build on the same machine.
    pub fn other(&self) -> Self {
        Self { machine: self.machine.clone(), held: Arc::default() }
    }

    /// Lets a waiting build go first, and returns when this one has the machine again.
    pub async fn pass(&self) {
        self.leave();
        let guard = self.machine.clone().lock_owned().await;
        *self.held.lock().expect("no panic while the lock is held") = Some(guard);
    }

    /// Leaves the machine to the other build until the next [`Turn::pass`].
    pub fn leave(&self) {
        self.held.lock().expect("no panic while the lock is held").take();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn two_builds_alternate_until_one_has_left() {
        let (first, order) = (Turn::default(), Mutex::new(String::new()));
        let run = async |turn: &Turn, rows: &str| {
            for row in rows.chars() {
                turn.pass().await;
                tokio::task::yield_now().await;
                order.lock().expect("no panic").push(row);
            }
            turn.leave();
        };
        let second = first.other();
        tokio::join!(run(&first, "ab"), run(&second, "ABCD"));
        assert_eq!(*order.lock().expect("no panic"), "aAbBCD");
    }
}
