//! `kontiki secrets`: the keys that encrypt Secrets and other chosen resources at rest.

use clap::{Args, Subcommand};
use serde_json::json;

use super::member::{Connection, Output};
use super::table::table;
use crate::compose::run;
use crate::failure::Failure;
use crate::keys::rotation::Request;

#[derive(Debug, Args)]
pub(super) struct Secrets {
    #[command(subcommand)]
    verb: Verb,
    /// Output format.
    #[arg(short, long, global = true, value_enum, default_value_t = Output::Table)]
    output: Output,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show how many objects each key encrypts, and what holds the keys.
    Status(Connection),
    /// Give all servers a new key, and encrypt every encrypted object with it. The cluster continues to work.
    RotateKey(Connection),
    /// Encrypt or decrypt existing objects as the setting encrypt-resources says, with the current key.
    Reencrypt(Connection),
}

impl Secrets {
    pub(super) fn run(self) -> Result<(), Failure> {
        let (request, connection) = match &self.verb {
            Verb::Status(connection) => (Request::Status, connection),
            Verb::RotateKey(connection) => (Request::Rotate, connection),
            Verb::Reencrypt(connection) => (Request::Reencrypt, connection),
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
            .map_or("are in the file encryption.key".to_owned(), |kms| format!("are wrapped by {kms}"));
        let mut text = format!(
            "{}\n\nthe keys {holder}",
            table(&["KEY", "OBJECTS", "STATE"], report.objects.iter().map(row))
        );
        if !matches!(request, Request::Status) {
            text += &format!("\nwrote {} objects again", report.written);
        }
        if matches!(request, Request::Rotate) {
            text += "\nbackups need the new key from now on; export it: kontiki backup export-keys FILE";
        }
        self.output.print(&json!(report), &text)
    }
}
