//! Reports the steps of a command on stderr: a spinner on a terminal, otherwise one line per finished step. stdout is
//! reserved for the command's result.

use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

use crate::terminal;

/// Interval between two frames of the spinner.
const TICK: Duration = Duration::from_millis(80);

/// The shortest time between two lines about one running step.
const LINE_EVERY: Duration = Duration::from_secs(5);

/// Reports the steps of one command.
pub struct ProgressReporter {
    started: Instant,
    terminal: bool,
    quiet: bool,
}

/// A running step; it ends with [`RunningStep::done`] or [`RunningStep::failed`].
pub struct RunningStep<'a> {
    progress: &'a ProgressReporter,
    name: String,
    began: Instant,
    /// When [`RunningStep::update`] last printed a line, and its text.
    printed: (Instant, String),
    bar: Option<ProgressBar>,
}

impl ProgressReporter {
    /// Starts the clock. If `quiet` is set, nothing is printed.
    pub fn new(quiet: bool) -> Self {
        Self {
            started: Instant::now(),
            terminal: std::io::stderr().is_terminal(),
            quiet,
        }
    }

    /// Begins a step; `name` is shown while it runs.
    pub fn step(&self, name: &str) -> RunningStep<'_> {
        let bar = (self.terminal && !self.quiet).then(|| {
            let bar = ProgressBar::new_spinner().with_message(terminal::line(name));

            bar.set_style(
                ProgressStyle::with_template(" {spinner} {msg} {elapsed}").expect("a constant template"),
            );

            bar.enable_steady_tick(TICK);
            bar
        });

        let began = Instant::now();

        RunningStep {
            progress: self,
            name: name.to_owned(),
            began,
            printed: (began, String::new()),
            bar,
        }
    }

    fn print(&self, mark: char, text: &str, took: Duration) {
        if self.quiet {
            return;
        }

        let text = terminal::message(text);

        let line = if self.terminal {
            format!(" {mark} {text:<60} {:>9}", human(took))
        } else {
            format!(
                "[{:5.1}s] {mark} {text} ({})",
                self.started.elapsed().as_secs_f64(),
                human(took)
            )
        };

        // A closed stderr must not fail the command.
        let _ = writeln!(std::io::stderr(), "{line}");
    }
}

impl RunningStep<'_> {
    /// Shows how far a long step is: beside the spinner, or else in a line every few seconds while the text changes.
    pub fn update(&mut self, text: &str) {
        if let Some(bar) = &self.bar {
            bar.set_message(terminal::line(text));
        } else if self.printed.0.elapsed() >= LINE_EVERY && self.printed.1 != text {
            self.printed = (Instant::now(), text.to_owned());
            self.progress.print('…', text, self.began.elapsed());
        }
    }

    /// Ends a step that succeeded; `text` describes the result.
    pub fn done(self, text: &str) {
        self.finish('✓', text);
    }

    /// Ends a step that failed; `main` prints the error.
    pub fn failed(self) {
        let name = self.name.clone();
        self.finish('✗', &name);
    }

    fn finish(self, mark: char, text: &str) {
        if let Some(bar) = &self.bar {
            bar.finish_and_clear();
        }

        self.progress.print(mark, text, self.began.elapsed());
    }
}

fn human(duration: Duration) -> String {
    match duration.as_millis() {
        ms @ 0..1000 => format!("{ms} ms"),
        ms => format!("{:.1} s", ms as f64 / 1000.0),
    }
}
