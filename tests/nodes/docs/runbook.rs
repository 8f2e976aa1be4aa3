//! Reads the numbered steps of a page for emergencies.
//!
//! Each block of commands belongs to a step that begins with its hosts, such as "2. On `second` and `third`, join:". The test
//! runs the block on those machines, so the page cannot name another host than the one that was tested.

use std::sync::LazyLock;

use regex::Regex;

static STEP: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"^\d+\. On (`\w+`(?:(?:, | and )`\w+`)*),").expect("a constant expression"));

/// The hosts of the step to which the present line of a page belongs.
#[derive(Default)]
pub struct StepHosts(pub Vec<String>);

impl StepHosts {
    /// Reads the next line outside a block. A step ends with the first line that is not indented.
    pub fn follow(&mut self, line: &str) {
        if line.is_empty() || line.starts_with(' ') {
            return;
        }

        self.0.clear();

        if let Some(step) = STEP.captures(line) {
            self.0
                .extend(step[1].split('`').skip(1).step_by(2).map(str::to_owned));
        }
    }
}
