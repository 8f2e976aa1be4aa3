//! Says how to install missing packages with the package manager of this host.

use command::shell;

/// The package of the CNI plugins, where a distribution has one.
pub const CNI_PLUGINS: &str = "containernetworking-plugins";

/// The command for packages that are named as in Debian, with what to do if the distribution lacks one.
pub fn advice(packages: &[&str]) -> String {
    let mut managers = ["apt-get", "dnf", "zypper"].into_iter();

    match managers.find(|manager| shell::find(manager).is_some()) {
        Some("dnf") => with_dnf(packages),
        Some("zypper") => with_zypper(packages),
        _ => with_apt(packages),
    }
}

/// Docker's package containerd.io provides containerd and runc, and conflicts with both. `install` would remove it, and Docker
/// with it, whereas `satisfy` accepts it.
fn with_apt(packages: &[&str]) -> String {
    let verb = if has_runtime(packages) {
        "satisfy"
    } else {
        "install"
    };
    format!("apt-get {verb} {}", packages.join(" "))
}

/// SUSE's Docker uses these packages too.
fn with_zypper(packages: &[&str]) -> String {
    let names = packages.iter().map(|package| match *package {
        "containerd" => "containerd containerd-ctr",
        CNI_PLUGINS => "cni-plugins",
        "dbus" => "dbus-1",
        "mount" => "util-linux",
        other => other,
    });

    format!("zypper install {}", names.collect::<Vec<_>>().join(" "))
}

fn has_runtime(packages: &[&str]) -> bool {
    packages.contains(&"containerd") || packages.contains(&"runc")
}

/// dnf installs nothing if one package is unknown, so those that RHEL may lack get commands of their own.
fn with_dnf(packages: &[&str]) -> String {
    let name = |package: &&str| match *package {
        "containerd" | "runc" | CNI_PLUGINS => None,
        "iproute2" => Some("iproute".to_owned()),
        "mount" => Some("util-linux".to_owned()),
        other => Some(other.to_owned()),
    };

    let usual: Vec<String> = packages.iter().filter_map(name).collect();

    let mut steps: Vec<_> = (!usual.is_empty())
        .then(|| format!("dnf install {}", usual.join(" ")))
        .into_iter()
        .collect();

    if has_runtime(packages) {
        steps.push(
            "dnf install containerd (RHEL, or beside Docker: containerd.io from Docker's repository, which includes runc)"
                .to_owned(),
        );
    }

    if packages.contains(&CNI_PLUGINS) {
        steps.push(format!(
            "dnf install {CNI_PLUGINS} (RHEL 10: kubernetes-cni from pkgs.k8s.io, or unpack a release of \
             github.com/containernetworking/plugins in /opt/cni/bin)"
        ));
    }

    steps.join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_advice_replaces_the_runtime_of_docker() {
        assert_eq!(with_apt(&["runc", "nftables"]), "apt-get satisfy runc nftables");
        assert_eq!(with_apt(&["nftables"]), "apt-get install nftables");
        assert!(with_dnf(&["runc"]).contains("beside Docker: containerd.io"));
        assert_eq!(
            with_zypper(&["runc", CNI_PLUGINS]),
            "zypper install runc cni-plugins"
        );
    }
}
