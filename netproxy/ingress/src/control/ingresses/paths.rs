//! Which requests a path of an Ingress gets. Where Kubernetes and ingress-nginx read a path differently, a rule that refuses
//! clients gets the requests of both readings, and an open rule those of Kubernetes.

use json_tree::Value;
use netproxy::views::text;
use values::patterns::PatternError;
use values::percent;

use crate::config::{PathKind, RouteMatch};

/// The characters that end the literal beginning of a pattern.
const SPECIAL: [char; 11] = ['\\', '.', '+', '*', '?', '(', '|', '[', '{', '^', '$'];

/// One entry of `paths`.
#[derive(Clone, Copy)]
pub struct IngressPath<'a> {
    pub path: &'a str,
    kind: &'a str,
}

/// What decides how a path is read, besides its type.
#[derive(Clone, Copy, Default)]
pub struct PathContext {
    /// Whether its own Ingress asks for regular expressions.
    pub has_patterns: bool,
    /// Whether some Ingress of its host does.
    pub host_has_patterns: bool,
    /// Whether its rule refuses or slows some clients.
    pub restricts: bool,
    /// Whether its rule refuses some clients.
    pub refuses: bool,
    /// Whether another Ingress of its host has a restriction that this one lacks.
    pub has_stricter_neighbour: bool,
}

impl<'a> IngressPath<'a> {
    pub fn of(given: &'a Value) -> Self {
        Self {
            path: text(&given["path"]),
            kind: text(&given["pathType"]),
        }
    }

    /// Equal for two paths that compete for the same requests.
    pub fn key(self) -> (bool, &'a str) {
        if self.is_exact() {
            (true, self.path)
        } else {
            (false, self.path.trim_end_matches('/'))
        }
    }

    /// The match as Kubernetes defines it.
    pub fn literal(self) -> RouteMatch {
        let (is_exact, path) = self.key();

        RouteMatch {
            kind: if is_exact {
                PathKind::Exact
            } else {
                PathKind::Prefix
            },
            path: path.to_owned(),
            ..RouteMatch::default()
        }
    }

    pub fn matches(self, context: PathContext) -> Result<Vec<RouteMatch>, PatternError> {
        let mut literal = self.literal();
        let mut matches = Vec::new();

        // In nginx such a path is a prefix of the text, so `/admin` also protects `/admin.php`.
        literal.is_partial =
            context.restricts && self.kind == "ImplementationSpecific" && !self.path.ends_with('/');

        let is_pattern = self.is_pattern(context);

        if is_pattern {
            let source = format!("(?is)^(?:{})", self.path);
            values::patterns::check(&source)?;

            // ingress-nginx appends a slash to a plain prefix, and prefers the longest path.
            let gets_slash = self.kind == "Prefix" && !context.has_patterns && !self.path.ends_with('/');

            if gets_slash && context.refuses {
                matches.push(self.pattern(format!("{source}/"), self.path.len() + 1));
            }

            matches.push(self.pattern(source, self.path.len()));
        }

        if context.restricts {
            matches.extend(self.unescaped(&literal));
        }

        // Among patterns, ingress-nginx does not prefer an exact path to a longer protected one.
        let yields = context.host_has_patterns && context.has_stricter_neighbour && !context.refuses;

        if self.is_exact() && !self.is_root() && yields {
            let source = format!("^{}$", regex_syntax::escape(self.path));
            literal = self.pattern(source, self.path.len());
        }

        if !is_pattern || (context.refuses && (self.is_exact() || !context.has_patterns)) {
            matches.push(literal);
        }

        Ok(matches)
    }

    /// The matches of a rule that answers 503. Another controller may have another syntax for patterns, so these take all
    /// requests that begin like the path, with the precedence of the whole path.
    pub fn closed_matches(self, host_has_patterns: bool) -> Vec<RouteMatch> {
        let literal = RouteMatch {
            is_partial: self.kind == "ImplementationSpecific" && !self.path.ends_with('/'),
            ..self.literal()
        };

        let mut matches = Vec::new();
        matches.extend(self.unescaped(&literal));

        if !self.is_root() && (host_has_patterns || self.looks_like_pattern()) {
            let starts: Vec<String> = self.literal_starts().map(regex_syntax::escape).collect();
            let source = format!("(?i)^(?:{})", starts.join("|"));
            matches.push(self.pattern(source, self.path.len() + 1));
        }

        matches.push(literal);
        matches
    }

    /// Whether no author would mean the path literally. A dot occurs in the names of files.
    pub fn looks_like_pattern(self) -> bool {
        self.path.starts_with("/~") || self.path.contains(|c| c != '.' && SPECIAL.contains(&c))
    }

    fn is_exact(self) -> bool {
        self.kind == "Exact"
    }

    fn is_root(self) -> bool {
        self.path.trim_end_matches('/').is_empty()
    }

    /// Escapes have several spellings. The proxy also looks for the path of a request without them.
    fn unescaped(self, literal: &RouteMatch) -> Option<RouteMatch> {
        self.path.contains('%').then(|| RouteMatch {
            path: percent::decode_lossy(&literal.path).into_owned(),
            ..literal.clone()
        })
    }

    fn is_pattern(self, context: PathContext) -> bool {
        if self.is_root() {
            return false;
        }

        if context.has_patterns && !self.is_exact() {
            return true;
        }

        if context.refuses {
            context.host_has_patterns || (self.looks_like_pattern() && self.kind == "ImplementationSpecific")
        } else {
            context.host_has_patterns && self.looks_like_pattern() && !self.is_exact()
        }
    }

    fn pattern(self, source: String, length: usize) -> RouteMatch {
        let start = match self.literal_starts().collect::<Vec<_>>()[..] {
            [only] => only,
            _ => "",
        };

        RouteMatch {
            kind: PathKind::Prefix,
            path: start.trim_end_matches('/').to_owned(),
            pattern: Some((source, length)),
            ..RouteMatch::default()
        }
    }

    /// Each path that matches it as a pattern begins with one of these texts.
    fn literal_starts(self) -> impl Iterator<Item = &'a str> {
        // Kong marks a regular expression in this way.
        let pattern = self.path.strip_prefix("/~").unwrap_or(self.path);
        outer_alternatives(pattern).into_iter().map(literal_start)
    }
}

/// The parts of a pattern between the bars that are outside all groups.
fn outer_alternatives(pattern: &str) -> Vec<&str> {
    // An escape or a class can hide a parenthesis. The empty pattern matches all paths.
    if pattern.contains('|') && pattern.contains(['\\', '[']) {
        return vec![""];
    }

    let mut depth = 0;

    let is_outer_bar = |character| {
        match character {
            '(' => depth += 1,
            ')' => depth -= 1,
            _ => {}
        }

        character == '|' && depth <= 0
    };

    pattern.split(is_outer_bar).collect()
}

fn literal_start(pattern: &str) -> &str {
    let (start, rest) = pattern.split_at(pattern.find(SPECIAL).unwrap_or(pattern.len()));

    // These can make the last character optional.
    if ["?", "*", "{0", "{,"].iter().any(|sign| rest.starts_with(sign)) {
        start.char_indices().last().map_or("", |(at, _)| &start[..at])
    } else {
        start
    }
}
