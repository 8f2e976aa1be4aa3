//! Names of images.
//!
//! Upstream: `pkg/util/parsers`.

/// The host in the runtime's names of pushed images. As with the alias of a mirror, a pod cannot name it.
const PUSHED: &str = "pushed.kontiki.invalid/";

/// Adds `:latest` to a name with neither tag nor digest. Returns `None` for an invalid name.
pub fn with_tag(image: &str) -> Option<String> {
    let rest = image.rsplit('/').next().unwrap_or(image);

    let valid = !image.is_empty()
        && !rest.is_empty()
        && image
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"./:@_-+[]".contains(&byte));

    // Only the repository must be in lower case; tag and host may contain capitals.
    let repository = rest.split([':', '@']).next().unwrap_or(rest);

    if !valid || repository.is_empty() || repository.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return None;
    }

    Some(if rest.contains([':', '@']) {
        image.to_owned()
    } else {
        format!("{image}:latest")
    })
}

/// Returns the repository with its registry, without tag and digest: `docker.io/library/busybox` for `busybox:1`.
pub fn repository(image: &str) -> String {
    let name = image.split('@').next().unwrap_or(image);
    let last = name.rfind('/').map_or(0, |slash| slash + 1);
    let name = name[last..].find(':').map_or(name, |colon| &name[..last + colon]);

    match name.split_once('/') {
        Some((host, rest)) if host == "docker.io" || host == "index.docker.io" => official(rest),
        Some((host, _)) if host.contains(['.', ':']) || host == "localhost" => name.to_owned(),
        _ => official(name),
    }
}

fn official(path: &str) -> String {
    if path.contains('/') {
        format!("docker.io/{path}")
    } else {
        format!("docker.io/library/{path}")
    }
}

/// Returns the name under which runtimes list an image: the repository with the digest, or else with the tag.
pub fn listed(full: &str) -> String {
    let repository = repository(full);

    if let Some((_, digest)) = full.split_once('@') {
        return format!("{repository}@{digest}");
    }

    let last = full.rfind('/').map_or(0, |slash| slash + 1);
    let tag = full[last..].split_once(':').map_or("latest", |(_, tag)| tag);
    format!("{repository}:{tag}")
}

/// Returns the runtime's name for a pushed image. Two namespaces can have different images of one name.
pub fn pushed(namespace: &str, full: &str) -> String {
    let listed = listed(full);

    let (registry, rest) = listed
        .split_once('/')
        .expect("a repository begins with its registry");

    format!("{PUSHED}{namespace}/{}/{rest}", registry.replace(':', "__"))
}

pub fn is_pushed(name: &str) -> bool {
    name.starts_with(PUSHED)
}

/// Turns a name of the runtime into the one that users know.
pub fn shown(name: &str) -> String {
    let parts = name
        .strip_prefix(PUSHED)
        .and_then(|rest| rest.split_once('/')?.1.split_once('/'));

    parts.map_or_else(
        || name.to_owned(),
        |(registry, rest)| format!("{}/{rest}", registry.replace("__", ":")),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_get_a_tag() {
        let cases = [
            ("busybox", Some("busybox:latest")),
            ("busybox:1.35", Some("busybox:1.35")),
            ("localhost:5000/a/b", Some("localhost:5000/a/b:latest")),
            ("a/b@sha256:00", Some("a/b@sha256:00")),
            ("Busybox", None),
            ("", None),
            ("a b", None),
            ("a/", None),
        ];

        for (image, expected) in cases {
            assert_eq!(with_tag(image).as_deref(), expected, "{image}");
        }
    }

    #[test]
    fn short_names_are_completed() {
        let cases = [
            (
                "busybox:1",
                "docker.io/library/busybox",
                "docker.io/library/busybox:1",
            ),
            (
                "index.docker.io/me/app:1",
                "docker.io/me/app",
                "docker.io/me/app:1",
            ),
            (
                "me/app:1@sha256:00",
                "docker.io/me/app",
                "docker.io/me/app@sha256:00",
            ),
            ("localhost/app:1", "localhost/app", "localhost/app:1"),
            (
                "r.example:5000/a/b:2",
                "r.example:5000/a/b",
                "r.example:5000/a/b:2",
            ),
            (
                "r.example:5000/a/b",
                "r.example:5000/a/b",
                "r.example:5000/a/b:latest",
            ),
        ];

        for (image, expected, name) in cases {
            assert_eq!(repository(image), expected, "{image}");
            assert_eq!(listed(image), name, "{image}");
            assert_eq!([shown(&pushed("shop", image)), shown(name)], [name; 2], "{image}");
        }
    }
}
