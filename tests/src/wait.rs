//! Waiting for a condition. Tests never assert how long something takes; the limit only stops a test that would wait for ever.
//!
//! A check often starts a program or a TLS handshake. The pause after it is therefore at least as long as the check was, and
//! grows with the time that has passed.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};

const PAUSE_MIN: Duration = Duration::from_millis(20);
/// A test notices a change after this time at the latest.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// How a check is repeated.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    pub limit: Duration,
    pause: Option<Duration>,
    is_strict: bool,
}

/// Repeats a check for up to a minute. An error counts as "not yet".
pub async fn until(what: &str, holds: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
    Wait::MINUTE.until(what, holds).await
}

impl Wait {
    /// The usual limit. All events normally take far less.
    pub const MINUTE: Self = Self::seconds(60);

    /// Waits for up to this time. An error of the check counts as "not yet".
    pub const fn seconds(limit: u64) -> Self {
        Self {
            limit: Duration::from_secs(limit),
            pause: None,
            is_strict: false,
        }
    }

    /// Fails with the first error of the check.
    pub const fn strict(self) -> Self {
        Self {
            is_strict: true,
            ..self
        }
    }

    /// Uses a pause that does not grow.
    pub const fn every_ms(self, pause: u64) -> Self {
        Self {
            pause: Some(Duration::from_millis(pause)),
            ..self
        }
    }

    /// Repeats a check until it holds.
    pub async fn until(self, what: &str, mut holds: impl AsyncFnMut() -> Result<bool>) -> Result<()> {
        let began = Instant::now();
        let mut checked = began;

        while let Some(pause) = self.next_pause(what, holds().await, began.elapsed(), checked.elapsed())? {
            tokio::time::sleep(pause).await;
            checked = Instant::now();
        }

        Ok(())
    }

    /// Like [`Wait::until`], and blocks the thread.
    pub fn block_until(self, what: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
        let began = Instant::now();
        let mut checked = began;

        while let Some(pause) = self.next_pause(what, holds(), began.elapsed(), checked.elapsed())? {
            std::thread::sleep(pause);
            checked = Instant::now();
        }

        Ok(())
    }

    /// The pause after a check that took the time `check`, or `None` if it holds.
    fn next_pause(
        self,
        what: &str,
        result: Result<bool>,
        waited: Duration,
        check: Duration,
    ) -> Result<Option<Duration>> {
        let timeout = || format!("timed out after {:?}: {what}", self.limit);

        match result {
            Ok(true) => Ok(None),
            Err(error) if self.is_strict => Err(error.context(format!("waiting until {what}"))),
            Err(error) if waited > self.limit => Err(error.context(timeout())),
            Ok(false) if waited > self.limit => bail!(timeout()),
            Ok(false) | Err(_) => {
                let pause = self.pause.unwrap_or((waited / 8).clamp(PAUSE_MIN, PAUSE_MAX));
                Ok(Some(pause.max(check.min(PAUSE_MAX))))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_until_the_limit_and_only_a_strict_wait_fails_early() {
        let check = |wait: Wait, result, waited, check| {
            let [waited, check] = [waited, check].map(Duration::from_millis);

            wait.next_pause("it holds", result, waited, check)
                .ok()
                .map(|pause| pause.map(|pause| pause.as_millis()))
        };

        let wait = Wait::seconds(10);
        let error = || Err(anyhow::anyhow!("refused"));
        assert_eq!(check(wait, Ok(true), 11_000, 0), Some(None));
        assert_eq!(check(wait, Ok(false), 0, 0), Some(Some(20)));
        assert_eq!(check(wait, error(), 800, 0), Some(Some(100)));
        assert_eq!(check(wait, Ok(false), 9000, 9000), Some(Some(500)));
        assert_eq!(check(wait.every_ms(5), Ok(false), 9000, 70), Some(Some(70)));
        assert_eq!(check(wait, Ok(false), 11_000, 0), None);
        assert_eq!(check(wait, error(), 11_000, 0), None);
        assert_eq!(check(wait.strict(), error(), 0, 0), None);
    }
}
