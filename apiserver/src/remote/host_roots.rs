//! The certificate authorities that this host trusts.
//!
//! Upstream: `crypto/x509`.

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;

/// The bundle of the operating system, by distribution.
const BUNDLES: &str = "/etc/ssl/certs/ca-certificates.crt:/etc/pki/tls/certs/ca-bundle.crt:/etc/ssl/ca-bundle.pem:\
                       /etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem:/etc/ssl/cert.pem";

/// Containers get further authorities as files in these folders.
const FOLDERS: &str = "/etc/ssl/certs:/etc/pki/tls/certs";

/// Returns the certificates of the bundle and of the folders, which `SSL_CERT_FILE` and `SSL_CERT_DIR` replace.
pub(super) fn read() -> Vec<CertificateDer<'static>> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());

    read_from(
        variable("SSL_CERT_FILE").map(PathBuf::from),
        &variable("SSL_CERT_DIR").unwrap_or(FOLDERS.into()),
    )
}

fn read_from(bundle: Option<PathBuf>, folders: &OsString) -> Vec<CertificateDer<'static>> {
    let bundle = bundle.or_else(|| std::env::split_paths(BUNDLES).find(|path| path.is_file()));

    let entries = std::env::split_paths(folders)
        .filter_map(|folder| folder.read_dir().ok())
        .flatten();

    // Most entries are links to the same files.
    let files = entries.flatten().map(|entry| entry.path()).chain(bundle);
    let files: BTreeSet<_> = files.filter_map(|path| path.canonicalize().ok()).collect();
    let mut roots = Vec::new();

    for pem in files
        .iter()
        .filter(|path| path.is_file())
        .filter_map(|path| std::fs::read(path).ok())
    {
        roots.extend(CertificateDer::pem_slice_iter(&pem).flatten());
    }

    roots.sort_unstable_by(|left, right| left[..].cmp(&right[..]));
    roots.dedup();
    roots
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bundle_and_all_files_of_the_folders_count_once() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        std::fs::create_dir_all(path("more/below")).unwrap();

        for (name, content) in [
            ("bundle", "AQ=="),
            ("more/same", "AQ=="),
            ("more/own", "Ag=="),
            ("other", "Aw=="),
        ] {
            let pem = format!("-----BEGIN CERTIFICATE-----\n{content}\n-----END CERTIFICATE-----\n");
            std::fs::write(path(name), pem).unwrap();
        }

        let folders = std::env::join_paths([path("missing"), path("more")]).unwrap();

        let found = |bundle| {
            read_from(Some(path(bundle)), &folders)
                .iter()
                .map(|root| root[0])
                .collect::<Vec<_>>()
        };

        assert_eq!([found("bundle"), found("other")], [vec![1, 2], vec![1, 2, 3]]);
    }
}
