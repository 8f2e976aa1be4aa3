//! `kontiki kubeconfig revoke`: ends certificates, and names the access that their user still has or has given to others.
//!
//! It deletes nothing. The bindings may be meant for a new kubeconfig, and what a user has made is usually in use.

use access::authn::ClientCertificate;
use api_objects::tree::{list_at, str_at};
use clap::Args;
use command::failure::{Failure, FailureCode};
use json_tree::{Value, json};
use values::command_line;
use values::shell::CommandLine;

use super::list::{role, roles};
use crate::cli::connection::ApiFlags;
use crate::cli::member::OutputFormat;
use crate::cli::table::{safe, time};

pub(super) const PATH: &str = "/kontiki/v1/revocations";

#[derive(Debug, Args)]
pub(in crate::cli) struct KubeconfigRevokeArgs {
    /// ID of a certificate; or a user, to end all of the user's certificates, also those that are not listed.
    #[arg(value_name = "ID|USER", value_parser = subject)]
    subject: String,
    #[command(flatten)]
    api: ApiFlags,
    /// Output format.
    #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
    output: OutputFormat,
}

fn subject(text: &str) -> Result<String, &'static str> {
    if text.is_empty() {
        return Err("expected an ID of `kontiki kubeconfig list`, or a user");
    }

    if text.starts_with("system:serviceaccount:") {
        return Err("a service account has tokens and no certificates; to end them, delete the account");
    }

    Ok(text.to_owned())
}

impl KubeconfigRevokeArgs {
    pub(super) fn run(self) -> Result<(), Failure> {
        let is_id = ClientCertificate::is_id(&self.subject);
        let parameter = if is_id { "id" } else { "user" };

        self.api.run(async |api| {
            let report = api.post(PATH, &[(parameter, &self.subject)], &json!({})).await?;
            let user = str_at(&report, "user");

            let mut lines = vec![if is_id {
                format!("revoked the certificate {} of {user}", self.subject)
            } else {
                let count = list_at(&report, "revoked").len();
                format!("revoked all certificates of {user} (listed as valid: {count})")
            }];

            lines.extend(remains(&report, &self.api.flags()));
            let lines: Vec<String> = lines.iter().map(|line| safe(line)).collect();
            self.output.print(&report, &lines.join("\n"))?;

            if !is_id
                && ["revoked", "bindings"]
                    .iter()
                    .all(|part| list_at(&report, part).is_empty())
            {
                eprintln!(
                    "warning: the cluster knows no valid certificate and no binding of {}; check the name",
                    safe(user)
                );
            }

            check_servers(&report)
        })
    }
}

/// What the revocation has not ended, each with the command that does.
fn remains(report: &Value, flags: &CommandLine) -> Vec<String> {
    let user = str_at(report, "user");
    let mut lines = Vec::new();

    let of_certificate = |certificate: &Value| {
        format!(
            "  certificate of {} with the roles {}: {}",
            str_at(certificate, "user"),
            roles(certificate),
            command_line!("kontiki kubeconfig revoke {}{}", str_at(certificate, "id"), flags)
        )
    };

    if user == access::users::ADMIN {
        lines.push(
            "a server replaces its revoked kubeconfig by itself, by default in /etc/kontiki/kubeconfig"
                .to_owned(),
        );
    } else {
        let had = list_at(report, "remaining").iter().map(of_certificate);
        let had: Vec<String> = had
            .chain(list_at(report, "bindings").iter().map(of_binding))
            .collect();

        if !had.is_empty() {
            lines.push(format!("{user} still has:"));
            lines.extend(had);
        }
    }

    let made = list_at(report, "requested").iter().map(of_certificate);
    let made: Vec<String> = made
        .chain(list_at(report, "grants").iter().map(of_grant))
        .collect();

    if !made.is_empty() {
        lines.push(format!("{user} has made or changed these, which stay valid:"));
        lines.extend(made);
    }

    lines
}

/// A binding that others share must not be deleted.
fn of_binding(binding: &Value) -> String {
    if let Some(group) = binding["group"].as_str() {
        return format!(
            "  role {}, through the group {group} in its certificates",
            role(binding)
        );
    }

    let verb = if binding["subjects"] == 1 {
        "delete"
    } else {
        "edit"
    };
    format!("  role {}: {}", role(binding), kubectl(verb, binding))
}

fn of_grant(grant: &Value) -> String {
    let what = match str_at(grant, "resource") {
        "serviceaccounts" => format!("token of a service account until {}", time(&grant["expires"])),
        "secrets" => "token of a service account".to_owned(),
        _ => "binding".to_owned(),
    };

    format!("  {what}: {}", kubectl("delete", grant))
}

fn kubectl(verb: &str, object: &Value) -> CommandLine {
    let resource = str_at(object, "resource").split('.').next().unwrap_or_default();
    let name = str_at(object, "name");

    match str_at(object, "namespace") {
        "" => command_line!("kubectl {} {} {}", verb, resource, name),
        namespace => command_line!("kubectl {} {} {} --namespace {}", verb, resource, name, namespace),
    }
}

/// Fails if a server may still accept a revoked certificate.
fn check_servers(report: &Value) -> Result<(), Failure> {
    let silent: Vec<&str> = list_at(report, "silentServers")
        .iter()
        .filter_map(Value::as_str)
        .collect();

    if silent.is_empty() {
        return Ok(());
    }

    let silent = silent.join(", ");

    if report["holds"] == true {
        eprintln!(
            "warning: no response from the server at {silent}; it refuses the certificates of all users until it has caught up"
        );
        return Ok(());
    }

    Err(Failure::new(FailureCode::Unavailable, format!("the server at {silent} has not confirmed the revocation"))
        .why("a server that is cut off still lets the administrator, nodes and components read old data; it refuses the certificate once it has caught up")
        .fix("connect that server again, or stop it and remove it with `kontiki member remove`"))
}
