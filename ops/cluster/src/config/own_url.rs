//! The URL and the data directory at which commands on this host reach its server.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use clap::{Arg, Command};
use command::failure::Failure;

use super::files::HostSettings;

/// The data directory of a host that configures none.
pub const DATA_DIR: &str = "/var/lib/kontiki";
/// The file in the directory of a server that has the address of its last start, which may come from flags.
const FILE: &str = "api-address";

/// Records the address in the directory of a server.
pub fn note(dir: &Path, address: SocketAddr) {
    let path = dir.join(FILE);
    let text = format!("{address}\n");

    if std::fs::read_to_string(&path).ok().as_ref() != Some(&text)
        && let Err(error) = std::fs::write(&path, text)
    {
        tracing::warn!(%error, "cannot record the address of the API in the data directory");
    }
}

/// Reads the settings of the server on this host. Of the variables in the environment, it has only those that this module needs.
///
/// # Errors
/// A configuration file cannot be read or is invalid.
pub fn settings() -> Result<HostSettings, Failure> {
    let flags =
        Command::new("server").args(["bind", "port", "data-dir"].map(|name| Arg::new(name).long(name)));

    HostSettings::of_command(
        &flags,
        std::env::var_os("KONTIKI_CONFIG").map(PathBuf::from).as_deref(),
    )
}

/// The data directory that a flag names, or else that of the settings.
///
/// # Errors
/// The settings are needed, and cannot be read.
pub fn data_dir(given: Option<&Path>) -> Result<PathBuf, Failure> {
    if let Some(given) = given {
        return Ok(given.to_owned());
    }

    let settings = settings()?;
    let configured = settings.node.get("data-dir").and_then(|dir| dir.values.first());
    Ok(configured.map_or(DATA_DIR, String::as_str).into())
}

/// The URL from the last start of the server with this data directory, or else from the settings.
pub fn find(data_dir: &Path, settings: &HostSettings) -> String {
    let noted = std::fs::read_to_string(data_dir.join("server").join(FILE)).ok();
    let noted = noted.and_then(|text| text.trim().parse::<SocketAddr>().ok());
    noted.map_or_else(|| configured(settings), |address| format!("https://{address}"))
}

/// The URL of a server with these settings.
pub fn configured(settings: &HostSettings) -> String {
    let value = |name: &str| settings.node.get(name)?.values.first();
    let bind = value("bind").and_then(|bind| bind.parse::<IpAddr>().ok());

    let host = bind
        .filter(|bind| !bind.is_unspecified())
        .unwrap_or(Ipv4Addr::LOCALHOST.into());

    let port = value("port").and_then(|port| port.parse().ok()).unwrap_or(6443);
    format!("https://{}", SocketAddr::new(host, port))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::files::Setting;

    #[test]
    fn the_url_follows_the_port_and_the_address_of_the_settings() {
        for (given, url) in [
            (vec![], "https://127.0.0.1:6443"),
            (
                vec![("port", "7443"), ("bind", "0.0.0.0")],
                "https://127.0.0.1:7443",
            ),
            (vec![("bind", "10.0.0.11")], "https://10.0.0.11:6443"),
            (
                vec![("bind", "fd00::1"), ("port", "443")],
                "https://[fd00::1]:443",
            ),
        ] {
            let setting = |(name, value): (&str, &str)| {
                (
                    name.to_owned(),
                    Setting {
                        values: vec![value.to_owned()],
                        origin: String::new(),
                    },
                )
            };

            let settings = HostSettings {
                node: given.into_iter().map(setting).collect(),
                ..HostSettings::default()
            };

            assert_eq!(find(Path::new("/dev/null"), &settings), url);
        }
    }
}
