//! The reasons why a kubeconfig cannot be used. No message quotes a key, a token, or the output of a plugin.

use std::fmt::Display;
use std::path::PathBuf;

use access::text_file::TextFileError;
use command::failure::with_causes;
use kube::client::AuthError;
use kube::config::AuthInfo;

/// The reason why no client can be built from a kubeconfig.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the message of each variant describes it")]
pub enum KubeconfigError {
    #[error("{}: {}", .path.display(), first_line(.error))]
    Load {
        path: PathBuf,
        error: Box<kube::config::KubeconfigError>,
    },
    #[error("{0}")]
    Decode(Box<dyn std::error::Error + Send + Sync>),
    #[error("current-context is missing")]
    NoCurrentContext,
    #[error("{kind} {name:?} does not exist")]
    NoSuchEntry { kind: &'static str, name: String },
    #[error("server is {url:?}, but must be a URL that starts with https://")]
    NotHttps { url: String },
    #[error("proxy-url is invalid: {0}")]
    ProxyUrl(Box<dyn std::error::Error + Send + Sync>),
    #[error("certificate-authority and insecure-skip-tls-verify exclude each other")]
    AuthorityAndInsecure,
    #[error("client-certificate and client-key must be set together")]
    IncompleteKeyPair,
    #[error("{field}-data is not PEM encoded as base64")]
    NotPem { field: &'static str },
    #[error("{}", with_causes(.0))]
    ReadFile(TextFileError),
    #[error("{} does not contain a token", .path.display())]
    NotToken { path: PathBuf },
    #[error("{}", first_line(.0))]
    Resolve(Box<kube::config::KubeconfigError>),
    #[error("{}", first_line(.0))]
    Client(Box<kube::Error>),
    /// Contains only the parts of the crate's error that are safe to show.
    #[error("{0}")]
    Plugin(String),
    /// The message of [`apiserver::RemoteApiClient`] about the authorities or the name of the server.
    #[error("{0}")]
    Tls(String),
}

impl KubeconfigError {
    pub(super) fn no_such(kind: &'static str, name: &str) -> Self {
        Self::NoSuchEntry {
            kind,
            name: name.to_owned(),
        }
    }

    pub(super) fn of_client(error: kube::Error) -> Self {
        Self::Client(Box::new(error))
    }

    /// The text of the crate contains the environment and the output of the plugin, which may be secret.
    pub(super) fn of_credential(user: &AuthInfo, error: kube::Error) -> Self {
        let Some(exec) = &user.exec else {
            return Self::of_client(error);
        };

        let program = exec.command.as_deref().unwrap_or_default();

        let message = match &error {
            kube::Error::Auth(AuthError::AuthExecStart(error)) => {
                let hint = exec.install_hint.as_deref().unwrap_or_default();
                format!("cannot run {program}: {error}\n{hint}")
            }
            kube::Error::Auth(AuthError::AuthExecRun { out, .. }) => {
                let stderr = String::from_utf8_lossy(&out.stderr);
                format!("{program} failed with {}\n{stderr}", out.status)
            }
            kube::Error::Auth(AuthError::AuthExecParse(_)) => {
                format!("{program} did not print an ExecCredential")
            }
            _ => first_line(&error),
        };

        Self::Plugin(message.trim_end().to_owned())
    }
}

/// The further lines of an error in YAML quote the file, which contains keys.
pub(super) fn first_line(error: &dyn Display) -> String {
    error.to_string().lines().next().unwrap_or_default().to_owned()
}
