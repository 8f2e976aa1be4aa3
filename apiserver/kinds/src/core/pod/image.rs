//! Parses the names of container images to determine the default pull policy.
//!
//! Upstream: `pkg/util/parsers`, `github.com/distribution/reference`.

/// Maximum size of a name without its registry.
const PATH_BYTES_MAX: usize = 255;

/// The default pull policy of an image: `Always` if the tag is `latest` or missing.
pub(super) fn pull_policy(image: &str) -> &'static str {
    // Most images have another tag, and then their syntax does not matter.
    let last = image
        .bytes()
        .rposition(|byte| matches!(byte, b'/' | b':'))
        .map(|at| &image[at..]);

    let has_other_tag =
        last.is_some_and(|last| last.starts_with(':') && last != ":latest") && !image.contains('@');

    if !has_other_tag && tag(image) == Some("latest") {
        "Always"
    } else {
        "IfNotPresent"
    }
}

/// The tag of an image: `latest` if it has neither tag nor digest, and `None` if it only has a digest or is
/// invalid.
fn tag(image: &str) -> Option<&str> {
    let (rest, digest) = match image.split_once('@') {
        Some((rest, digest)) => (rest, Some(digest)),
        None => (image, None),
    };

    let last = rest.rfind('/').map_or(0, |slash| slash + 1);

    let (name, tag) = match rest[last..].find(':') {
        Some(colon) => (&rest[..last + colon], Some(&rest[last + colon + 1..])),
        None => (rest, None),
    };

    if !is_name(name)
        || tag.is_some_and(|tag| !is_tag(tag))
        || digest.is_some_and(|digest| !is_digest(digest))
    {
        return None;
    }

    match (tag, digest) {
        (Some(tag), _) => Some(tag),
        (None, Some(_)) => None,
        (None, None) => Some("latest"),
    }
}

fn is_tag(tag: &str) -> bool {
    tag.len() <= 128
        && tag
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-'))
        && tag.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_')
}

fn is_digest(digest: &str) -> bool {
    digest.split_once(':').is_some_and(|(algorithm, hex)| {
        algorithm.starts_with(|c: char| c.is_ascii_alphabetic())
            && hex.len() >= 32
            && hex.chars().all(|c| c.is_ascii_hexdigit())
    })
}

fn is_name(name: &str) -> bool {
    // A plain image ID is not a valid name, because it could be confused with a digest.
    if name.len() == 64 && name.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f')) {
        return false;
    }

    let path = match name.split_once('/') {
        Some((domain, path)) if is_domain(domain) => path,
        _ => name,
    };

    path.len() <= PATH_BYTES_MAX && path.split('/').all(is_component)
}

/// Whether the first component is a registry instead of a part of the path.
fn is_domain(component: &str) -> bool {
    let looks_like_one =
        component == "localhost" || component.contains(['.', ':']) || component.to_lowercase() != component;

    looks_like_one
        && component
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | ':' | '[' | ']'))
}

fn is_component(component: &str) -> bool {
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();

    component.starts_with(plain)
        && component.ends_with(plain)
        && component.split(plain).all(|separator| {
            matches!(separator, "" | "." | "_" | "__") || separator.chars().all(|c| c == '-')
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_policy_is_always_for_the_tag_latest() {
        for (image, policy) in [
            ("img", "Always"),
            ("x:latest", "Always"),
            ("x:1", "IfNotPresent"),
            ("reg.example:5000/x", "Always"),
            ("reg.example:5000/x:2", "IfNotPresent"),
            (
                "x@sha256:aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
                "IfNotPresent",
            ),
            (
                "x:latest@sha256:aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
                "Always",
            ),
            ("UPPER", "IfNotPresent"),
            ("", "IfNotPresent"),
            ("a__b-c/d.e", "Always"),
        ] {
            assert_eq!(pull_policy(image), policy, "{image}");
        }

        assert_eq!(pull_policy(&"x".repeat(256)), "IfNotPresent");
    }

    #[test]
    fn the_policy_follows_from_the_parsed_tag() {
        let digest = format!("@sha256:{}", "a".repeat(32));
        let parts = ["", "a", "/", ":", ":5000", ":latest", "b.io", &digest];

        for number in 0..8usize.pow(4) {
            let image: String = (0..4).map(|at| parts[(number >> (3 * at)) & 7]).collect();

            assert_eq!(
                pull_policy(&image) == "Always",
                tag(&image) == Some("latest"),
                "{image}"
            );
        }
    }
}
