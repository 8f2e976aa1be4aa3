//! The names of images: their complete form, and which image of an archive is pushed under which name.

pub use api_objects::images::complete;

use crate::error::{ArchiveError, shown};

/// Number of names of one archive. A namespace holds no more images.
const NAMES_MAX: usize = 200;

/// What an archive calls an image.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ImageLabel {
    /// A name with its registry and its tag, such as `docker.io/library/hello:latest`.
    Name(String),
    /// A tag without a repository, which is all that an OCI layout needs to have.
    Tag(String),
    None,
}

impl ImageLabel {
    /// Reads a name. One with a digest in the place of its tag, or an id, is not what a pod would ask for.
    pub(crate) fn of_name(name: &str) -> Self {
        let (tagged, digest) = name.split_once('@').unwrap_or((name, ""));

        if name.is_empty() || is_id(name) || (!digest.is_empty() && tag(tagged).is_none()) {
            return Self::None;
        }

        Self::Name(complete(tagged))
    }

    /// Reads the annotation `org.opencontainers.image.ref.name`.
    pub(crate) fn of_reference(text: &str) -> Self {
        if text.is_empty() || text.contains(['/', ':', '@']) {
            Self::of_name(text)
        } else {
            Self::Tag(text.to_owned())
        }
    }
}

/// Whether the text means a file, even if there is none. Names of images contain slashes too.
pub fn is_path(text: &str) -> bool {
    let endings = [
        ".tar", ".tgz", ".gz", ".zst", ".tzst", ".xz", ".bz2", ".tbz", ".lz4", "/",
    ];

    text.starts_with(['/', '.', '~'])
        || (!text.contains(':') && endings.iter().any(|end| text.ends_with(end)))
}

/// Whether the text is the id of an image, or its usual short form.
pub(crate) fn is_id(text: &str) -> bool {
    let digits = text.strip_prefix("sha256:").unwrap_or(text);
    digits.len() >= 12 && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}

pub(crate) fn tag(name: &str) -> Option<&str> {
    name.rsplit('/').next()?.split_once(':').map(|(_, tag)| tag)
}

/// Decides what is pushed: names, each with the position of its label. `given` selects an image, or else names the only one.
pub(crate) fn assign(
    labels: &[&ImageLabel],
    is_one_image: bool,
    given: Option<&str>,
) -> Result<Vec<(String, usize)>, ArchiveError> {
    let position = |label: ImageLabel| labels.iter().position(|one| **one == label);

    let each = |name: &dyn Fn(&ImageLabel) -> Option<String>| -> Option<Vec<_>> {
        labels
            .iter()
            .enumerate()
            .map(|(at, label)| Some((name(label)?, at)))
            .collect()
    };

    let assigned = match given {
        None => each(&|label| {
            if let ImageLabel::Name(name) = label {
                Some(name.clone())
            } else {
                None
            }
        }),
        Some(given) => {
            let selected = position(ImageLabel::Name(complete(given)))
                .or_else(|| position(ImageLabel::Tag(tag(given)?.to_owned())));

            let in_repository = |label: &ImageLabel| match label {
                ImageLabel::Tag(own) if tag(given).is_none() => Some(complete(&format!("{given}:{own}"))),
                _ => None,
            };

            let only = |at| vec![(complete(given), at)];

            selected
                .map(only)
                .or_else(|| each(&in_repository))
                .or_else(|| is_one_image.then(|| only(0)))
        }
    };

    match assigned {
        Some(names) if names.len() <= NAMES_MAX => Ok(names),
        Some(_) => Err(ArchiveError::limit(format!(
            "it has more than {NAMES_MAX} names of images"
        ))),
        None => Err(undecided(labels, given)),
    }
}

fn undecided(labels: &[&ImageLabel], given: Option<&str>) -> ArchiveError {
    let texts = labels.iter().take(10).filter_map(|label| match label {
        ImageLabel::Name(text) | ImageLabel::Tag(text) => Some(shown(text)),
        ImageLabel::None => None,
    });

    let list = texts.collect::<Vec<_>>().join(", ") + if labels.len() > 10 { ", …" } else { "" };

    match (given, labels) {
        (_, [ImageLabel::None]) => {
            ArchiveError::refused("its image has no name", "give it one with --name REPOSITORY:TAG")
        }
        (None, _) => ArchiveError::refused(
            format!("it has tags without a repository: {list}"),
            "add the repository with --name REPOSITORY",
        ),
        (Some(given), _) => ArchiveError::refused(
            format!("it has several images, and none is called {given}: {list}"),
            "select one of them with --name, or push all without that flag",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_its_registry_and_its_tag() {
        for (name, full) in [
            ("hello", "docker.io/library/hello:latest"),
            ("hello:1", "docker.io/library/hello:1"),
            ("hello:1.tar", "docker.io/library/hello:1.tar"),
            ("docker.io/hello:1", "docker.io/library/hello:1"),
            ("index.docker.io/team/hello", "docker.io/team/hello:latest"),
            ("team/hello:1", "docker.io/team/hello:1"),
            ("localhost/hello", "localhost/hello:latest"),
            ("registry.example:5000/hello:1", "registry.example:5000/hello:1"),
            ("ghcr.io/team/hello@sha256:00", "ghcr.io/team/hello@sha256:00"),
        ] {
            assert_eq!(complete(name), full);
            assert!(!is_path(name), "{name}");
        }

        assert!(
            ["./hello", "/tmp/hello", "hello.tar", "out/hello.tar.zst", "out/"]
                .into_iter()
                .all(is_path)
        );
    }

    /// The labels are separated by spaces, and `-` is none. The result has each name with the position of its label.
    #[test]
    fn a_given_name_selects_or_renames() {
        for (labels, is_one_image, given, expected) in [
            ("r.io/a:1 r.io/b:2", false, None, "r.io/a:1=0 r.io/b:2=1"),
            ("r.io/a:1 r.io/b:2", false, Some("r.io/b:2"), "r.io/b:2=1"),
            (
                "r.io/a:1 r.io/b:2",
                false,
                Some("r.io/c:3"),
                "none is called r.io/c:3",
            ),
            ("r.io/a:1 r.io/b:2", true, Some("r.io/c:3"), "r.io/c:3=0"),
            ("r.io/a:1@sha256:00", true, None, "r.io/a:1=0"),
            ("r.io/a@sha256:00", true, None, "has no name"),
            ("sha256:0123456789abcdef", true, None, "has no name"),
            ("-", true, Some("r.io/c"), "r.io/c:latest=0"),
            ("v1 v2", false, None, "tags without a repository"),
            (
                "v1 v2",
                false,
                Some("r.io:5000/c"),
                "r.io:5000/c:v1=0 r.io:5000/c:v2=1",
            ),
            ("v1 v2", false, Some("r.io/c:v2"), "r.io/c:v2=1"),
            ("v1", true, Some("r.io/c:3"), "r.io/c:3=0"),
        ] {
            let read: Vec<_> = labels
                .split(' ')
                .map(|text| ImageLabel::of_reference(text.trim_matches('-')))
                .collect();

            match assign(&read.iter().collect::<Vec<_>>(), is_one_image, given) {
                Ok(names) => {
                    assert_eq!(
                        names
                            .iter()
                            .map(|(name, at)| format!("{name}={at}"))
                            .collect::<Vec<_>>()
                            .join(" "),
                        expected
                    );
                }
                Err(fault) => assert!(format!("{fault:?}").contains(expected), "{labels}: {fault:?}"),
            }
        }
    }
}
