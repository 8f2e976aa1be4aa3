//! The budget for the patterns and expressions of one object.
//!
//! A few bytes of either can take megabytes and milliseconds to compile, and an object can have thousands. The validation of an
//! object runs [`within`] one budget, from which the compilers [`spend`] the memory of what they build. Expressions and patterns of
//! stored objects are compiled without a budget: they have passed it, or a release without it has accepted them.
//!
//! The budget belongs to the thread, because it would otherwise be an argument of every rule between a kind and its expressions.

use std::cell::RefCell;
use std::collections::BTreeSet;

/// The memory of all compiled patterns and expressions of one object.
pub const BYTES_MAX: usize = 64 << 20;

/// The error of [`spend`]: the budget is used up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the patterns and expressions of this object together need more than {} MiB when compiled", BYTES_MAX >> 20)]
pub struct CompileBudgetExhausted;

#[derive(Default)]
struct CompileUsage {
    bytes: usize,
    /// The sources that [`spend_once`] has counted, with the number of their language.
    sources: BTreeSet<(u8, Box<str>)>,
}

thread_local! {
    static SPENT: RefCell<Option<CompileUsage>> = const { RefCell::new(None) };
}

/// Runs `work` with a new budget.
pub fn within<T>(work: impl FnOnce() -> T) -> T {
    /// Ends the budget, also after a panic.
    struct BudgetGuard(Option<CompileUsage>);

    impl Drop for BudgetGuard {
        fn drop(&mut self) {
            SPENT.set(self.0.take());
        }
    }

    let _outer = BudgetGuard(SPENT.replace(Some(CompileUsage::default())));
    work()
}

/// Spends bytes of the budget, if there is one. With 0, it only asks whether anything is left.
pub fn spend(bytes: usize) -> Result<(), CompileBudgetExhausted> {
    SPENT.with_borrow_mut(|spent| {
        let Some(spent) = spent else { return Ok(()) };
        spent.bytes = spent.bytes.saturating_add(bytes);

        if spent.bytes > BYTES_MAX {
            Err(CompileBudgetExhausted)
        } else {
            Ok(())
        }
    })
}

/// Like [`spend`], for a result that all uses of the same source share.
pub(crate) fn spend_once(language: u8, source: &str, bytes: usize) -> Result<(), CompileBudgetExhausted> {
    let is_new = |spent: &mut CompileUsage| spent.sources.insert((language, source.into()));

    spend(
        if SPENT.with_borrow_mut(|spent| spent.as_mut().is_some_and(is_new)) {
            bytes
        } else {
            0
        },
    )
}

/// Whether [`spend_once`] has counted a source in the present budget.
pub(crate) fn has_counted(language: u8, source: &str) -> bool {
    SPENT.with_borrow(|spent| {
        spent
            .as_ref()
            .is_some_and(|spent| spent.sources.contains(&(language, source.into())))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_object_has_its_own_budget() {
        within(|| {
            assert_eq!(spend_once(0, "a", BYTES_MAX), Ok(()));
            assert_eq!(spend_once(0, "a", BYTES_MAX), Ok(()));
            assert_eq!(spend_once(0, "b", 1), Err(CompileBudgetExhausted));
            assert_eq!(spend(0), Err(CompileBudgetExhausted));
        });

        assert_eq!(
            spend(usize::MAX),
            Ok(()),
            "there is no budget outside of a validation"
        );

        assert_eq!(within(|| spend(1)), Ok(()));
    }
}
