//! Finds the attributes of an HTML page that contain URLs and replaces their values. Everything else is
//! copied byte for byte, including markup that is not valid.
//!
//! Upstream: `k8s.io/apimachinery/pkg/util/proxy`.

/// Elements with attributes that contain URLs.
const LINKS: &[(&str, &[&str])] = &[
    ("a", &["href"]),
    ("applet", &["codebase"]),
    ("area", &["href"]),
    ("audio", &["src"]),
    ("base", &["href"]),
    ("blockquote", &["cite"]),
    ("body", &["background"]),
    ("button", &["formaction"]),
    ("command", &["icon"]),
    ("del", &["cite"]),
    ("embed", &["src"]),
    ("form", &["action"]),
    ("frame", &["longdesc", "src"]),
    ("head", &["profile"]),
    ("html", &["manifest"]),
    ("iframe", &["longdesc", "src"]),
    ("img", &["longdesc", "src", "usemap"]),
    ("input", &["formaction", "src", "usemap"]),
    ("ins", &["cite"]),
    ("link", &["href"]),
    ("object", &["classid", "codebase", "data", "usemap"]),
    ("q", &["cite"]),
    ("script", &["src"]),
    ("source", &["src"]),
    ("video", &["poster", "src"]),
];

/// Elements whose content is text: a `<` in it starts no other element.
const TEXT_ELEMENTS: &[&str] = &[
    "iframe", "noembed", "noframes", "script", "style", "textarea", "title", "xmp",
];

/// Returns the page with every URL replaced for which `replace` returns another one.
pub(super) fn rewrite(page: &str, replace: impl Fn(&str) -> Option<String>) -> String {
    let mut out = String::with_capacity(page.len() + page.len() / 8);
    let mut rest = page;

    while let Some(start) = rest.find('<') {
        out.push_str(&rest[..start]);
        rest = &rest[start..];

        let length = if let Some(comment) = rest.strip_prefix("<!--") {
            comment
                .find("-->")
                .map_or(rest.len(), |end| end + "<!---->".len())
        } else if rest[1..].starts_with(|c: char| c.is_ascii_alphabetic()) {
            rest = element(rest, &replace, &mut out);
            continue;
        } else {
            1
        };

        out.push_str(&rest[..length]);
        rest = &rest[length..];
    }

    out.push_str(rest);
    out
}

/// Copies a start tag, and the content of an element that contains only text. Returns the rest of the page.
fn element<'a>(page: &'a str, replace: &impl Fn(&str) -> Option<String>, out: &mut String) -> &'a str {
    let end = page[1..].find(|c: char| c.is_ascii_whitespace() || matches!(c, '/' | '>'));
    let (head, mut rest) = page.split_at(end.map_or(page.len(), |end| end + 1));
    out.push_str(head);
    let name = head[1..].to_ascii_lowercase();

    let links = LINKS
        .iter()
        .find(|(element, _)| *element == name)
        .map_or(&[][..], |(_, links)| links);

    loop {
        let blank = |c: char| c.is_ascii_whitespace() || c == '/';
        let start = rest.find(|c| !blank(c)).unwrap_or(rest.len());
        out.push_str(&rest[..start]);
        rest = &rest[start..];

        if rest.is_empty() || rest.starts_with('>') {
            break;
        }

        let attribute = Attribute::parse(rest);

        let new = attribute
            .value()
            .filter(|_| links.contains(&&*attribute.name))
            .and_then(replace);

        match new {
            Some(new) => {
                out.push_str(&rest[..attribute.start]);
                out.push_str(&new);
                out.push_str(&rest[attribute.end..attribute.length]);
            }
            None => out.push_str(&rest[..attribute.length]),
        }

        rest = &rest[attribute.length..];
    }

    let length = if TEXT_ELEMENTS.contains(&&*name) {
        text_length(rest, &name)
    } else {
        0
    };

    out.push_str(&rest[..length]);
    &rest[length..]
}

/// The length of the text up to the end tag of an element, which must be in lower case.
fn text_length(rest: &str, name: &str) -> usize {
    let ends = |at: &usize| {
        let tag = rest.as_bytes().get(at + 2..at + 2 + name.len());
        tag.is_some_and(|tag| tag.eq_ignore_ascii_case(name.as_bytes()))
    };

    rest.match_indices("</")
        .map(|(at, _)| at)
        .find(ends)
        .unwrap_or(rest.len())
}

/// An attribute at the start of a text, with the places of its parts in this text.
struct Attribute<'a> {
    text: &'a str,
    /// The name in lower case.
    name: String,
    /// Start of the value, without quotes. Equal to `end` if there is none.
    start: usize,
    end: usize,
    /// Length of the attribute with its closing quote.
    length: usize,
}

impl<'a> Attribute<'a> {
    fn parse(text: &'a str) -> Self {
        let place = |from: usize, stops: &dyn Fn(char) -> bool| {
            text[from..].find(stops).map_or(text.len(), |at| from + at)
        };

        let space = |c: char| c.is_ascii_whitespace();

        // An equals sign can be the first character of a name, but never ends an empty one.
        let first = text.chars().next().map_or(0, char::len_utf8);
        let name_end = place(first, &|c| space(c) || matches!(c, '/' | '>' | '='));
        let name = text[..name_end].to_ascii_lowercase();
        let equals = place(name_end, &|c| !space(c));

        if !text[equals..].starts_with('=') {
            return Self {
                text,
                name,
                start: name_end,
                end: name_end,
                length: name_end,
            };
        }

        let start = place(equals + 1, &|c| !space(c));

        match text[start..].chars().next().filter(|c| matches!(c, '"' | '\'')) {
            Some(quote) => {
                let end = place(start + 1, &|c| c == quote);

                Self {
                    text,
                    name,
                    start: start + 1,
                    end,
                    length: (end + 1).min(text.len()),
                }
            }
            None => {
                let end = place(start, &|c| space(c) || c == '>');

                Self {
                    text,
                    name,
                    start,
                    end,
                    length: end,
                }
            }
        }
    }

    fn value(&self) -> Option<&'a str> {
        (self.start < self.end).then(|| &self.text[self.start..self.end])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(page: &str, expect: &str) {
        let replace = |url: &str| url.starts_with('/').then(|| format!("/p{url}"));
        assert_eq!(rewrite(page, replace), expect);
    }

    #[test]
    fn urls_in_attributes_are_replaced() {
        check("<a href=\"/x\">/x</a>", "<a href=\"/p/x\">/x</a>");
        check("<A class=b HREF = '/x' id=c>", "<A class=b HREF = '/p/x' id=c>");
        check("<img src=/x/><p>", "<img src=/p/x/><p>");

        check(
            "<img alt=\"a > b\" src=\"/x\"/>",
            "<img alt=\"a > b\" src=\"/p/x\"/>",
        );

        check(
            "<script src=/a></script><script src=/b>",
            "<script src=/p/a></script><script src=/p/b>",
        );
    }

    #[test]
    fn everything_else_is_copied() {
        for page in [
            "",
            "<",
            "a < b <> <3",
            "<a",
            "<a href",
            "<a href=",
            "<a href=\"",
            "<a =/x href>",
            "<p href=\"/x\">",
            "<a href=\"x/y\">",
            "<!-- <a href=\"/x\"> -->",
            "<!-- <a href=\"/x\">",
            "<script>let a = '<a href=\"/x\">'</SCRIPT>",
            "<title><a href=\"/x\"></title>",
            "</a href=\"/x\">",
            "é<é ü=\"/x\">",
        ] {
            check(page, page);
        }
    }
}
