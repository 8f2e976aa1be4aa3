//! `kontiki token`, and the flags for the token with which servers and worker nodes join a cluster.

use std::io::Read as _;
use std::path::PathBuf;

use access::text_file;
use clap::{Args, Subcommand};
use command::failure::{Failure, FailureCode, FailureContext, with_causes};
use command::output::answer;
use command::process::run;
use command::progress::ProgressReporter;
use jiff::SignedDuration;
use kontiki_cluster::tokens::{InvitedRole, ListedToken};
use kontiki_host::role::ServiceRole;
use values::command_line;

use super::member::{ConnectionFlags, OutputFormat};
use super::start_files::is_pipe;

#[derive(Debug, Subcommand)]
pub(super) enum TokenVerb {
    /// Create a token with which hosts can join, and print it.
    Create {
        /// What the hosts join as. A token for servers grants full control of the cluster.
        #[arg(long, value_enum, default_value_t = ServiceRole::Agent)]
        role: ServiceRole,
        /// How long nodes can join with it, such as 30m or 24h; 0s for no expiry.
        #[arg(long, default_value = "24h", value_name = "DURATION")]
        ttl: SignedDuration,
        /// How many nodes can join with it; by default one server or witness, or any number of worker nodes.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        uses: Option<u32>,
        /// What the token is for.
        #[arg(long, default_value = "")]
        description: String,
        #[command(flatten)]
        connection: ConnectionFlags,
    },
    /// List the tokens with which hosts can join, without their secrets.
    List {
        #[command(flatten)]
        connection: ConnectionFlags,
        /// Output format.
        #[arg(short, long, value_enum, default_value_t = OutputFormat::Table)]
        output: OutputFormat,
    },
    /// Rotate the join token of servers, and print the new one.
    ///
    /// All servers refuse the old token at once, also the token for worker nodes in the file agent-token that belongs to it.
    /// Servers and nodes that have joined remain.
    Replace {
        #[command(flatten)]
        connection: ConnectionFlags,
    },
    /// Revoke a token. Nodes that have joined with it remain. The join token of servers is replaced by a new one.
    Revoke {
        /// The token or its id.
        token: String,
        #[command(flatten)]
        connection: ConnectionFlags,
    },
}

impl TokenVerb {
    pub(super) fn run(self, progress: &ProgressReporter) -> Result<(), Failure> {
        run(async {
            match self {
                Self::Create {
                    role,
                    ttl,
                    uses,
                    description,
                    connection,
                } => {
                    let tokens = connection.tokens()?;
                    let lifetime = Some(ttl).filter(|ttl| !ttl.is_zero());

                    if ttl.is_negative() {
                        return Err(Failure::new(
                            FailureCode::Usage,
                            "the lifetime of a token cannot be negative",
                        ));
                    }

                    let step = progress.step("token");

                    let token = match role {
                        ServiceRole::Agent => tokens.create(lifetime, uses, &description).await?.to_string(),
                        ServiceRole::Server | ServiceRole::Witness => {
                            let invitee = if role == ServiceRole::Server {
                                InvitedRole::Server
                            } else {
                                InvitedRole::Witness
                            };

                            tokens
                                .invite(invitee, lifetime, uses.unwrap_or(1), &description)
                                .await?
                                .to_string()
                        }
                    };

                    let server = tokens
                        .server()
                        .await?
                        .unwrap_or_else(|| "https://HOST:6443".to_owned());

                    let command = command_line!(
                        "sudo kontiki install {} --join {} --token {}",
                        role.to_string(),
                        server,
                        token
                    );
                    step.done(&format!("on the new host: {command}"));

                    if let (ServiceRole::Agent, Some(external)) =
                        (role, tokens.external_server(&server).await)
                    {
                        progress
                            .step("token")
                            .done(&format!("outside the network of the servers: --join {external}"));
                    }

                    answer(&token)
                }
                Self::List { connection, output } => {
                    list(&connection.reading().tokens()?.list().await?, output)
                }
                Self::Replace { connection } => answer(&connection.tokens()?.replace().await?.to_string()),
                Self::Revoke { token, connection } => {
                    let tokens = connection.tokens()?;

                    if tokens.is_of_servers(&token).await? {
                        tokens.replace().await?;

                        return answer(
                            "join token of servers revoked; the file join-token of each server has a new one",
                        );
                    }

                    let id = tokens.revoke(&token).await?;
                    answer(&format!("token {id} revoked"))
                }
            }
        })
    }
}

