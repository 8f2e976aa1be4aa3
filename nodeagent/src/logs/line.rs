//! Parses one line of a log.

/// The stream that a line was written to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogStream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

/// A parsed line. It borrows the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CriLogLine<'a> {
    /// The time, as it was written.
    pub time: &'a str,
    /// The stream.
    pub stream: LogStream,
    /// Whether the next line continues this one.
    pub partial: bool,
    /// The text without the line feed.
    pub text: &'a [u8],
}

/// Parses a line with or without its line feed. Returns `None` if it is not in CRI's format.
pub fn parse(line: &[u8]) -> Option<CriLogLine<'_>> {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    let mut parts = line.splitn(4, |byte| *byte == b' ');
    let time = std::str::from_utf8(parts.next()?).ok()?;

    let stream = match parts.next()? {
        b"stdout" => LogStream::Stdout,
        b"stderr" => LogStream::Stderr,
        _ => return None,
    };

    let tags = parts.next()?;
    let partial = tags.split(|byte| *byte == b':').next() == Some(b"P");

    Some(CriLogLine {
        time,
        stream,
        partial,
        text: parts.next().unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines() {
        let line = parse(b"2026-07-01T10:00:00.5Z stdout F hello  world\n").expect("a line");

        assert_eq!(
            (line.time, line.stream, line.partial),
            ("2026-07-01T10:00:00.5Z", LogStream::Stdout, false)
        );

        assert_eq!(line.text, b"hello  world");
        assert!(parse(b"t stderr P x").expect("a line").partial);
        assert_eq!(parse(b"t stdout F ").expect("a line").text, b"");
        assert_eq!(parse(b"t stdout F").expect("a line").text, b"");
        assert_eq!(parse(b"some text"), None);
        assert_eq!(parse(b""), None);
    }
}
