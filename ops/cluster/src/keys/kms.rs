//! A client of a provider for version 2 of the Kubernetes KMS interface. The provider wraps the keys of the cluster, which
//! encrypt the objects, so it is asked only when a server starts and when a key is added.
//!
//! Upstream: `k8s.io/apiserver/pkg/storage/value/encrypt/envelope/kmsv2`, `k8s.io/kms/apis/v2`.

use std::path::PathBuf;
use std::time::Duration;

use command::failure::{Failure, FailureCode};
use nodeagent::grpc;
use prost::Message;
use proto::kms::{Health, Plain, Unwrap, Wrapped};

const ANSWER_MAX: Duration = Duration::from_secs(10);

/// The socket of a provider.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KmsProvider(PathBuf);

impl std::str::FromStr for KmsProvider {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let path = text
            .strip_prefix("unix://")
            .filter(|path| path.starts_with('/') && !path.contains('\n'));

        path.map(|path| Self(path.into()))
            .ok_or("expected the socket of a KMS provider, such as unix:///run/kms.sock")
    }
}

impl std::fmt::Display for KmsProvider {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "unix://{}", self.0.display())
    }
}

impl KmsProvider {
    /// Wraps a key. It is unwrapped at once, because a key that the provider cannot return is lost with all its objects.
    pub(crate) fn wrap(&self, key: &[u8]) -> Result<Vec<u8>, Failure> {
        let Health { version, state } = self.call("/v2.KeyManagementService/Status", Vec::new())?;

        if !matches!(&*version, "v2" | "v2beta1") || state != "ok" {
            return Err(self.failed(format!(
                "it reports the version {version:?} and the state {state:?}"
            )));
        }

        let request = Plain {
            data: key.to_vec(),
            request_id: request_id(),
        };

        let wrapped = self
            .call::<Wrapped>("/v2.KeyManagementService/Encrypt", request.encode_to_vec())?
            .encode_to_vec();

        (self.unwrap(&wrapped)? == key)
            .then_some(wrapped)
            .ok_or_else(|| self.failed("it decrypts to another key"))
    }

    /// Returns the key in a result of [`Self::wrap`].
    pub fn unwrap(&self, wrapped: &[u8]) -> Result<Vec<u8>, Failure> {
        let Wrapped {
            data,
            key_id,
            annotations,
        } = Wrapped::decode(wrapped).map_err(|error| self.failed(error))?;

        let request = Unwrap {
            data,
            request_id: request_id(),
            key_id,
            annotations,
        };

        Ok(self
            .call::<Plain>("/v2.KeyManagementService/Decrypt", request.encode_to_vec())?
            .data)
    }

    /// Blocks. The call has a thread and a runtime of its own, so that it works within another runtime and without one.
    fn call<M: Message + Default>(&self, method: &'static str, request: Vec<u8>) -> Result<M, Failure> {
        let path = self.0.clone();

        let calling = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let call = async { grpc::unary(grpc::unix(path), method, request, ANSWER_MAX).await };

            runtime
                .map_err(|error| error.to_string())?
                .block_on(call)
                .map_err(|status| status.message().to_owned())
        });

        let answer = calling
            .join()
            .expect("a call does not panic")
            .map_err(|why| self.failed(why))?;

        M::decode(answer).map_err(|error| self.failed(error))
    }

    fn failed(&self, why: impl std::fmt::Display) -> Failure {
        Failure::new(
            FailureCode::Unavailable,
            format!("cannot use the KMS provider at {self}"),
        )
        .why(why)
        .fix("start the provider on this host, with access to the key that it has used so far")
    }
}

fn request_id() -> String {
    format!("{:016x}", raft_store::Env::system().random.next())
}
