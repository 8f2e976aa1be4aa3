//! Lets two builds take turns. The speed of a shared machine changes by a fifth within seconds, so results are
//! comparable only if both builds do the same step one right after the other.

use std::sync::Arc;

use tokio::sync::watch;

/// How far a build has come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct BuildProgress {
    case: usize,
    step: usize,
}

/// The right of one build to load the machine: it belongs to the build that is behind. Clones belong to the same build.
/// The default is the turn of a build that has the machine to itself.
#[derive(Debug, Clone, Default)]
pub struct BuildTurn {
    positions: Option<Arc<watch::Sender<[BuildProgress; 2]>>>,
    build: usize,
}

impl BuildTurn {
    /// The turns of two builds. The first one does each step first.
    pub fn pair() -> [Self; 2] {
        let positions = Some(Arc::new(watch::Sender::default()));

        [0, 1].map(|build| Self {
            positions: positions.clone(),
            build,
        })
    }

    /// Whether there is another build.
    pub fn is_shared(&self) -> bool {
        self.positions.is_some()
    }

    /// Returns when this build may begin its next case. The builds meet here, also if one of them has skipped steps.
    pub async fn next_case(&self) {
        self.advance(|position| BuildProgress {
            case: position.case + 1,
            step: 0,
        });

        self.wait().await;
    }

    /// Returns when this build may do the next step of its case.
    pub async fn pass(&self) {
        self.advance(|position| BuildProgress {
            step: position.step.saturating_add(1),
            ..position
        });

        self.wait().await;
    }

    /// Leaves the machine to the other build for the rest of the case.
    pub fn leave(&self) {
        self.advance(|position| BuildProgress {
            step: usize::MAX,
            ..position
        });
    }

    /// Leaves the machine to the other build for all further cases.
    pub fn end(&self) {
        self.advance(|position| BuildProgress {
            case: usize::MAX,
            ..position
        });
    }

    fn advance(&self, next: impl FnOnce(BuildProgress) -> BuildProgress) {
        if let Some(positions) = &self.positions {
            positions.send_modify(|both| both[self.build] = next(both[self.build]));
        }
    }

    async fn wait(&self) {
        if let Some(positions) = &self.positions {
            let is_behind = |[first, second]: &[BuildProgress; 2]| usize::from(second < first) == self.build;

            positions
                .subscribe()
                .wait_for(is_behind)
                .await
                .map(drop)
                .expect("this turn holds the sender");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    /// The order of the steps of two builds. A word is a case, and a letter is a step.
    async fn order(first: &str, second: &str) -> String {
        let order = RefCell::new(String::new());

        let run = async |turn: BuildTurn, cases: &str| {
            for case in cases.split(' ') {
                turn.next_case().await;

                for step in case.chars() {
                    turn.pass().await;
                    tokio::task::yield_now().await;
                    order.borrow_mut().push(step);
                }
            }

            turn.end();
        };

        let [one, other] = BuildTurn::pair();
        tokio::join!(run(other, second), run(one, first));
        order.into_inner()
    }

    #[tokio::test]
    async fn two_builds_alternate_until_one_has_ended() {
        assert_eq!(order("ab", "ABCD E").await, "aAbBCDE");
    }

    #[tokio::test]
    async fn a_build_that_skips_steps_waits_at_the_next_case() {
        assert_eq!(order("a  fg", "ABC DE FG").await, "aABCDEfFgG");
        assert_eq!(order("abc de", "A DE").await, "aAbcdDeE");
    }
}
