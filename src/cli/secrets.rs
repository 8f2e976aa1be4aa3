//! `kontiki secrets`: the keys that encrypt Secrets and other chosen resources at rest.

use clap::{Args, Subcommand};
use command::failure::{Failure, FailureCode, FailureContext};
use command::process::run;
use json_tree::json;
use kontiki_cluster::keys::rotation::{KeyRequest, PruneReport};

use super::member::{ConnectionFlags, OutputFormat};
use super::table::table;

#[derive(Debug, Args)]
pub(super) struct SecretsArgs {
    #[command(subcommand)]
    verb: SecretsVerb,
    /// Output format.
    #[arg(short, long, global = true, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

#[derive(Debug, Subcommand)]
enum SecretsVerb {
    /// Show how many objects each key encrypts, and what holds the keys.
    Status(ConnectionFlags),
    /// Rotate the encryption key on all servers, and encrypt every encrypted object with the new key. The cluster continues to
    /// work.
    RotateKey(RotateKeyArgs),
    /// Encrypt or decrypt existing objects as the setting encrypt-resources says, with the current key.
    Reencrypt(ConnectionFlags),
    /// Remove the old keys that no object and no history needs, from all servers.
    PruneKeys(PruneKeysArgs),
}

#[derive(Debug, Args)]
struct RotateKeyArgs {
    /// Also replace the key of the backups, after exported keys have leaked. No earlier export opens later backups.
    #[arg(long)]
    replace_backup_key: bool,
    #[command(flatten)]
    connection: ConnectionFlags,
}

#[derive(Debug, Args)]
struct PruneKeysArgs {
    /// Remove the keys. Without this flag, the command only shows what needs each one.
    #[arg(short, long)]
    yes: bool,
    /// Also remove keys that the unencrypted backups of 0.5.0 and earlier may need. Only an earlier export then opens their Secrets.
    #[arg(long)]
    ignore_backups: bool,
    #[command(flatten)]
    connection: ConnectionFlags,
}

impl SecretsArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        let (request, connection) = match self.verb {
            SecretsVerb::Status(connection) => (KeyRequest::Status, connection.reading()),
            SecretsVerb::RotateKey(rotate) if rotate.replace_backup_key => {
                (KeyRequest::RotateWithBackupKey, rotate.connection)
            }
            SecretsVerb::RotateKey(rotate) => (KeyRequest::Rotate, rotate.connection),
            SecretsVerb::Reencrypt(connection) => (KeyRequest::Reencrypt, connection),
            SecretsVerb::PruneKeys(prune) => return prune.run(self.output),
        };

        let mut report = run(connection.members()?.keys(request))?;
        report.objects.entry(report.current.clone()).or_default();

        let row = |(id, count): (&String, &usize)| {
            vec![
                id.clone(),
                count.to_string(),
                if *id == report.current { "current" } else { "old" }.to_owned(),
            ]
        };

        let holder = report
            .kms
            .as_ref()
            .map_or("are in the file encryption.key".to_owned(), |kms| {
                format!("are wrapped by {kms}")
            });

        let mut text = format!(
            "{}\n\nthe keys {holder}",
            table(&["KEY", "OBJECTS", "STATE"], report.objects.iter().map(row))
        );

        if !matches!(request, KeyRequest::Status) {
            text += &format!("\nwrote {} objects again", report.written);
        }

        text += match request {
            KeyRequest::Rotate => {
                "\nexported keys also open the later backups; if they have leaked, add --replace-backup-key"
            }
            KeyRequest::RotateWithBackupKey => {
                "\nbackups need the new key from now on; export it: kontiki backup export-keys FILE"
            }
            _ => "",
        };

        self.output.print(&json!(report), &text)
    }
}

impl PruneKeysArgs {
    fn run(&self, output: OutputFormat) -> Result<(), Failure> {
        let request = KeyRequest::Prune {
            removes: self.yes,
            ignores_backups: self.ignore_backups,
        };

        let pruned = run(self.connection.members()?.keys(request))?.pruned;

        let pruned = pruned
            .ok_or("it does not contain the old keys")
            .step("cannot read the answer of the server")?;

        output.print(&json!(pruned), &pruned_table(&pruned))?;
        let needed = pruned.kept.iter().filter(|(_, needs)| !needs.is_empty());
        let needed: Vec<&str> = needed.map(|(id, _)| id.as_str()).collect();

        if !self.yes && needed.len() < pruned.kept.len() {
            return Err(Failure::new(FailureCode::Conflict, "nothing was removed")
                .why("the removal of a key cannot be undone")
                .fix("confirm with --yes"));
        }

        if needed.is_empty() {
            return Ok(());
        }

        Err(Failure::new(
            FailureCode::Conflict,
            format!("these keys are still needed, and stay: {}", needed.join(", ")),
        )
        .fix("repeat the command when what needs them has expired"))
    }
}

fn pruned_table(pruned: &PruneReport) -> String {
    let row = |id: &str, state: &str, need: &str| [id, state, need].map(str::to_owned).to_vec();
    let mut rows: Vec<Vec<String>> = pruned.removed.iter().map(|id| row(id, "removed", "")).collect();

    for (id, needs) in &pruned.kept {
        rows.extend(needs.is_empty().then(|| row(id, "unused", "")));
        rows.extend(needs.iter().map(|need| row(id, "needed", need)));
    }

    if rows.is_empty() {
        "there is no old key".to_owned()
    } else {
        table(&["KEY", "STATE", "NEEDED BY"], rows)
    }
}
