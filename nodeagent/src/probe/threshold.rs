//! Turns a series of results into a verdict, once enough consecutive results agree.

/// Counts equal results in a row.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResultRun {
    last: Option<bool>,
    run: u32,
}

/// Number of consecutive results that a verdict needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeThresholds {
    pub success: u32,
    pub failure: u32,
}

impl ResultRun {
    /// Adds a result. Returns the verdict if enough consecutive results are equal.
    pub fn on_answer(&mut self, good: bool, thresholds: ProbeThresholds) -> Option<bool> {
        self.run = if self.last == Some(good) {
            self.run.saturating_add(1)
        } else {
            1
        };

        self.last = Some(good);

        let needed = if good {
            thresholds.success
        } else {
            thresholds.failure
        };

        assert!(needed > 0, "a verdict needs at least one result");
        (self.run >= needed).then_some(good)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Results are `+` and `-`, and so are verdicts; `.` stands for no verdict.
    fn check(success: u32, failure: u32, answers: &str, expected: &str) {
        let mut series = ResultRun::default();

        let verdicts: String = answers
            .chars()
            .map(
                |answer| match series.on_answer(answer == '+', ProbeThresholds { success, failure }) {
                    None => '.',
                    Some(true) => '+',
                    Some(false) => '-',
                },
            )
            .collect();

        assert_eq!(verdicts, expected, "{answers}");
    }

    #[test]
    fn verdicts() {
        check(1, 3, "+++", "+++");
        check(1, 3, "---", "..-");
        check(1, 3, "--+---", "..+..-");
        check(2, 1, "+-++", ".-.+");
    }
}
