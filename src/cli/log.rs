//! The log on stderr: its flags, which messages it contains, and when it has colours.

use std::io::IsTerminal;

use clap::{Args, ValueEnum};
use command::failure::{Failure, FailureCode};
use command::terminal;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields, Writer};

/// The crates of this project, as targets of log messages. A filter matches the beginning of a target, so `kontiki` also selects
/// the crates in `ops/`, whose names begin with it.
const OWN: [&str; 34] = [
    "kontiki",
    "access",
    "acme",
    "allocator",
    "api_objects",
    "apiserver",
    "cel_k8s",
    "command",
    "controller_runtime",
    "controllers",
    "cron",
    "dialer",
    "durable",
    "journal",
    "json_tree",
    "k8s",
    "kinds",
    "listener",
    "mvcc",
    "netproxy",
    "ingress",
    "node_problems",
    "nodeagent",
    "panics",
    "process_metrics",
    "raft_store",
    "restoration",
    "restore_plan",
    "schema",
    "tasks",
    "text_file",
    "values",
    "volume_data",
    "x509",
];

#[derive(Debug, Args)]
pub(super) struct LogFlags {
    /// Print only the result of the command.
    #[arg(short, long, global = true)]
    pub(super) quiet: bool,
    /// Log more: -v for debug messages, -vv also for those of libraries, -vvv for trace messages.
    #[arg(short, long, global = true, action = clap::ArgAction::Count)]
    verbose: u8,
    /// When the log has colours; auto: on a terminal, unless NO_COLOR is set.
    #[arg(long, global = true, value_enum, value_name = "WHEN", default_value_t = Color::Auto)]
    color: Color,
    /// Format of the log.
    #[arg(long, global = true, value_enum, value_name = "FORMAT", default_value_t = LogFormat::Text)]
    log_format: LogFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Color {
    Auto,
    Always,
    Never,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum LogFormat {
    Text,
    Json,
}

impl LogFlags {
    pub(super) fn is_json(&self) -> bool {
        self.log_format == LogFormat::Json
    }

    /// Starts the log.
    ///
    /// # Errors
    /// The variable KONTIKI_LOG is invalid.
    pub(super) fn start(&self) -> Result<(), Failure> {
        let filter = match std::env::var("KONTIKI_LOG") {
            Ok(given) if !given.is_empty() => EnvFilter::builder().parse(&given).map_err(|error| {
                Failure::new(FailureCode::Usage, format!("cannot use KONTIKI_LOG={given}"))
                    .why(error)
                    .fix("set it to a level or to TARGET=LEVEL, for example raft_store=debug")
            })?,
            _ => EnvFilter::new(filter(self.quiet, self.verbose)),
        };

        // Its trace messages contain the data of exec sessions and of watched Secrets.
        let filter = filter.add_directive("tungstenite=off".parse().expect("a valid directive"));

        let log = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(std::io::stderr);

        match self.log_format {
            LogFormat::Json => log.json().flatten_event(true).init(),
            LogFormat::Text => log.with_ansi(self.has_colours()).fmt_fields(SafeFields).init(),
        }

        Ok(())
    }

    fn has_colours(&self) -> bool {
        let set = |name: &str| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        let dumb = std::env::var_os("TERM").is_some_and(|terminal| terminal == "dumb");

        match self.color {
            Color::Always => true,
            Color::Never => false,
            Color::Auto => std::io::stderr().is_terminal() && !set("NO_COLOR") && !dumb,
        }
    }
}

/// Formats fields as text. They contain names and errors that users wrote, and the library escapes only the message.
struct SafeFields;

impl<'a> FormatFields<'a> for SafeFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'a>, fields: R) -> std::fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&terminal::message(&text))
    }
}

/// openraft logs a warning for every vote that a newer one supersedes, which happens at every start of a single server. It
/// also logs each change of the membership that it refuses as an error, although the store gets the refusal and repeats or
/// reports the change: two servers that join at the same time cause several.
const OPENRAFT: &str = "openraft=error,openraft::raft::api::management=off";

fn filter(quiet: bool, verbose: u8) -> String {
    let own = |level: &str| OWN.map(|target| format!("{target}={level}")).join(",");

    match (quiet, verbose) {
        (true, _) => format!("error,{OPENRAFT}"),
        // On a host without tzdata, jiff would warn before the output of each command that it shows times in UTC.
        (false, 0) => {
            format!(
                "warn,jiff=error,kontiki=info,netproxy=info,ingress=info,acme=info,controllers::election=info,{OPENRAFT}"
            )
        }
        (false, 1) => format!("warn,{OPENRAFT},{}", own("debug")),
        // These libraries log each frame and each page.
        (false, 2) => format!(
            "debug,h2=info,hyper=info,tower=info,rustls=info,sled=info,{}",
            own("debug")
        ),
        (false, _) => "trace,h2=info,hyper=info,tower=info,rustls=info,sled=info".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A crate whose messages `-v` does not show would be missing in every report of a user.
    #[test]
    fn the_list_of_own_crates_is_complete() {
        let manifest = include_str!("../../Cargo.toml");

        let own = manifest.lines().filter_map(|line| {
            let (name, _) = line.split_once(" = { path = ")?;
            (name != "proto" && !name.starts_with("kontiki-")).then(|| name.replace('-', "_"))
        });

        let missing: Vec<String> = own.filter(|name| !OWN.contains(&name.as_str())).collect();
        assert!(missing.is_empty(), "{missing:?}");
        assert!(OWN.contains(&"raft_store"));
    }

    #[test]
    fn every_filter_is_valid() {
        for verbose in 0..4 {
            for quiet in [false, true] {
                assert!(
                    EnvFilter::builder().parse(filter(quiet, verbose)).is_ok(),
                    "{quiet} {verbose}"
                );
            }
        }
    }

    #[test]
    fn fields_are_logged_as_text() {
        let (reader, writer) = std::io::pipe().expect("a pipe");

        let log = tracing_subscriber::fmt()
            .with_ansi(false)
            .without_time()
            .with_target(false)
            .fmt_fields(SafeFields);

        let log = log.with_writer(std::sync::Mutex::new(writer)).finish();
        tracing::subscriber::with_default(log, || tracing::warn!(name = %"r\x1b[2J\n WARN b", "a"));
        let text = std::io::read_to_string(reader).expect("read");
        assert_eq!(text, " WARN a name=r\\u001b[2J\n         WARN b\n");
    }
}