fn list(tokens: &[ListedToken], output: OutputFormat) -> Result<(), Failure> {
    if output.is_json() {
        return answer(&serde_json::to_string_pretty(tokens).step("cannot encode the list of tokens")?);
    }

    answer(&format!(
        "{:8} {:22} {:6} {}",
        "ID", "EXPIRES", "USES", "DESCRIPTION"
    ))?;

    tokens.iter().try_for_each(|token| {
        let expires = match &token.expires {
            _ if !token.usable && token.role == "agent" => "revoked",
            Some(at) => at,
            None => "never",
        };

        let uses = token
            .uses
            .map_or("-".to_owned(), |uses| format!("{}/{uses}", token.used));

        answer(&format!(
            "{:8} {expires:22} {uses:6} {}",
            token.id,
            described(token)
        ))
    })
}

fn described(
    ListedToken {
        role, description, ..
    }: &ListedToken,
) -> String {
    let description = super::table::safe(description);

    match *role {
        "server" => format!("(for servers) {description}"),
        "witness" => format!("(for witnesses) {description}"),
        _ => description,
    }
}

#[derive(Debug, Args)]
pub(super) struct TokenFlags {
    /// Token for joining a cluster, from `kontiki token create`.
    #[arg(
        long,
        env = "KONTIKI_TOKEN",
        hide_env_values = true,
        conflicts_with = "token_file"
    )]
    token: Option<String>,
    /// File that contains the token; - reads it from standard input.
    #[arg(long, env = "KONTIKI_TOKEN_FILE")]
    token_file: Option<PathBuf>,
}

impl TokenFlags {
    pub(super) fn is_given(&self) -> bool {
        self.token.is_some() || self.token_file.is_some()
    }

    /// Whether the token comes from standard input or a pipe, which can be read only once.
    pub(super) fn is_streamed(&self) -> bool {
        self.token_file
            .as_ref()
            .is_some_and(|path| path.as_os_str() == "-" || is_pipe(path))
    }

    /// Reads the token. `role` is the `--role` with which one is created.
    ///
    /// # Errors
    /// No token is given, or it cannot be read.
    pub(super) fn read(&self, role: &str) -> Result<String, Failure> {
        let create = command_line!("kontiki token create --role {}", role);
        let fix = format!("create a token on a server with `{create}`, and pass it with --token-file");

        match (&self.token, &self.token_file) {
            (Some(token), _) => Ok(token.clone()),
            (None, Some(path)) if path.as_os_str() == "-" => {
                let mut bytes = Vec::new();

                std::io::stdin()
                    .read_to_end(&mut bytes)
                    .step("cannot read the join token")?;

                text_file::decode(&bytes).step("cannot read the join token from standard input")
            }
            (None, Some(path)) => {
                let read = text_file::read(path).map_err(|error| with_causes(&error));

                match read
                    .step("cannot read the join token")
                    .map_err(|failure| failure.fix(&fix))?
                {
                    text if text.trim().is_empty() => {
                        Err(Failure::new(FailureCode::Usage, "the token is not complete")
                            .why(format!("{} is empty", path.display()))
                            .fix(fix))
                    }
                    text => Ok(text),
                }
            }
            (None, None) => Err(Failure::new(FailureCode::Usage, "--join needs a token").fix(fix)),
        }
    }
}
