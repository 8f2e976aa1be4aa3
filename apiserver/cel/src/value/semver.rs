//! Semantic versions. Errors have the texts of the library that upstream uses.
//!
//! Upstream: `github.com/blang/semver/v4`.

use std::cmp::Ordering;
use std::fmt;

use values::go::quote;

/// A version such as `1.2.3-beta.1+build`. Build data is irrelevant for comparisons.
#[derive(Debug)]
pub struct Semver {
    /// Major, minor and patch.
    pub(crate) numbers: [u64; 3],
    prerelease: Vec<PrereleaseIdentifier>,
    build: Vec<String>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PrereleaseIdentifier {
    // Numbers come before texts.
    Number(u64),
    Text(String),
}

impl fmt::Display for Semver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.numbers;
        write!(f, "{major}.{minor}.{patch}")?;

        for (index, part) in self.prerelease.iter().enumerate() {
            f.write_str(if index == 0 { "-" } else { "." })?;

            match part {
                PrereleaseIdentifier::Number(number) => number.fmt(f)?,
                PrereleaseIdentifier::Text(text) => f.write_str(text)?,
            }
        }

        if self.build.is_empty() {
            Ok(())
        } else {
            write!(f, "+{}", self.build.join("."))
        }
    }
}

impl Semver {
    pub(crate) fn cmp(&self, other: &Self) -> Ordering {
        // A version without prerelease parts is the newest.
        let release = |version: &Self| version.prerelease.is_empty();

        self.numbers
            .cmp(&other.numbers)
            .then_with(|| release(self).cmp(&release(other)))
            .then_with(|| self.prerelease.cmp(&other.prerelease))
    }

    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Err("Version string empty".to_owned());
        }

        let parts: Vec<&str> = text.splitn(3, '.').collect();

        let [major, minor, rest] = parts[..] else {
            return Err("No Major.Minor.Patch elements found".to_owned());
        };

        let (rest, build) = rest
            .split_once('+')
            .map_or((rest, None), |(rest, build)| (rest, Some(build)));

        let (patch, prerelease) = rest
            .split_once('-')
            .map_or((rest, None), |(patch, prerelease)| (patch, Some(prerelease)));

        let numbers = [
            number("Major", major)?,
            number("Minor", minor)?,
            number("Patch", patch)?,
        ];

        let prerelease = prerelease.map(|text| text.split('.').map(prerelease_part).collect());
        let build = build.map(|text| text.split('.').map(build_part).collect());

        Ok(Self {
            numbers,
            prerelease: prerelease.transpose()?.unwrap_or_default(),
            build: build.transpose()?.unwrap_or_default(),
        })
    }

    /// Reads a version that may begin with `v`, have leading zeros and lack numbers.
    pub(crate) fn parse_tolerant(text: &str) -> Result<Self, String> {
        let text = text.strip_prefix('v').unwrap_or(text);

        let mut parts: Vec<String> = text
            .splitn(3, '.')
            .map(|part| {
                let trimmed = part.trim_start_matches('0');
                let keeps_zero = !trimmed.starts_with(|first: char| first.is_ascii_digit());

                if part.len() > 1 && keeps_zero {
                    format!("0{trimmed}")
                } else if part.len() > 1 {
                    trimmed.to_owned()
                } else {
                    part.to_owned()
                }
            })
            .collect();

        if parts.len() < 3 && parts.last().is_some_and(|last| last.contains(['+', '-'])) {
            return Err("short version cannot contain PreRelease/Build meta data".to_owned());
        }

        parts.resize(3, "0".to_owned());
        Self::parse(&parts.join("."))
    }
}

fn number(which: &str, text: &str) -> Result<u64, String> {
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!(
            "Invalid character(s) found in {} number {}",
            which.to_lowercase(),
            quote(text)
        ));
    }

    if text.len() > 1 && text.starts_with('0') {
        return Err(format!(
            "{which} number must not contain leading zeroes {}",
            quote(text)
        ));
    }

    parse_number(text)
}

fn parse_number(text: &str) -> Result<u64, String> {
    let why = if text.is_empty() {
        "invalid syntax"
    } else {
        "value out of range"
    };

    text.parse()
        .map_err(|_| format!("strconv.ParseUint: parsing {}: {why}", quote(text)))
}

fn is_identifier(text: &str) -> bool {
    text.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

fn prerelease_part(text: &str) -> Result<PrereleaseIdentifier, String> {
    if text.is_empty() {
        return Err("Prerelease is empty".to_owned());
    }

    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        if text.len() > 1 && text.starts_with('0') {
            return Err(format!(
                "Numeric PreRelease version must not contain leading zeroes {}",
                quote(text)
            ));
        }

        return parse_number(text).map(PrereleaseIdentifier::Number);
    }

    if !is_identifier(text) {
        return Err(format!(
            "Invalid character(s) found in prerelease {}",
            quote(text)
        ));
    }

    Ok(PrereleaseIdentifier::Text(text.to_owned()))
}

fn build_part(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("Build meta data is empty".to_owned());
    }

    if !is_identifier(text) {
        return Err(format!(
            "Invalid character(s) found in build meta data {}",
            quote(text)
        ));
    }

    Ok(text.to_owned())
}
