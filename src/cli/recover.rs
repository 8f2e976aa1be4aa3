//! `kontiki recover`: makes a new cluster from the data of one server, after the majority of the servers was lost.
//!
//! A witness may have newer data than every server that is left, but it has no keys. Its data is therefore combined with the keys
//! of a server, or with exported ones.

use std::io::{IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};

use access::pki::{PeerCertificates, cluster_id};
use clap::Args;
use command::failure::{Failure, FailureCode, FailureContext};
use command::output::answer;
use command::process::run;
use kontiki_cluster::config::own_url;
use kontiki_cluster::keys::file::KeyFile;
use kontiki_cluster::peers::FOUNDER;
use kontiki_cluster::{data_dir, remains, witness};
use raft_store::peers::grpc::PEER_NAME;
use raft_store::{LogPosition, MemberId, MemberInfo, StoppedMember};
use values::command_line;

use super::keys::ExportedKeys;
use super::server_dir::create_server_dir;

const SERVER: &str = "server";

/// Flags of `kontiki recover`.
#[derive(Debug, Args)]
pub(super) struct RecoverArgs {
    /// Data directory of the stopped server from which the new cluster is made; by default the configured one, or /var/lib/kontiki.
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Data directory of another stopped server or witness, or a copy of it. The command is refused if that one has newer
    /// data. May be given more than once.
    #[arg(long, value_name = "DIR")]
    compare: Vec<PathBuf>,
    /// Data directory of the stopped witness, or a copy of it. Its data is used if it is newer than that of the server.
    #[arg(long, value_name = "DIR")]
    witness: Option<PathBuf>,
    /// The file from `kontiki backup export-keys`, if only the witness has its data. A new server is created in --data-dir.
    #[arg(long, value_name = "FILE", requires = "witness")]
    keys: Option<PathBuf>,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

/// The data of one stopped server or witness.
struct MemberDirectory {
    dir: PathBuf,
    id: MemberId,
    data: StoppedMember,
}

impl RecoverArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        let data_dir = own_url::data_dir(self.data_dir.as_deref())?;

        let witness = self
            .witness
            .as_ref()
            .map(|dir| MemberDirectory::open(dir, witness::FOLDER))
            .transpose()?;

        if let (Some(witness), Some(keys)) = (&witness, &self.keys) {
            return self.with_keys(&data_dir, witness, keys);
        }

        let mut survivor = self.survivor(&data_dir)?;

        witness
            .iter()
            .try_for_each(|witness| survivor.check_witness(witness))?;

        let text: String = std::iter::once(&survivor)
            .chain(&witness)
            .map(MemberDirectory::described)
            .collect();

        let newer = witness.filter(|witness| witness.data.last() > survivor.data.last());
        self.check_newest(newer.as_ref().unwrap_or(&survivor), &text)?;

        if let Some(witness) = newer {
            survivor.check_keys(&witness)?;
            tell("\nThe witness has newer data, which replaces that of the server.\n")?;

            if !survivor.data.is_continued_by(&witness.data) {
                tell(
                    "The server is too far behind to continue its history, so the history is deleted. To undelete something\n\
                     later, copy the data directory of the server first.\n",
                )?;
            }

            survivor.data.adopt(witness.data);
        }

        survivor.need_lost_majority()?;
        tell(&consequences(&survivor))?;

        if self.witness.is_none() && survivor.data.members().iter().any(|member| member.is_witness) {
            tell(
                "The witness may have writes that this server lacks. If its data exists, add: --witness DIR\n",
            )?;
        }

