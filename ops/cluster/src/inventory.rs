//! Decides at each start whether the data directory of a server is new or has data, and checks the files of one with data
//! before anything is written. A file is repaired from what is left, or the start is refused; no key is created anew.
//!
//! `identity.json` is a second copy of what is set once, and says how the server was started last. The file `founding`
//! exists during the first start, in which missing files are no loss.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use access::pki::CertificateSummary;
use access::tokens::ServiceAccountSigner;
use command::failure::{Failure, FailureCode};
use raft_store::{DamagedStoreFile, MemberId, StoppedMember, Store};
use serde::{Deserialize, Serialize};
use values::command_line;

use crate::config::cluster::{self, ClusterSettings};
use crate::data_dir::required::{RequiredFiles, UnusableFile, unusable};
use crate::peers::{FOUNDER, MEMBER};
use crate::{clock, joining};

const IDENTITY: &str = "identity.json";
/// The file that exists during the first start of a server.
pub const FOUNDING: &str = "founding";

/// The settings of this start of a server that concern its data directory.
pub struct ServerStart<'a> {
    /// The administrator's kubeconfig, which contains a copy of the CA certificate.
    pub kubeconfig: &'a Path,
    /// Whether the server starts without the key that encrypts Secrets.
    pub accept_unreadable_secrets: bool,
    /// The name of its worker node.
    pub node: Option<&'a str>,
    /// The address at which other hosts reach its API.
    pub advertise: SocketAddr,
}

/// What a server was at its last start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
struct RecordedIdentity {
    /// `None` for a server that never has peers.
    member: Option<u64>,
    cluster: ClusterSettings,
    /// The last name of its worker node.
    node: Option<String>,
    /// Where other hosts reach its API.
    address: SocketAddr,
    /// The address before the last change.
    moved_from: Option<SocketAddr>,
}

/// A data directory whose files are whole.
pub struct CheckedDataDir {
    dir: PathBuf,
    last: Option<RecordedIdentity>,
    is_new: bool,
}

impl CheckedDataDir {
    /// Checks the directory, and repairs what can be. `joins` says whether the server has `--join`.
    ///
    /// # Errors
    /// A file is missing or damaged; nothing was changed then. Or the clock is implausible at the first start.
    pub fn take(dir: &Path, start: &ServerStart<'_>, joins: bool) -> Result<Self, Failure> {
        let mut data_dir = Self {
            dir: dir.to_owned(),
            last: read_identity(dir),
            is_new: false,
        };

        let is_filled =
            |name| std::fs::read_dir(dir.join(name)).is_ok_and(|mut files| files.next().is_some());

        let has_store = ["raft", "raft.old", "snapshots"].into_iter().any(is_filled);
        let has_run = data_dir.has(IDENTITY) || data_dir.has(MEMBER);

        if has_run || (has_store && !data_dir.has(FOUNDING)) {
            data_dir.check(start, joins)?;
            clock::warn_if_implausible();
        } else {
            clock::refuse_if_implausible()?;
            data_dir.begin(start, joins)?;
            data_dir.is_new = true;
        }

        Ok(data_dir)
    }

    /// An administrator may have put an authority into a new directory.
    fn begin(&self, start: &ServerStart<'_>, joins: bool) -> Result<(), Failure> {
        for needed in [RequiredFiles::Authority, RequiredFiles::PeerAuthority] {
            let is_begun = needed.files().iter().any(|name| self.has(name));

            let Some(flaw) = needed.flaw(&self.dir)? else {
                continue;
            };

            if !is_begun {
                continue;
            }

            let certificate = needed.files()[0];
            let key = needed.files()[1];

            if (joins || self.has(FOUNDING)) && !self.has(certificate) {
                // An interrupted first start has written the key, and no certificate was issued with it.
                self.remove(key)?;
            } else if flaw.is_given_up() {
                flaw.give_up(&self.dir)?;
            } else {
                return Err(flaw.failure(start.kubeconfig));
            }
        }

        Ok(())
    }

    /// Marks a directory without data as one whose first start has begun. Must be called before its keys are created.
    pub fn mark_if_new(&self) -> Result<(), Failure> {
        if self.is_new {
            self.mark_founding()?;
        }

        Ok(())
    }

