//! The history expires by the time for which its member has run. It used to believe the date, so one jump removed all of it.

use super::*;

const YEAR: u64 = 365 * DAY.as_secs();

#[derive(Clone, Copy)]
enum Step {
    /// The date is this many years after the true one of the test's beginning, which is the year 1.
    SetYear(u64),
    Restart,
    /// A restart of a version that keeps no offsets.
    LoseOffsets,
    Delete,
    RunHours(u64),
}

/// Whether the deleted object can still be read after these steps, with a retention of one day.
fn is_kept_after(steps: &[Step]) -> bool {
    let mut rig = Rig::new(HistoryRetention {
        age: DAY,
        bytes: 1 << 30,
    });

    rig.clock.1.store(YEAR, Ordering::Relaxed);
    rig.put("a", "precious");
    let before = rig.machine.state().revision();

    for step in steps {
        match *step {
            Step::SetYear(year) => rig.clock.1.store(year * YEAR, Ordering::Relaxed),
            Step::Restart => rig.restart(),
            Step::LoseOffsets => {
                std::fs::remove_dir_all(rig.dir.path().join("history").join(aging::FOLDER)).unwrap();
                rig.restart();
            }
            Step::Delete => rig.commit(vec![WriteOperation::Delete(key("a"))]),
            Step::RunHours(hours) => {
                for _ in 0..2 {
                    rig.put("b", "other");
                    rig.history.write();
                    rig.compact();
                    rig.clock.0.fetch_add(hours * 1800, Ordering::Relaxed);
                }

                rig.put("b", "other");
                rig.history.write();
            }
        }
    }

    rig.history.oldest().revision <= before
}

#[test]
fn a_deletion_stays_for_its_time_whatever_the_date_does() {
    use Step::{Delete, LoseOffsets, Restart, RunHours, SetYear};

    for (case, steps) in [
        ("ahead", vec![Delete, RunHours(2), SetYear(2)]),
        (
            "ahead after a restart",
            vec![Delete, RunHours(2), SetYear(2), Restart],
        ),
        (
            "a restart after the jump",
            vec![Delete, SetYear(2), RunHours(2), Restart],
        ),
        ("before the first write", vec![Delete, SetYear(2), Restart]),
        (
            "without the file",
            vec![Delete, RunHours(2), SetYear(2), LoseOffsets],
        ),
        (
            "behind and corrected",
            vec![SetYear(0), Delete, RunHours(2), SetYear(1), Restart],
        ),
    ] {
        let early = [&steps[..], &[RunHours(20)]].concat();
        let late = [&early[..], &[RunHours(12)]].concat();

        assert!(is_kept_after(&early), "{case}");
        assert!(!is_kept_after(&late), "{case}");
    }
}
