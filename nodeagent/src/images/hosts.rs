//! The files `HOST/hosts.toml`, from which containerd reads mirrors and TLS settings at each pull. The folder may contain
//! the files of an administrator, too: only files with the agent's first line are replaced or removed.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::Path;

use json_tree::json;

use super::registries::{ANY, RegistryHost, RegistryTls};

const HEADER: &str = "# Written by Kontiki from registries.yaml at each start.\n";
const FILE: &str = "hosts.toml";
/// A registry whose file adds [`PROBE_PATH`] to its address. No server can have its port.
pub const PROBE: &str = "127.0.0.1:0";
pub const PROBE_PATH: &str = "/read-by-the-runtime";

/// Writes the files of these hosts, and removes those of others that the agent has written.
pub fn write(folder: &Path, hosts: &BTreeMap<String, RegistryHost>) -> io::Result<()> {
    let name = |host: &str| {
        if host == ANY {
            "_default".to_owned()
        } else {
            host.to_owned()
        }
    };

    let mut files: BTreeMap<_, _> = hosts
        .iter()
        .map(|(host, settings)| (name(host), toml(settings)))
        .collect();

    for host in files.keys() {
        refuse_foreign(folder, host)?;
    }

    if !files.is_empty() {
        let server = Some(format!("http://{PROBE}{PROBE_PATH}"));

        files.insert(
            PROBE.to_owned(),
            toml(&RegistryHost {
                server,
                ..RegistryHost::default()
            }),
        );
    }

    for (host, text) in &files {
        let own = folder.join(host);
        std::fs::create_dir_all(&own)?;

        // The rename keeps containerd from reading half a file. No sync is needed, because each start writes the file again.
        let next = own.join(".hosts.toml.next");
        std::fs::write(&next, text)?;
        std::fs::rename(next, own.join(FILE))?;
    }

    for entry in std::fs::read_dir(folder).into_iter().flatten() {
        let entry = entry?;

        if !files.contains_key(&*entry.file_name().to_string_lossy()) && is_own(&entry.path()) {
            std::fs::remove_file(entry.path().join(FILE))?;

            // A folder with other files stays.
            let _ = std::fs::remove_dir(entry.path());
        }
    }

    Ok(())
}

fn is_own(host: &Path) -> bool {
    std::fs::read(host.join(FILE)).is_ok_and(|text| text.starts_with(HEADER.as_bytes()))
}

/// Fails if the administrator has settings for the host: a hosts.toml, or certificates that such a file would hide.
fn refuse_foreign(folder: &Path, host: &str) -> io::Result<()> {
    // containerd prefers this form of a name with a port.
    let preferred = host
        .rsplit_once(':')
        .map(|(name, port)| format!("{name}_{port}_"));

    for path in [Some(host.to_owned()), preferred.clone()]
        .into_iter()
        .flatten()
        .map(|name| folder.join(name))
    {
        let mut entries = std::fs::read_dir(&path).into_iter().flatten().flatten();
        let is_used = entries.any(|entry| !entry.file_name().to_string_lossy().starts_with('.'));

        let hides = preferred
            .as_ref()
            .is_some_and(|name| path.ends_with(name) && path.exists());

        if hides || (is_used && !is_own(&path)) {
            let why = format!(
                "{} has other settings for this registry; remove one of the two",
                path.display()
            );

            return Err(io::Error::new(ErrorKind::AlreadyExists, why));
        }
    }

    Ok(())
}

/// Strings and lists have the same form in JSON and in TOML.
fn toml(host: &RegistryHost) -> String {
    let mut text = HEADER.to_owned();

    if let Some(server) = &host.server {
        text += &format!("server = {}\noverride_path = true\n", json!(server));
    }

    // containerd 1.6 needs this table even if it is empty.
    text += &format!("{}[host]\n", settings(&host.tls));

    for (url, tls) in &host.mirrors {
        let access = "capabilities = [\"pull\", \"resolve\"]\noverride_path = true";
        text += &format!("[host.{}]\n{access}\n{}", json!(url), settings(tls));
    }

    text
}

fn settings(tls: &RegistryTls) -> String {
    let quoted = |path: &Path| json!(path.to_string_lossy());

    let authority = tls
        .authority
        .iter()
        .map(|file| format!("ca = {}\n", quoted(file)));

    let client = tls
        .client
        .iter()
        .map(|(chain, key)| format!("client = [[{}, {}]]\n", quoted(chain), quoted(key)));

    authority
        .chain(client)
        .chain(tls.skips_verification.then(|| "skip_verify = true\n".to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_the_administrator_stay() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();

        let hosts = |names: &[&str]| {
            names
                .iter()
                .map(|name| ((*name).to_owned(), RegistryHost::default()))
                .collect()
        };

        let listed = || {
            let entries = std::fs::read_dir(folder).unwrap();
            let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
            names.sort();
            names
        };

        for (host, file) in [("a", FILE), ("b", "ca.crt"), ("c_5000_", FILE)] {
            std::fs::create_dir(folder.join(host)).unwrap();
            std::fs::write(folder.join(host).join(file), "theirs").unwrap();
        }

        for host in ["a", "b", "c:5000"] {
            let error = write(folder, &hosts(&[host, "d"])).expect_err(host);
            assert!(error.to_string().contains("has other settings"), "{error}");
        }

        assert_eq!(listed(), ["a", "b", "c_5000_"]);
        write(folder, &hosts(&["*", "d"])).unwrap();
        write(folder, &hosts(&["*", "e"])).unwrap();
        assert_eq!(listed(), [PROBE, "_default", "a", "b", "c_5000_", "e"]);
        write(folder, &hosts(&[])).unwrap();
        assert_eq!(listed(), ["a", "b", "c_5000_"]);

        assert_eq!(
            std::fs::read_to_string(folder.join("a").join(FILE)).unwrap(),
            "theirs"
        );
    }
}
