//! Says how to install missing packages with the package manager of this host.

use command::shell;

/// The package of the CNI plugins, where a distribution has one.
pub const CNI_PLUGINS: &str = "containernetworking-plugins";

/// The command for packages that are named as in Debian, with what to do if the distribution lacks one.
pub fn advice(packages: &[&str]) -> String {
    match (shell::find("apt-get"), shell::find("dnf")) {
        (None, Some(_)) => with_dnf(packages),
        _ => format!("apt-get install {}", packages.join(" ")),
    }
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

    if packages.contains(&"containerd") || packages.contains(&"runc") {
        steps.push(
            "dnf install containerd (RHEL: containerd.io from Docker's repository, which includes runc)"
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
