//! Checks the parameters of a query for logs, and turns them into arguments of journalctl.
//!
//! No shell is involved, and each text of the client follows `--option=` in a single argument, so that it cannot become an
//! option itself.

use http::StatusCode;
use jiff::Timestamp;
use values::patterns::PatternSyntax;

use crate::server::query::AgentQuery;
use crate::server::reply::HttpRefusal;

/// Upstream's limits.
const SERVICES_MAX: usize = 4;
const SERVICE_BYTES_MAX: usize = 256;
const TAIL_LINES_MAX: i64 = 100_000;
/// journalctl compiles the pattern as root, and matches it against each entry.
const PATTERN_BYTES_MAX: usize = 1024;

/// What a client asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum LogQuery {
    /// A path below /var/log.
    File(String),
    Services {
        names: Vec<String>,
        /// The arguments of journalctl that select entries.
        filters: Vec<String>,
    },
}

/// The reason why a query is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogQueryError {
    #[error("{parameter}: Invalid value: must be {expected}")]
    Malformed {
        parameter: &'static str,
        expected: &'static str,
    },
    #[error("{parameter}: Invalid value: {rule}")]
    Unacceptable {
        parameter: &'static str,
        rule: &'static str,
    },
}

impl From<LogQueryError> for HttpRefusal {
    fn from(error: LogQueryError) -> Self {
        let status = match error {
            LogQueryError::Malformed { .. } => StatusCode::BAD_REQUEST,
            LogQueryError::Unacceptable { .. } => StatusCode::NOT_ACCEPTABLE,
        };

        HttpRefusal::new(status, format!("{error}\n"))
    }
}

impl LogQuery {
    /// Returns `None` for a request without any of the parameters. `path` is the part after `/logs/`.
    pub fn parse(path: &str, query: &AgentQuery) -> Result<Option<LogQuery>, LogQueryError> {
        let filters = filters(query)?;

        if query.get("query").is_none() && filters.is_empty() {
            return Ok(None);
        }

        let names: Vec<String> = query
            .all("query")
            .filter(|name| !name.trim().is_empty())
            .map(str::to_owned)
            .collect();

        if names.is_empty() {
            return Err(LogQueryError::Malformed {
                parameter: "query",
                expected: "the name of a service or a file",
            });
        }

        require(path.is_empty(), "query", "a path is not allowed with a query")?;

        if let Some(file) = names.iter().find(|name| name.contains(['/', '\\'])) {
            require(
                names.len() == 1,
                "query",
                "a file cannot be combined with other files or services",
            )?;
            require(
                filters.is_empty(),
                "query",
                "a file cannot be combined with options",
            )?;

            return Ok(Some(LogQuery::File(file.trim_start_matches('/').to_owned())));
        }

        require(
            names.len() <= SERVICES_MAX,
            "query",
            "at most 4 services are allowed",
        )?;

        require(
            names.iter().all(|name| is_service(name)),
            "query",
            "a service has at most 256 letters, digits or characters of -_.:@",
        )?;

        Ok(Some(LogQuery::Services { names, filters }))
    }
}

fn is_service(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:@".contains(&byte);
    name.len() <= SERVICE_BYTES_MAX && name.bytes().all(is_allowed)
}

fn filters(query: &AgentQuery) -> Result<Vec<String>, LogQueryError> {
    const TIME: &str = "a time such as 2026-07-01T10:00:00Z";

    let since: Option<Timestamp> = parsed(query, "sinceTime", TIME)?;
    let until: Option<Timestamp> = parsed(query, "untilTime", TIME)?;
    let boot: Option<i32> = parsed(query, "boot", "an integer")?;
    let lines: Option<i64> = parsed(query, "tailLines", "an integer")?;
    let pattern: Option<String> = parsed(query, "pattern", "a text")?;

    let is_ordered = since.zip(until).is_none_or(|(since, until)| since <= until);
    require(is_ordered, "untilTime", "must be after sinceTime")?;
    require(boot.is_none_or(|boot| boot <= 0), "boot", "must be less than 1")?;

    let is_in_range = lines.is_none_or(|lines| (0..=TAIL_LINES_MAX).contains(&lines));
    require(is_in_range, "tailLines", "must be between 0 and 100000")?;

    require(
        pattern.as_deref().is_none_or(is_pattern),
        "pattern",
        "must be a regular expression of at most 1024 bytes",
    )?;

    // Seconds do not depend on the time zone of the host.
    let filters = [
        since.map(|time| format!("--since=@{}", time.as_second().max(0))),
        until.map(|time| format!("--until=@{}", time.as_second().max(0))),
        boot.map(|boot| format!("--boot={boot}")),
        lines.map(|lines| format!("--lines={lines}")),
        pattern.map(|pattern| format!("--grep={pattern}")),
    ];

    Ok(filters.into_iter().flatten().collect())
}

