//! Which releases of Kontiki may run beside this one: the previous one, and no older one.

/// The release that a cluster can leave one host at a time, and return to.
pub const PREVIOUS: &str = "0.5.0";

/// What the administrator of an older cluster can do.
pub const REMEDY: &str = "upgrade through each release in turn, or stop all servers and start the new version on each; \
                          then upgrade the worker nodes";

/// Whether a version such as `v1.30.0+kontiki.0.4.0` is that of a release before [`PREVIOUS`]. That of upstream is not.
pub fn is_outdated(version: &str) -> bool {
    let Some((_, release)) = version.split_once("+kontiki.") else {
        return false;
    };

    is_older(release, PREVIOUS)
}

/// Compares two versions of Kontiki, such as `0.5.0`. A pre-release counts as its release.
pub fn is_older(one: &str, other: &str) -> bool {
    numbers(one) < numbers(other)
}

fn numbers(release: &str) -> Vec<u32> {
    release
        .split(['.', '-'])
        .map_while(|part| part.parse().ok())
        .collect()
}

#[test]
fn only_the_releases_before_the_previous_one_are_outdated() {
    for (version, expected) in [
        ("v1.30.0+kontiki.0.1.0", true),
        ("v1.30.0+kontiki.0.4.12", true),
        ("v1.30.0+kontiki.0.5.0", false),
        ("v1.30.0+kontiki.0.10.0", false),
        ("v1.37.0+kontiki.1.0.0-rc.1", false),
        ("v1.34.2+k3s1", false),
        ("", false),
    ] {
        assert_eq!(is_outdated(version), expected, "{version}");
    }
}
