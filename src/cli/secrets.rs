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
    RotateKey(ConnectionFlags),
    /// Encrypt or decrypt existing objects as the setting encrypt-resources says, with the current key.
    Reencrypt(ConnectionFlags),
    /// Remove the old keys that no object, no history and no known backup needs, from all servers.
    PruneKeys(PruneKeysArgs),
}

#[derive(Debug, Args)]
struct PruneKeysArgs {
    /// Remove the keys. Without this flag, the command only shows what needs each one.
    #[arg(short, long)]
    yes: bool,
    /// Also remove keys that only backups need. These backups can then be read only with keys that you have exported before.
    #[arg(long)]
    ignore_backups: bool,
    #[command(flatten)]
    connection: ConnectionFlags,
}

impl SecretsArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        let (request, connection) = match &self.verb {
            SecretsVerb::Status(connection) => (KeyRequest::Status, connection),
            SecretsVerb::RotateKey(connection) => (KeyRequest::Rotate, connection),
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

        if matches!(request, KeyRequest::Rotate) {
            text += "\nbackups need the new key from now on; export it: kontiki backup export-keys FILE";
        }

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
                .why("backups in other places may need the unused keys")
                .fix("export the keys for them with `kontiki backup export-keys FILE`, then confirm with --yes"));
        }

        if needed.is_empty() {
            return Ok(());
        }

        Err(Failure::new(FailureCode::Conflict, format!("these keys are still needed, and stay: {}", needed.join(", ")))
            .fix("repeat the command when the history and the backups above have expired; see also --ignore-backups"))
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