/// As in upstream, a pattern has Go's syntax, which lacks the recursion and the back references of journalctl's.
fn is_pattern(text: &str) -> bool {
    text.len() <= PATTERN_BYTES_MAX && !text.contains('\0') && PatternSyntax::Go.check(text).is_ok()
}

/// An empty parameter counts as absent.
fn parsed<T: std::str::FromStr>(
    query: &AgentQuery,
    parameter: &'static str,
    expected: &'static str,
) -> Result<Option<T>, LogQueryError> {
    let text = query.get(parameter).filter(|text| !text.is_empty());

    text.map(str::parse)
        .transpose()
        .map_err(|_| LogQueryError::Malformed { parameter, expected })
}

fn require(holds: bool, parameter: &'static str, rule: &'static str) -> Result<(), LogQueryError> {
    if holds {
        Ok(())
    } else {
        Err(LogQueryError::Unacceptable { parameter, rule })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(query: &str, expected: &str) {
        let shown = match LogQuery::parse("", &AgentQuery::parse(query)) {
            Ok(None) => "no query".to_owned(),
            Ok(Some(LogQuery::File(path))) => format!("file {path}"),
            Ok(Some(LogQuery::Services { names, filters })) => [names, filters].concat().join(" | "),
            Err(LogQueryError::Malformed { parameter, .. }) => format!("malformed {parameter}"),
            Err(LogQueryError::Unacceptable { parameter, .. }) => format!("unacceptable {parameter}"),
        };

        assert_eq!(shown, expected, "{query}");
    }

    #[test]
    fn options_become_arguments() {
        check("timeout=3", "no query");
        check("query=/a/b.log", "file a/b.log");
        check("query=ssh&query=getty@tty1&tailLines=", "ssh | getty@tty1");
        check("query=ssh&boot=-1&tailLines=0", "ssh | --boot=-1 | --lines=0");

        check(
            "query=ssh&sinceTime=1970-01-01T02:00:05%2B02:00&untilTime=1970-01-01T00:01:00Z",
            "ssh | --since=@5 | --until=@60",
        );
    }

    #[test]
    fn a_text_of_the_client_is_refused_or_stays_one_value() {
        check(
            "query=ssh&pattern=a;+--rotate+`b`",
            "ssh | --grep=a; --rotate `b`",
        );

        for query in ["a;b", "a+b", "a*", "$(a)", "a%0Ab", "--root=x", &"a".repeat(257)] {
            check(&format!("query={query}"), "unacceptable query");
        }

        for pattern in ["(", "a%00", "(a)(?1)", &"a".repeat(1025)] {
            check(&format!("query=ssh&pattern={pattern}"), "unacceptable pattern");
        }
    }

    #[test]
    fn wrong_queries_are_refused() {
        check("query=+", "malformed query");
        check("tailLines=1", "malformed query");
        check("query=a&tailLines=x", "malformed tailLines");
        check("query=a&sinceTime=yesterday", "malformed sinceTime");
        check("query=a&tailLines=100001", "unacceptable tailLines");
        check("query=a&boot=1", "unacceptable boot");
        check("query=a&query=/b", "unacceptable query");
        check("query=/a&tailLines=1", "unacceptable query");
        check("query=a&query=b&query=c&query=d&query=e", "unacceptable query");

        check(
            "query=a&sinceTime=2026-01-02T00:00:00Z&untilTime=2026-01-01T00:00:00Z",
            "unacceptable untilTime",
        );

        assert!(LogQuery::parse("syslog", &AgentQuery::parse("query=a")).is_err());
    }
}