    fn check(&self, start: &ServerStart<'_>, joins: bool) -> Result<(), Failure> {
        let mut given_up = Vec::new();

        for needed in self.needed() {
            match needed.flaw(&self.dir)? {
                Some(flaw) if flaw.is_given_up() => given_up.push(flaw),
                Some(flaw) if !self.may_lack(needed, &flaw, start) => {
                    return Err(flaw.failure(start.kubeconfig));
                }
                Some(_) | None => {}
            }
        }

        raft_store::inspect(&self.dir).map_err(|damage| self.damaged_store(&damage))?;

        let repairs = [
            (cluster::FILE, self.repaired_settings()?),
            (MEMBER, self.repaired_member(joins)?),
        ];

        raft_store::make_room_to_start(&self.dir);

        for (name, repaired) in repairs {
            let Some(text) = repaired else { continue };

            self.write(name, &text)?;
            tracing::warn!(file = %self.dir.join(name).display(), "repaired a missing or damaged file");
        }

        for flaw in &given_up {
            flaw.give_up(&self.dir)?;
        }

        for needed in self.needed() {
            needed.unmark(&self.dir);
        }

        Ok(())
    }

    /// `kontiki dev` has no files for other servers, and a restored directory gets them at its first start.
    fn needed(&self) -> Vec<RequiredFiles> {
        let is_member = self.has(MEMBER) || self.member().is_some();

        let mut needed = vec![
            RequiredFiles::Authority,
            RequiredFiles::TokenKey,
            RequiredFiles::EncryptionKey,
        ];

        if is_member {
            needed.push(RequiredFiles::PeerAuthority);
        }

        if is_member || self.has(joining::TOKEN_FILE) {
            needed.push(RequiredFiles::JoinToken);
        }

        needed
    }

    fn may_lack(&self, needed: RequiredFiles, flaw: &UnusableFile, start: &ServerStart<'_>) -> bool {
        if !flaw.is_missing() {
            return false;
        }

        match needed {
            RequiredFiles::EncryptionKey => start.accept_unreadable_secrets,
            // It is generated while the server already answers, and signs nothing before it is stored.
            RequiredFiles::TokenKey => self.has(FOUNDING),
            _ => false,
        }
    }

    fn damaged_store(&self, damage: &DamagedStoreFile) -> Failure {
        let member = match self.member().or_else(|| read_member(&self.dir)) {
            Some(id) => id.to_string(),
            None => "ID".to_owned(),
        };

        let move_away = command_line!("mv {0} {0}.damaged", self.dir);
        let remove = command_line!("kontiki member remove {}", member);

        let is_missing = !damage.path.is_file();

        let what = if damage.path.is_dir() {
            damage.path.join("*.snapshot")
        } else {
            damage.path.clone()
        };

        unusable(&what, is_missing).why(&damage.why).fix(format!(
            "put it back as it was when this server stopped; an older copy is not safe\n\
             or move the data away: {move_away}\n\
             then, for one of several servers: `{remove}` on another one, and start this one with --join\n\
             for the only server: kontiki restore --cluster"
        ))
    }

    /// The new content of the file with the settings, if it needs one.
    fn repaired_settings(&self) -> Result<Option<String>, Failure> {
        let found = ClusterSettings::read(&self.dir);

        match &self.last {
            Some(last) if found.is_err() || !self.has(cluster::FILE) => Ok(Some(last.cluster.text())),
            _ => found.map(|_| None),
        }
    }

    /// The new content of the file with the number of this server, if it needs one. With a wrong number, the server would
    /// vote as another one.
    fn repaired_member(&self, joins: bool) -> Result<Option<String>, Failure> {
        let path = self.dir.join(MEMBER);

        match (read_member(&self.dir), self.member()) {
            (Some(found), Some(known)) if found != known => {
                let is_missing = false;

                Err(unusable(&path, is_missing)
                    .why(format!(
                        "it names server {found}, and the data is that of server {known}"
                    ))
                    .fix(format!("echo {known} >{}", path.display())))
            }
            (Some(_), _) => Ok(None),
            (None, Some(known)) => Ok(Some(format!("{known}\n"))),
            (None, None) if self.has(MEMBER) || self.has("pki/peer.crt") => self.member_in_log(joins),
            (None, None) => Ok(None),
        }
    }

    fn member_in_log(&self, joins: bool) -> Result<Option<String>, Failure> {
        // Without entries, the server has not been admitted. Other errors occur again when the store is opened.
        let members = StoppedMember::open(&self.dir)
            .map(|data| data.members())
            .unwrap_or_default();

        let path = self.dir.join(MEMBER);

        match &members[..] {
            [] => Ok(None),
            // The log of a server that joins begins with the founder alone.
            [only] if !joins || only.id != FOUNDER => Ok(Some(format!("{}\n", only.id))),
            all => {
                let choices: String = all
                    .iter()
                    .map(|one| format!("\nif it was {}: echo {} >{}", one.address, one.id, path.display()))
                    .collect();

                Err(unusable(&path, !path.exists())
                    .why("it says which server of the cluster this one is")
                    .fix(format!(
                        "write the id that belongs to the address of this server{choices}"
                    )))
            }
        }
    }