        self.confirm()?;
        Self::found(&data_dir, survivor)
    }

    fn survivor(&self, data_dir: &Path) -> Result<MemberDirectory, Failure> {
        if data_dir.join(SERVER).exists() || (self.witness.is_none() && role_in(data_dir) == SERVER) {
            return MemberDirectory::open(data_dir, SERVER);
        }

        Err(Failure::new(FailureCode::NotFound, format!("{} contains no server of a cluster", data_dir.display()))
            .why("a witness has the objects, but none of the keys that a server needs")
            .fix("copy the data directory of the witness to the host of a server, and run there: kontiki recover --witness COPY\n\
                  if no server has its data, add the file of `kontiki backup export-keys`: --keys FILE"))
    }

    /// Prints the description of all data, and refuses if one of `--compare` is newer than `used`.
    fn check_newest(&self, used: &MemberDirectory, described: &str) -> Result<(), Failure> {
        let others = self
            .compare
            .iter()
            .map(|dir| MemberDirectory::open(dir, role_in(dir)));

        let others = others.collect::<Result<Vec<_>, _>>()?;

        tell(&format!(
            "{described}{}",
            others.iter().map(MemberDirectory::described).collect::<String>()
        ))?;

        let newer = others.iter().filter(|other| other.data.last() > used.data.last());

        // A server is preferred to a witness with the same data.
        let Some(newer) = newer.max_by_key(|other| (other.data.last(), !other.is_witness())) else {
            return Ok(());
        };

        let dir = newer.data_dir().display();

        let fix = match newer.is_witness() {
            true => format!(
                "use the data of that witness: replace {} with {}",
                command_line!("--compare {}", newer.data_dir()),
                command_line!("--witness {}", newer.data_dir())
            ),
            false => format!(
                "recover that server instead: {}",
                command_line!("kontiki recover --data-dir {}", newer.data_dir())
            ),
        };

        Err(
            Failure::new(FailureCode::Conflict, format!("{dir} has newer data"))
                .why(format!(
                    "writes would be lost that are not in {}",
                    used.data_dir().display()
                ))
                .fix(fix),
        )
    }

    /// Creates a first server from the data of a witness and the exported keys.
    fn with_keys(&self, data_dir: &Path, witness: &MemberDirectory, keys: &Path) -> Result<(), Failure> {
        let dir = data_dir.join(SERVER);

        if dir.exists() {
            let command = command_line!("mv {0} {0}.old", dir);
            return Err(
                Failure::new(FailureCode::Conflict, format!("{} exists", dir.display()))
                    .why("with --keys, the command creates a server, and never replaces one")
                    .fix(format!(
                        "omit --keys to use that server, or move it away: {command}"
                    )),
            );
        }

        let keys = ExportedKeys::read(keys)?;
        keys.check(witness.data.view())?;
        self.check_newest(witness, &witness.described())?;
        witness.need_lost_majority()?;

        tell(
            "\nThis makes a new cluster from the data of the witness. Writes that are not in its log are lost.\n\
              All earlier members are excluded, and can only join again without their data.\n",
        )?;

        self.confirm()?;

        create_server_dir(&dir, |dir| {
            keys.install(dir)?;
            let created = witness.data.frozen().create_cluster(dir, FOUNDER);

            created.map(drop).map_err(|error| {
                data_dir::explained(dir, "cannot write the data of the new cluster", &error)
            })?;

            command::disk_identity::consent(data_dir)
        })?;

        answer(&format!(
            "{} has the only member of a new cluster\n\
             start this server without --join, and let a second server and the witness join it without their data",
            dir.display()
        ))
    }

    fn confirm(&self) -> Result<(), Failure> {
        if self.yes {
            return Ok(());
        }

        if !std::io::stdin().is_terminal() {
            return Err(Failure::new(FailureCode::Conflict, "nothing was changed")
                .why("the command needs a confirmation, and there is no terminal to ask for it")
                .fix("confirm with --yes"));
        }

        tell("Type yes to continue: ")?;
        let mut typed = String::new();

        std::io::stdin()
            .read_line(&mut typed)
            .step("cannot read the confirmation")?;

        if typed.trim() == "yes" {
            Ok(())
        } else {
            Err(Failure::new(FailureCode::Conflict, "nothing was changed"))
        }
    }

    /// The identity is replaced first. If the command is interrupted after that, the server has no quorum and no
    /// contact to the old ones, and the command can be repeated.
    fn found(data_dir: &Path, survivor: MemberDirectory) -> Result<(), Failure> {
        let MemberDirectory { dir, id, data } = survivor;
        let address = address_of(id, &data.members());

        let of_witness = match data.members().iter().any(|member| member.is_witness) {
            true => {
                "\n  on the witness, run `kontiki uninstall`, and install it again: kontiki token create --role witness"
            }
            false => "",
        };

        PeerCertificates::replace(&dir.join("pki"), PEER_NAME, jiff::Timestamp::now())
            .map_err(|error| data_dir::explained(&dir, "cannot create the new identity", &error))?;

        let revision = data
            .force_new_cluster(id)
            .map_err(|error| data_dir::explained(&dir, "cannot write the data of the new cluster", &error))?;

        let host = address.rsplit_once(':').map_or("THIS_HOST", |(host, _)| host);
        let dir = data_dir.display();
        let start = command_line!("kontiki server --data-dir {}", data_dir);
        let join = command_line!(
            "kontiki server --join {} --token-file TOKEN",
            format!("https://{host}:6443")
        );

        answer(&format!(
            "server {id} is the only member of a new cluster, at revision {revision}\n\
             next:\n  \
             start it, with its usual flags:     {start}\n  \
             on each other host, remove the old data and join:\n                                      \
             rm -r /var/lib/kontiki/server\n                                      \
             {join}   # a copy of {dir}/server/join-token{of_witness}"
        ))
    }
}

