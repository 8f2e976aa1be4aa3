//! Removes tokens from what the audit log records, so that no policy makes the log a source of credentials.

use http::Uri;
use schema::Tree;
use std::borrow::Cow;

/// Prefix of the annotations with the patches of webhooks. They are parts of objects, so the level Metadata leaves them out.
pub(crate) const PATCH_PREFIX: &str = "patch.webhook.admission.k8s.io/";

const REDACTED: &str = "REDACTED";
/// The resources whose objects can contain a token of this cluster: TokenRequests are a subresource of ServiceAccounts.
const RESOURCES: [&str; 3] = ["secrets", "serviceaccounts", "tokenreviews"];
/// The fields that hold a token.
const FIELDS: [&str; 2] = ["token", "token-secret"];
/// The annotation in which kubectl repeats the whole object.
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// The parameters in which applications behind a proxy take tokens. The API itself takes none.
const PARAMETERS: [&str; 5] = ["token", "access_token", "id_token", "refresh_token", "code"];

/// Replaces the tokens in an object, list, table or patch of a resource.
pub(crate) fn body(resource: &str, mut body: Tree) -> Tree {
    if RESOURCES.contains(&resource) {
        replace(&mut body);
    }

    body
}

fn replace(tree: &mut Tree) {
    match tree {
        Tree::Array(items) => items.iter_mut().for_each(replace),
        Tree::Object(members) => {
            // An operation of a JSON patch has the name of the field in its path.
            let path = members
                .get("path")
                .and_then(Tree::as_str)
                .and_then(|path| path.rsplit('/').next());

            let patched = path.map(|name| name.replace("~1", "/")).unwrap_or_default();

            for (name, value) in members {
                let name = if name == "value" { &patched } else { name };

                match value {
                    Tree::String(text) if holds_token(name, text) => *text = REDACTED.to_owned(),
                    _ => replace(value),
                }
            }
        }
        _ => {}
    }
}

fn holds_token(name: &str, text: &str) -> bool {
    let is_repeated = || FIELDS.iter().any(|field| text.contains(&format!("\"{field}\"")));
    FIELDS.contains(&name) || (name == LAST_APPLIED && is_repeated())
}

/// Replaces the tokens in a path with its query.
pub(super) fn target(target: &str) -> Cow<'_, str> {
    let secret = |pair: &str| {
        PARAMETERS
            .into_iter()
            .find(|name| pair.split_once('=').is_some_and(|(own, _)| own == *name))
    };

    match target
        .split_once('?')
        .filter(|(_, query)| query.split('&').any(|pair| secret(pair).is_some()))
    {
        None => target.into(),
        Some((path, query)) => {
            let shown = |pair: &str| {
                secret(pair).map_or_else(|| pair.to_owned(), |name| format!("{name}={REDACTED}"))
            };

            format!(
                "{path}?{}",
                query.split('&').map(shown).collect::<Vec<_>>().join("&")
            )
            .into()
        }
    }
}

/// Replaces the arguments of `kubectl exec`, which often contain a password. The name of the program stays. `None` for a request
/// without a command.
pub(super) fn arguments(uri: &Uri) -> Option<Uri> {
    const COMMAND: &str = "command=";

    let query = uri.query().filter(|query| query.contains(COMMAND))?;
    let mut is_first = true;
    let mut pairs = Vec::new();

    for pair in query.split('&') {
        let Some(word) = pair.strip_prefix(COMMAND) else {
            pairs.push(pair.to_owned());
            continue;
        };

        let is_shown = is_first && is_program(word);
        pairs.push(format!("{COMMAND}{}", if is_shown { word } else { REDACTED }));
        is_first = false;
    }

    // The longer text may exceed the limit of a URI.
    let redacted = format!("{}?{}", uri.path(), pairs.join("&")).parse();
    Some(redacted.or_else(|_| uri.path().parse()).unwrap_or_default())
}

/// Whether an encoded word is a path, and not a whole command line or an assignment.
fn is_program(word: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte);
    word.replace("%2F", "/").bytes().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    #[test]
    fn tokens_are_replaced_and_everything_else_stays() {
        for sent in [
            json!({"spec": {"token": "t0p"}, "status": {"token": "t0p", "user": "ann"}}),
            json!({"items": [{"data": {"token-secret": "t0p", "token-id": "abc"}}]}),
            json!({"metadata": {"annotations": {LAST_APPLIED: "t0p", "a": "b"}}}),
            json!([{"op": "add", "path": "/data/token", "value": "t0p"}, {"path": "/data/a", "value": "b"}]),
        ] {
            let filled =
                |text| -> Tree { serde_json::from_str(&sent.to_string().replace("\"t0p\"", text)).unwrap() };

            let with_token = filled(r#""{\"token\":1}""#);
            assert_eq!(body("secrets", with_token.clone()), filled("\"REDACTED\""));
            assert_eq!(body("configmaps", with_token.clone()), with_token);
        }

        assert_eq!(
            target("/a?b=c&access_token=t0p&mytoken=d"),
            "/a?b=c&access_token=REDACTED&mytoken=d"
        );
    }
}