    /// Compares the settings with those in the store, if they are only the defaults of a directory without their file.
    ///
    /// # Errors
    /// The cluster has other settings.
    pub fn check_settings(&self, store: &Store, used: &ClusterSettings) -> Result<(), Failure> {
        let path = self.dir.join(cluster::FILE);
        let is_missing = !path.exists();
        if !is_missing {
            return Ok(());
        }

        let Some(text) = stored_settings(store) else {
            return Ok(());
        };

        let differs = serde_json::from_str::<ClusterSettings>(&text).is_ok_and(|stored| stored != *used);
        if !differs {
            return Ok(());
        }

        Err(unusable(&path, is_missing)
            .why("the cluster has other settings than the defaults")
            .fix(format!("echo '{text}' >{}", path.display())))
    }

    /// The address that the server had before its last change of address, which may be that of this start.
    pub fn moved_from(&self, address: SocketAddr) -> Option<SocketAddr> {
        let last = self.last.as_ref()?;

        if last.address == address {
            last.moved_from
        } else {
            Some(last.address)
        }
    }

    /// Records this start. Must be called before the API answers.
    pub fn record(
        &self,
        start: &ServerStart<'_>,
        (member, cluster): (Option<MemberId>, &ClusterSettings),
        tokens: &ServiceAccountSigner,
    ) {
        let identity = RecordedIdentity {
            member: member.map(|member| member.0).or(self.member()),
            cluster: cluster.clone(),
            node: start.node.map(str::to_owned).or_else(|| last_node(&self.dir)),
            address: start.advertise,
            moved_from: self.moved_from(start.advertise),
        };

        let text = serde_json::to_string_pretty(&identity).expect("texts and numbers") + "\n";

        if self.last.as_ref() != Some(&identity)
            && let Err(failure) = self.write(IDENTITY, &text)
        {
            tracing::warn!(
                failure = failure.summary(),
                "cannot record the identity of this server"
            );
        }

        let mark = self.dir.join(FOUNDING);
        let tokens = tokens.clone();

        if tokens.ready() {
            // It exists only at the first start.
            let _ = std::fs::remove_file(mark);
        } else if self.mark_founding().is_ok() {
            tasks::spawn(async move { tokens.wait().await.map(|_| std::fs::remove_file(mark)).is_ok() });
        }
    }

    fn mark_founding(&self) -> Result<(), Failure> {
        self.write(FOUNDING, "")
    }

    fn member(&self) -> Option<u64> {
        self.last.as_ref()?.member
    }

    fn has(&self, name: &str) -> bool {
        self.dir.join(name).exists()
    }

    fn write(&self, name: &str, text: &str) -> Result<(), Failure> {
        let path = self.dir.join(name);

        access::private_file::write(&path, text.as_bytes()).map_err(|error| {
            crate::data_dir::explained(&self.dir, &format!("cannot write {}", path.display()), &error)
        })
    }

    fn remove(&self, name: &str) -> Result<(), Failure> {
        let path = self.dir.join(name);

        std::fs::remove_file(&path).map_err(|error| {
            Failure::new(FailureCode::Other, format!("cannot remove {}", path.display()))
                .why(error)
                .fix("remove it yourself")
        })
    }
}

/// The name with which the worker node of the server in a directory has run last.
pub fn last_node(dir: &Path) -> Option<String> {
    // Early releases recorded no identity, and left it as it was after a rollback.
    if let Ok(pem) = std::fs::read(dir.join("pki/kubelet.crt"))
        && let Some(certificate) = CertificateSummary::from_pem(&pem)
        && let Some(name) = certificate.name.strip_prefix("system:node:")
    {
        return Some(name.to_owned());
    }

    read_identity(dir)?.node
}

/// The text of the cluster's settings, as worker nodes get it when they join.
fn stored_settings(store: &Store) -> Option<String> {
    let (object, _) = apiserver::stored::own_config_map(&store.view(), joining::CONFIG_MAP)?;

    object["data"][cluster::FILE].as_str().map(str::to_owned)
}

fn read_identity(dir: &Path) -> Option<RecordedIdentity> {
    serde_json::from_slice(&std::fs::read(dir.join(IDENTITY)).ok()?).ok()
}

/// A number without the end of its line may be the beginning of a longer one.
fn read_member(dir: &Path) -> Option<u64> {
    let text = std::fs::read_to_string(dir.join(MEMBER)).ok()?;
    let line = text.strip_suffix('\n')?;

    line.trim().parse().ok()
}
