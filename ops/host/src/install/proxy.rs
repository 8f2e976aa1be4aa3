//! Carries the proxy of the caller's environment into the services. The variables are in a file that only root can read,
//! because every user can read those of a unit with `systemctl show`.

use std::io::Write as _;
use std::path::Path;

use command::failure::{Failure, FailureCode, FailureContext};
use kontiki_cluster::config::proxy::{self, PROXIES, variable};

use crate::files::replace;
use crate::own_runtime::{self, OF_RUNTIME};

pub(super) const FILE: &str = "/etc/kontiki/proxy.env";

/// Returns the text that the file gets, if it changes. An upgrade often needs a proxy only for its download, so without
/// `may_change`, the services keep their way to other hosts.
///
/// # Errors
/// A value cannot be written into the file.
pub(super) fn plan(may_change: bool) -> Result<Option<String>, Failure> {
    let wanted = text(variable)?;
    let present = std::fs::read_to_string(FILE).ok();

    if wanted.is_none() || wanted == present {
        return Ok(None);
    }

    if may_change {
        return Ok(wanted);
    }

    // A closed stderr does not change the result.
    let _ = writeln!(
        std::io::stderr(),
        "warning: the services do not get the proxy of this shell; to write it to {FILE}, add --force"
    );

    Ok(None)
}

/// Gives the proxy of this process, with these exceptions, to the runtime at `endpoint`. Call it at the start of a node.
pub fn pass_to_runtime(endpoint: &Path, exceptions: &str) {
    if !own_runtime::is_used(endpoint) {
        if proxy::is_set() {
            tracing::warn!(
                NO_PROXY = exceptions,
                "pulls use a proxy only if the service of the container runtime has HTTPS_PROXY and NO_PROXY, too"
            );
        }
    } else if let Err(failure) = restart_with(exceptions) {
        tracing::warn!(
            error = failure.summary(),
            "failed to pass the proxy to containerd"
        );
    }
}

/// Restarts containerd only if the variables have changed. Containers keep running.
fn restart_with(exceptions: &str) -> Result<(), Failure> {
    let wanted = text(|name| {
        if name == "NO_PROXY" {
            Some(exceptions.to_owned())
        } else {
            variable(name)
        }
    })?;

    let wanted = wanted.unwrap_or_default();

    if std::fs::read_to_string(OF_RUNTIME).unwrap_or_default() == wanted {
        return Ok(());
    }

    replace(Path::new(OF_RUNTIME), durable::PRIVATE, &wanted).step(&format!("cannot write {OF_RUNTIME}"))?;

    own_runtime::restart()
}

fn text(variable: impl Fn(&str) -> Option<String>) -> Result<Option<String>, Failure> {
    if PROXIES.iter().all(|name| variable(name).is_none()) {
        return Ok(None);
    }

    let mut text = String::new();

    for name in PROXIES.into_iter().chain(["NO_PROXY"]) {
        let Some(value) = variable(name) else { continue };

        if value.contains(char::is_control) {
            return Err(
                Failure::new(FailureCode::Usage, format!("cannot use the variable {name}"))
                    .why("it contains a line break or another control character")
                    .fix("correct it, or unset it"),
            );
        }

        let escaped = ['\\', '"', '$', '`']
            .iter()
            .fold(value, |value, sign| value.replace(*sign, &format!("\\{sign}")));

        text.push_str(&format!("{name}=\"{escaped}\"\n"));
    }

    Ok(Some(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_quoted_for_systemd() {
        let written = |variables: &[(&str, &str)]| {
            let text = text(|name| {
                variables
                    .iter()
                    .find(|(own, _)| *own == name)
                    .map(|(_, value)| (*value).to_owned())
            });

            text.map_err(|failure| failure.to_string())
        };

        assert_eq!(written(&[("NO_PROXY", "a")]), Ok(None));
        let expected = "HTTP_PROXY=\"http://me:\\$\\\"\\\\@p\"\nNO_PROXY=\"a, b\"\n";

        assert_eq!(
            written(&[("HTTP_PROXY", "http://me:$\"\\@p"), ("NO_PROXY", "a, b")]),
            Ok(Some(expected.to_owned()))
        );

        assert!(
            !written(&[("HTTPS_PROXY", "hidden\nA=b")])
                .expect_err("a line break")
                .contains("hidden")
        );
    }
}
