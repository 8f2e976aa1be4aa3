//! `kontiki cert rotate-ca` and `rotate-token-key`: replace the authorities, or the key that signs tokens, on all servers.

use access::pki::RotationPhase;
use clap::Args;
use command::failure::{Failure, FailureContext};
use command::process::run;
use json_tree::json;
use kontiki_cluster::keys::rotation::KeyRequest;
use kontiki_cluster::keys::signing::{RotationAction, RotationStatus, RotationSubject};
use values::shell::CommandLine;

use super::member::{ConnectionFlags, OutputFormat};
use super::table::{safe, table};

#[derive(Debug, Args)]
pub(super) struct RotateArgs {
    /// Only let the cluster trust the new one. The old one signs until you repeat the command without this flag.
    #[arg(long, group = "step")]
    trust_only: bool,
    /// Stop trusting the old one. Refused while a server, node, pod or client is known to need it.
    #[arg(long, group = "step")]
    finish: bool,
    /// With --finish: lock out the nodes, pods and clients that still need the old one.
    #[arg(long, requires = "finish", conflicts_with_all = ["trust_only", "abort", "status"])]
    force: bool,
    /// Drop a new one that does not sign yet.
    #[arg(long, group = "step")]
    abort: bool,
    /// Change nothing; show what is trusted, and what needs the old one.
    #[arg(long, group = "step")]
    status: bool,
    #[command(flatten)]
    connection: ConnectionFlags,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

impl RotateArgs {
    pub(super) fn run(self, subject: RotationSubject) -> Result<(), Failure> {
        let flags = [
            (self.trust_only, RotationAction::Trust),
            (self.force, RotationAction::Force),
            (self.finish, RotationAction::Finish),
            (self.abort, RotationAction::Abort),
            (self.status, RotationAction::Status),
        ];

        let action = flags
            .into_iter()
            .find(|(is_set, _)| *is_set)
            .map_or(RotationAction::Switch, |(_, action)| action);

        let report = run(self
            .connection
            .members()?
            .keys(KeyRequest::Signing(subject, action)))?;

        let rotation = report
            .rotation
            .ok_or("it does not contain the rotation")
            .step("cannot read the answer of the server")?;

        self.output.print(
            &json!(rotation),
            &text(subject, action, &rotation, &self.connection.flags()),
        )
    }
}

fn text(
    subject: RotationSubject,
    action: RotationAction,
    rotation: &RotationStatus,
    flags: &CommandLine,
) -> String {
    let noun = subject.noun();
    let command = format!("{}{flags}", subject.command());

    let states = match rotation.phase {
        RotationPhase::Single => ["signs", ""],
        RotationPhase::Trusted => ["old, signs", "new, trusted"],
        RotationPhase::Switched => ["new, signs", "old, trusted"],
    };

    let rows = rotation
        .trusted
        .iter()
        .zip(states)
        .map(|(name, state)| vec![name.clone(), state.to_owned()]);

    let heading = if subject == RotationSubject::Authority {
        "AUTHORITY"
    } else {
        "KEY"
    };

    let mut lines = vec![table(&[heading, "STATE"], rows), String::new()];

    if !rotation.dependents.is_empty() {
        lines.push("not switched yet:".to_owned());

        lines.extend(
            rotation
                .dependents
                .iter()
                .map(|one| safe(&format!("  {}: {}", one.name, one.why))),
        );

        lines.push(String::new());
    }

    if !rotation.issued.is_empty() {
        lines.push(
            "signed by the new CA; end those that you do not know with `kontiki kubeconfig revoke ID`:"
                .to_owned(),
        );

        for record in &rotation.issued {
            let certificate = &record.certificate;
            let requester = record
                .issuance
                .as_ref()
                .and_then(|issuance| issuance.requester.as_deref());

            lines.push(safe(&format!(
                "  {} of {}, requested by {}",
                certificate.id,
                certificate.user,
                requester.unwrap_or_default()
            )));
        }

        lines.push(String::new());
    }

    match rotation.phase {
        RotationPhase::Single if matches!(action, RotationAction::Finish | RotationAction::Force) => {
            lines.push(format!("only this {noun} is trusted"));
        }
        RotationPhase::Single => lines.push("no rotation is in progress".to_owned()),
        RotationPhase::Trusted => {
            lines.extend([format!("next: {command}"), format!("undo: {command} --abort")])
        }
        RotationPhase::Switched => {
            if subject == RotationSubject::Authority {
                lines
                    .push("the servers have written their kubeconfigs again; replace your copies".to_owned());
            }

            lines.push(format!("next: {command} --finish"));
        }
    }

    lines.join("\n")
}
