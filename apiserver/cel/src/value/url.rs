//! URLs, read as Go's `net/url` does. Errors have its texts.
//!
//! Upstream: `net/url`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

use values::go::quote;
use values::percent;

/// A URL that is absolute or begins with a slash.
#[derive(Debug, Default)]
pub struct UrlValue {
    pub(crate) scheme: String,
    /// What follows the scheme if it is not a slash.
    opaque: String,
    user: Option<String>,
    host: Option<String>,
    pub(crate) escaped_path: String,
    query: Option<String>,
    fragment: Option<String>,
}

impl fmt::Display for UrlValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.scheme.is_empty() {
            write!(f, "{}:{}", self.scheme, self.opaque)?;
        }

        if let Some(host) = &self.host {
            f.write_str("//")?;

            if let Some(user) = &self.user {
                write!(f, "{user}@")?;
            }

            f.write_str(host)?;
        }

        f.write_str(&self.escaped_path)?;

        if let Some(query) = &self.query {
            write!(f, "?{query}")?;
        }

        self.fragment
            .as_ref()
            .map_or(Ok(()), |fragment| write!(f, "#{fragment}"))
    }
}

impl UrlValue {
    /// Reads a URL, or returns why it is none.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        // Upstream first checks the text as the target of a request, which has no fragment.
        let failed = |why: String| format!("parse {}: {why}", quote(text));
        read(text, true).map_err(failed)?;

        let (rest, fragment) = text
            .split_once('#')
            .map_or((text, None), |(rest, fragment)| (rest, Some(fragment)));

        let mut url = read(rest, false).map_err(failed)?;
        url.fragment = fragment.map(str::to_owned);
        Ok(url)
    }

    /// Whether a text is valid as the target of a request.
    pub(crate) fn is_valid(text: &str) -> bool {
        read(text, true).is_ok()
    }

    pub(crate) fn host(&self) -> &str {
        self.host.as_deref().unwrap_or_default()
    }

    /// Splits the host into its name and port.
    pub(crate) fn host_parts(&self) -> (&str, &str) {
        let host = self.host();

        if let Some((name, port)) = host.strip_prefix('[').and_then(|host| host.split_once(']')) {
            return (name, port.strip_prefix(':').unwrap_or_default());
        }

        host.split_once(':').unwrap_or((host, ""))
    }

    /// The decoded values of each key in the query.
    pub(crate) fn query_values(&self) -> BTreeMap<String, Vec<String>> {
        let mut values: BTreeMap<String, Vec<String>> = BTreeMap::new();

        // Parts with a semicolon or a wrong escape are left out.
        for part in self.query.iter().flat_map(|query| query.split('&')) {
            if part.is_empty() || part.contains(';') {
                continue;
            }

            let (key, value) = part.split_once('=').unwrap_or((part, ""));
            let decoded = |text: &str| unescape(&text.replace('+', " "), |_| true).ok();

            if let (Some(key), Some(value)) = (decoded(key), decoded(value)) {
                values.entry(key).or_default().push(value);
            }
        }

        values
    }
}

fn read(text: &str, is_request: bool) -> Result<UrlValue, String> {
    if text.bytes().any(|byte| byte < b' ' || byte == 0x7f) {
        return Err("net/url: invalid control character in URL".to_owned());
    }

    if text.is_empty() && is_request {
        return Err("empty url".to_owned());
    }

    if text == "*" {
        return Ok(UrlValue {
            escaped_path: text.to_owned(),
            ..UrlValue::default()
        });
    }

    let (scheme, rest) = split_scheme(text)?;

    let (rest, query) = rest
        .split_once('?')
        .map_or((rest, None), |(rest, query)| (rest, Some(query)));

    let mut url = UrlValue {
        scheme: scheme.to_ascii_lowercase(),
        query: query.map(str::to_owned),
        ..UrlValue::default()
    };

    if !rest.starts_with('/') {
        if !scheme.is_empty() {
            rest.clone_into(&mut url.opaque);
            return Ok(url);
        }

        if is_request {
            return Err("invalid URI for request".to_owned());
        }
    }

    let mut path = rest;

    if (!scheme.is_empty() || (!is_request && !rest.starts_with("///"))) && rest.starts_with("//") {
        let end = rest[2..].find('/').map_or(rest.len(), |slash| slash + 2);
        path = &rest[end..];
        let authority = &rest[2..end];

        let (user, host) = authority
            .rsplit_once('@')
            .map_or((None, authority), |(user, host)| (Some(user), host));

        url.host = Some(read_host(host)?);

        if let Some(user) = user {
            let fits = |letter: char| letter.is_ascii_alphanumeric() || "-._:~!$&'()*+,;=%@".contains(letter);

            if !user.chars().all(fits) {
                return Err("net/url: invalid userinfo".to_owned());
            }

            unescape(user, |_| true)?;
            url.user = Some(user.to_owned());
        }
    }

    let decoded = unescape_bytes(path, |_| true)?;
    let keeps = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~$&+,/:;=@!'()*[]%".contains(&byte);

    url.escaped_path = if path.bytes().all(keeps) {
        path.to_owned()
    } else {
        percent::encode(decoded, percent::PATH)
    };

    Ok(url)
}

fn split_scheme(text: &str) -> Result<(&str, &str), String> {
    for (at, letter) in text.char_indices() {
        match letter {
            'a'..='z' | 'A'..='Z' => {}
            '0'..='9' | '+' | '-' | '.' if at > 0 => {}
            ':' if at == 0 => return Err("missing protocol scheme".to_owned()),
            ':' => return Ok((&text[..at], &text[at + 1..])),
            _ => break,
        }
    }

    Ok(("", text))
}

fn read_host(host: &str) -> Result<String, String> {
    let port = if host.starts_with('[') {
        let end = host.rfind(']').ok_or("missing ']' in host")?;
        &host[end + 1..]
    } else {
        host.find(':').map_or("", |colon| &host[colon..])
    };

    let is_port = port
        .strip_prefix(':')
        .is_some_and(|port| port.bytes().all(|byte| byte.is_ascii_digit()));

    if !port.is_empty() && !is_port {
        return Err(format!("invalid port {} after host", quote(port)));
    }

    if let Some(zone) = host.starts_with('[').then(|| host.find("%25")).flatten() {
        return Ok(format!("{}{}", &host[..zone], unescape(&host[zone..], |_| true)?));
    }

    let host = unescape(host, |byte| !byte.is_ascii())?;

    let fits = |letter: char| {
        !letter.is_ascii() || letter.is_ascii_alphanumeric() || "-_.~!$&'()*+,;=:[]<>\"%".contains(letter)
    };

    match host.chars().find(|letter| !fits(*letter)) {
        Some(letter) => Err(format!(
            "invalid character {} in host name",
            quote(&letter.to_string())
        )),
        None => Ok(host),
    }
}

fn unescape(text: &str, allowed: fn(u8) -> bool) -> Result<String, String> {
    Ok(String::from_utf8_lossy(&unescape_bytes(text, allowed)?).into_owned())
}

fn unescape_bytes(text: &str, allowed: fn(u8) -> bool) -> Result<Cow<'_, [u8]>, String> {
    percent::decode_strict(text, allowed).map_err(|invalid| invalid.to_string())
}