impl MemberDirectory {
    /// `role` is the name of the folder in the data directory.
    fn open(data_dir: &Path, role: &str) -> Result<Self, Failure> {
        let dir = data_dir.join(role);

        let member = std::fs::read_to_string(dir.join("member")).map_err(|error| {
            let flag = if role == SERVER { "--data-dir" } else { "--witness" };

            Failure::new(
                FailureCode::NotFound,
                format!("{} contains no {role} of a cluster", data_dir.display()),
            )
            .why(format!("{}: {error}", dir.join("member").display()))
            .fix(format!(
                "name the directory that the {role} was started with: {flag} DIR"
            ))
        })?;

        let id = member
            .trim()
            .parse()
            .step(&format!("cannot read the number of the {role}"))?;

        let data = StoppedMember::open(&dir).map_err(|error| {
            data_dir::explained(&dir, &format!("cannot read the data of the {role}"), &error)
        })?;

        Ok(Self {
            dir,
            id: MemberId(id),
            data,
        })
    }

    fn need_lost_majority(&self) -> Result<(), Failure> {
        run(remains::need_lost_majority(self.id, &self.data.members()))
    }

    fn is_witness(&self) -> bool {
        self.dir.ends_with(witness::FOLDER)
    }

    fn data_dir(&self) -> &Path {
        self.dir.parent().unwrap_or(&self.dir)
    }

    /// Refuses the witness of another cluster, also of the one before an earlier recovery. The log of a server that is older
    /// than the witness does not name it, and an interrupted recovery has replaced the authority.
    fn check_witness(&self, witness: &Self) -> Result<(), Failure> {
        let cluster =
            |one: &Self| cluster_id(&std::fs::read_to_string(one.dir.join("pki/peer-ca.crt")).ok()?);

        let is_member = self.data.members().iter().any(|member| member.id == witness.id);

        if is_member || (cluster(self).is_some() && cluster(self) == cluster(witness)) {
            return Ok(());
        }

        Err(Failure::new(
            FailureCode::Conflict,
            format!("{} belongs to another cluster", witness.dir.display()),
        )
        .why("it has another peer CA, and the server does not know it as a member")
        .fix("name the witness of this server, or omit --witness"))
    }

    /// Refuses objects that were encrypted after this copy of a server was made. A KMS provider that is away says nothing.
    fn check_keys(&self, witness: &Self) -> Result<(), Failure> {
        let Ok(KeyFile { keyring, .. }) = KeyFile::read(&self.dir) else {
            return Ok(());
        };

        let mut used = witness.data.view().sealings();

        let Some((id, count)) = used.find(|(id, count)| *count > 0 && !keyring.contains(id)) else {
            return Ok(());
        };

        Err(Failure::new(
            FailureCode::Conflict,
            "the keys of this server do not decrypt the data of the witness",
        )
        .why(format!(
            "{count} objects are encrypted with the key {id}, which is newer than this server's data"
        ))
        .fix("move the data of the server away, and pass newer keys with --keys; or omit --witness"))
    }

    fn described(&self) -> String {
        let LogPosition { term, index } = self.data.last();

        format!(
            "{}: {} {}\n  last log entry {index} of term {term}, revision {}, {} objects\n",
            self.dir.display(),
            noun(self.is_witness()),
            self.id,
            self.data.revision(),
            self.data.objects(),
        )
    }
}

/// The folder of the member in a data directory.
fn role_in(data_dir: &Path) -> &'static str {
    noun(!data_dir.join(SERVER).exists() && data_dir.join(witness::FOLDER).exists())
}

fn noun(is_witness: bool) -> &'static str {
    if is_witness { witness::FOLDER } else { SERVER }
}

fn consequences(survivor: &MemberDirectory) -> String {
    let members = survivor.data.members();
    let others = members.iter().filter(|member| member.id != survivor.id);

    let others: Vec<String> = others
        .map(|member| {
            format!(
                "  {} {} at {}\n",
                noun(member.is_witness),
                member.id,
                member.address
            )
        })
        .collect();

    let excluded = match others.is_empty() {
        true => "The cluster has no other servers.\n".to_owned(),
        false => format!(
            "These servers are excluded, and can only join again without their data:\n{}",
            others.concat()
        ),
    };

    format!(
        "\nThis makes a new cluster with server {} as its only member. Writes that are not in its log are lost.\n{excluded}",
        survivor.id
    )
}

fn address_of(id: MemberId, members: &[MemberInfo]) -> String {
    members
        .iter()
        .find(|member| member.id == id)
        .map(|member| member.address.clone())
        .unwrap_or_default()
}

/// Writes to stderr, because stdout is reserved for the result.
fn tell(text: &str) -> Result<(), Failure> {
    write!(std::io::stderr(), "{text}").step("cannot write to stderr")
}
