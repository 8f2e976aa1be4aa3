//! The release of Kubernetes whose CEL a validation uses.
//!
//! Outside of [`CelRelease::apply`], expressions may use every function: a stored expression has passed a validation, and must
//! keep working when the cluster returns to the earlier release.
//!
//! The release belongs to the thread, because it would otherwise be an argument of every rule between a kind and its expressions.

use std::cell::Cell;

/// A release of Kubernetes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CelRelease {
    /// 1.36.
    Served,
    /// 1.37. It has the function `includes`, knows the longest name of an object, and compares sets more strictly.
    Preview,
}

thread_local! {
    static APPLIED: Cell<Option<CelRelease>> = const { Cell::new(None) };
}

impl CelRelease {
    /// Runs `work`, which compiles and evaluates expressions as this release does.
    pub fn apply<T>(self, work: impl FnOnce() -> T) -> T {
        /// Restores the enclosing release, also after a panic.
        struct ReleaseGuard(Option<CelRelease>);

        impl Drop for ReleaseGuard {
            fn drop(&mut self) {
                APPLIED.set(self.0);
            }
        }

        let _enclosing = ReleaseGuard(APPLIED.replace(Some(self)));
        work()
    }

    /// Whether the caller runs inside of [`Self::apply`] of this release.
    pub(crate) fn is_applied(self) -> bool {
        APPLIED.get() == Some(self)
    }
}
