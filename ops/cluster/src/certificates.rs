//! The certificates of the server or worker node on this host, as its data directory contains them.
//!
//! This module never issues a certificate or calls the API, so it can also list those of a host that is stopped. To rotate
//! them, it writes a marker file and polls until each certificate is newer than the marker. The running process does the
//! renewal, because that process has to use the new certificates.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use access::pki::{CertificateSummary, CertificateUsage, ROTATE, is_rotated, renewal};
use command::failure::{Failure, FailureCode, FailureContext};
use jiff::{SignedDuration, Timestamp};
use serde::Serialize;

use crate::worker::certificate_renewal;

/// How long the running server or worker node may take to renew its certificates. It looks every ten seconds, and a worker
/// node has to ask the cluster.
const ROTATED_MAX: Duration = Duration::from_secs(90);
const POLL_PAUSE: Duration = Duration::from_millis(200);
/// How long before its end an authority needs attention.
const AUTHORITY_WARNING: SignedDuration = SignedDuration::from_hours(24 * 365);

/// A certificate, as `kontiki cert list` shows it.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedCertificate {
    /// The common name of the subject.
    pub identity: String,
    /// `ca`, `server`, `client` or `peer`.
    #[serde(rename = "use")]
    pub usage: &'static str,
    /// The end of its validity.
    pub expires: Timestamp,
    /// When it is renewed; authorities are not.
    pub next_renewal: Option<Timestamp>,
    /// `ok`, `due`, `expiring` or `expired`.
    pub state: &'static str,
    /// The file that contains it.
    pub file: PathBuf,
}

/// Lists the certificates below a data directory.
///
/// # Errors
/// There are none, or they cannot be read.
pub fn list(data_dir: &Path, now: Timestamp) -> Result<Vec<ListedCertificate>, Failure> {
    let found = read(&folders(data_dir), now)?;

    if found.is_empty() {
        return Err(Failure::new(
            FailureCode::NotFound,
            format!("there are no certificates in {}", data_dir.display()),
        )
        .fix("run the command on a host with `kontiki server`, `agent` or `witness`, or set --data-dir"));
    }

    Ok(found)
}

/// Lists the certificates of the server with this directory, and those of its worker node. `kontiki dev` has no folder `server`.
pub fn of_server(dir: &Path, now: Timestamp) -> Result<Vec<ListedCertificate>, Failure> {
    match dir.parent().filter(|_| dir.ends_with("server")) {
        Some(data_dir) => list(data_dir, now),
        None => read(&[(dir.join("pki"), |described| renewal(described.until))], now),
    }
}

/// The next to expire come first.
fn read(folders: &[(PathBuf, RenewalTime)], now: Timestamp) -> Result<Vec<ListedCertificate>, Failure> {
    let mut found = Vec::new();

    for (dir, renewal) in folders {
        for file in files(dir)? {
            let pem = std::fs::read(&file).step(&format!("cannot read {}", file.display()))?;

            found.extend(
                CertificateSummary::from_pem(&pem).map(|described| listed(described, file, *renewal, now)),
            );
        }
    }

    found.sort_by(|one, other| (one.expires, &one.identity).cmp(&(other.expires, &other.identity)));
    Ok(found)
}

/// Asks the running server or worker node for new certificates, and waits until it uses them.
///
/// # Errors
/// There are no certificates, or the process does not renew them.
pub fn rotate(data_dir: &Path) -> Result<(), Failure> {
    let asked = Timestamp::now();

    let leaves = || -> Result<Vec<PathBuf>, Failure> {
        let all = list(data_dir, asked)?.into_iter();

        Ok(all
            .filter(|listed| listed.next_renewal.is_some())
            .map(|listed| listed.file)
            .collect())
    };

    for file in leaves()? {
        let marker = file.with_file_name(ROTATE);
        std::fs::write(&marker, "").step(&format!("cannot write {}", marker.display()))?;
    }

    let began = Instant::now();

    loop {
        let is_old = |file: &PathBuf| file.parent().is_some_and(|dir| is_rotated(dir, file));

        let Some(old) = leaves()?.into_iter().find(is_old) else {
            return Ok(());
        };

        if began.elapsed() > ROTATED_MAX {
            return Err(Failure::new(
                FailureCode::TimedOut,
                format!("{} has not been renewed", old.display()),
            )
            .why("the server or worker node that uses it does not run, or cannot renew it")
            .fix("see its log: journalctl -u kontiki; the certificates are renewed when it runs again"));
        }

        std::thread::sleep(POLL_PAUSE);
    }
}

/// When a certificate with this content is renewed.
type RenewalTime = fn(&CertificateSummary) -> Timestamp;

/// The folders of a data directory that contain certificates.
fn folders(data_dir: &Path) -> [(PathBuf, RenewalTime); 3] {
    [
        (data_dir.join("witness/pki"), |described| renewal(described.until)),
        (data_dir.join("server/pki"), |described| renewal(described.until)),
        (data_dir.join("agent"), |described| {
            certificate_renewal(described.from, described.until)
        }),
    ]
}

fn files(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
            return Err(
                Failure::new(FailureCode::Permission, format!("cannot read {}", dir.display()))
                    .why(error)
                    .fix("run the command with sudo"),
            );
        }
        entries => entries.step(&format!("cannot read {}", dir.display()))?,
    };

    let paths = entries.flatten().map(|entry| entry.path());

    Ok(paths
        .filter(|path| path.extension().is_some_and(|end| end == "crt" || end == "pem"))
        .collect())
}

fn listed(
    described: CertificateSummary,
    file: PathBuf,
    renewal: RenewalTime,
    now: Timestamp,
) -> ListedCertificate {
    let next_renewal = described.purpose.map(|_| renewal(&described));

    let state = match next_renewal {
        _ if described.until <= now => "expired",
        Some(renewal) if renewal <= now => "due",
        None if described.until - AUTHORITY_WARNING <= now => "expiring",
        _ => "ok",
    };

    let usage = match described.purpose {
        None => "ca",
        Some(CertificateUsage::Server) => "server",
        Some(CertificateUsage::Client) => "client",
        Some(CertificateUsage::Peer) => "peer",
    };

    ListedCertificate {
        identity: described.name,
        usage,
        expires: described.until,
        next_renewal,
        state,
        file,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_state_follows_the_time() {
        let from = Timestamp::UNIX_EPOCH;
        let day = SignedDuration::from_hours(24);

        let state = |purpose, days: i32| {
            let described = CertificateSummary {
                name: "a".into(),
                purpose,
                from,
                until: from + day * 365,
            };

            listed(
                described,
                "a.crt".into(),
                |described| renewal(described.until),
                from + day * days,
            )
            .state
        };

        let client = Some(CertificateUsage::Client);

        assert_eq!(
            [0, 274, 276, 366].map(|days| state(client, days)),
            ["ok", "ok", "due", "expired"]
        );

        assert_eq!([0, 366].map(|days| state(None, days)), ["expiring", "expired"]);
    }
}
