//! The Kubernetes release that Kontiki implements, in the forms in which it is reported.
//!
//! The file `VERSION` of this crate is the only source. The build script passes its parts to the compiler, and the
//! scripts and the generator of the tables read the same file.

/// The major version, as text.
pub const MAJOR: &str = env!("KUBERNETES_MAJOR");
/// The minor version, as text.
pub const MINOR: &str = env!("KUBERNETES_MINOR");
/// The minor version of the release before. `/version` reports it as the oldest compatible one.
pub const PREVIOUS_MINOR: &str = env!("KUBERNETES_PREVIOUS_MINOR");

/// The version in `/version` and in the status of a node: `v`, upstream's release, `+kontiki.` and Kontiki's release.
pub const GIT_VERSION: &str = concat!(
    "v",
    env!("KUBERNETES_RELEASE"),
    "+kontiki.",
    env!("CARGO_PKG_VERSION")
);

/// The user agent of HTTP and gRPC probes.
pub const PROBE_USER_AGENT: &str = concat!(
    "kube-probe/",
    env!("KUBERNETES_MAJOR"),
    ".",
    env!("KUBERNETES_MINOR")
);

/// The user agent of HTTP lifecycle hooks.
pub const HOOK_USER_AGENT: &str = concat!(
    "kube-lifecycle/",
    env!("KUBERNETES_MAJOR"),
    ".",
    env!("KUBERNETES_MINOR")
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_forms_follow_the_version_file() {
        let release = include_str!("../VERSION").trim();
        let (major_minor, _) = release.rsplit_once('.').expect("three numbers");
        assert_eq!(format!("{MAJOR}.{MINOR}"), major_minor);

        assert_eq!(
            PREVIOUS_MINOR.parse::<u32>().map(|minor| minor + 1),
            MINOR.parse()
        );

        assert_eq!(
            GIT_VERSION,
            format!("v{release}+kontiki.{}", env!("CARGO_PKG_VERSION"))
        );

        assert_eq!(PROBE_USER_AGENT, format!("kube-probe/{major_minor}"));
        assert_eq!(HOOK_USER_AGENT, format!("kube-lifecycle/{major_minor}"));
    }
}
