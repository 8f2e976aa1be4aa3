//! Query strings. Parameters may repeat, as `command` does, and have alternative names.

use std::convert::Infallible;

use axum::extract::FromRequestParts;
use http::request::Parts;
use values::percent;

/// Decoded names and values in their original order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AgentQuery(Vec<(String, String)>);

impl AgentQuery {
    /// Parses a query string. Invalid escapes are kept as they are.
    pub fn parse(text: &str) -> Self {
        let pairs = text.split('&').filter(|pair| !pair.is_empty());

        AgentQuery(
            pairs
                .map(|pair| {
                    let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
                    (decode(name), decode(value))
                })
                .collect(),
        )
    }

    /// The first value of a name.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(other, _)| other == name)
            .map(|(_, value)| value.as_str())
    }

    /// All values of a name.
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0
            .iter()
            .filter(move |(other, _)| other == name)
            .map(|(_, value)| value.as_str())
    }

    /// Whether one of the names has a value other than `false`, `0` and the empty one.
    pub fn is_set(&self, names: &[&str]) -> bool {
        names.iter().any(|name| {
            self.get(name)
                .is_some_and(|value| !matches!(value, "" | "false" | "0"))
        })
    }
}

impl<S: Sync> FromRequestParts<S> for AgentQuery {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(AgentQuery::parse(parts.uri.query().unwrap_or_default()))
    }
}

fn decode(text: &str) -> String {
    percent::decode_lossy(&text.replace('+', " ")).into_owned()
}

#[cfg(test)]
mod tests {
    use super::AgentQuery;

    #[test]
    fn queries() {
        let query = AgentQuery::parse("command=sh&command=-c&command=echo%20a%26b+c&tty=1&stdin=false&x");

        assert_eq!(
            query.all("command").collect::<Vec<_>>(),
            ["sh", "-c", "echo a&b c"]
        );

        assert!(query.is_set(&["tty"]));
        assert!(!query.is_set(&["stdin", "input"]));
        assert_eq!(query.get("x"), Some(""));
        assert_eq!(query.get("y"), None);
        assert_eq!(AgentQuery::parse("a=%zz%4").get("a"), Some("%zz%4"));
    }
}
