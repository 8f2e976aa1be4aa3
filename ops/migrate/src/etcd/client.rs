//! Copies a snapshot into a running etcd that is empty. It never replaces or deletes a key of another program.
//!
//! etcd limits the size of a transaction, so the copy takes many. The key [`UNFINISHED`] exists from the first to the last.
//!
//! Upstream: `go.etcd.io/etcd/api/v3/etcdserverpb`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use command::failure::{Failure, FailureCode, FailureContext};
use http::Uri;
use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use prost::Message;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;
use tonic::transport::{Channel, Endpoint};

use super::snapshot::{EVENT_SECONDS, EtcdSnapshot};

const UNFINISHED: &str = "/kontiki/unfinished-export";
/// By default, etcd accepts 128 operations and 1.5 MiB in one request. A larger object is sent alone.
const BATCH_KEYS_MAX: usize = 100;
const BATCH_BYTES_MAX: usize = 512 << 10;
/// etcd itself gives up a request after seven seconds.
const ANSWER_MAX: Duration = Duration::from_secs(30);
/// As both ends of a range, this selects all keys.
const ALL: &str = "\0";

/// How a running etcd is reached. The names are those of etcdctl.
#[derive(Debug, clap::Args)]
pub struct EtcdFlags {
    /// Also write the objects into the running etcd at this URL, which must be empty.
    #[arg(long, value_name = "URL")]
    endpoint: Option<Uri>,
    /// The CA that has signed the certificate of etcd.
    #[arg(long, value_name = "FILE", requires = "endpoint")]
    cacert: Option<PathBuf>,
    /// A client certificate for etcd.
    #[arg(long, value_name = "FILE", requires_all = ["cacert", "key"])]
    cert: Option<PathBuf>,
    /// The key of that certificate.
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
}

/// A connection to an etcd that was empty when it was opened.
pub struct EmptyEtcd {
    /// The URL of the member that is written to.
    pub url: String,
    channel: Channel,
}

#[derive(Clone, PartialEq, Message)]
struct TxnRequest {
    #[prost(message, repeated, tag = "1")]
    conditions: Vec<Compare>,
    #[prost(message, repeated, tag = "2")]
    operations: Vec<RequestOp>,
}

/// etcd's `Compare`, whose defaults ask for an equal version. A key that does not exist has the version 0.
#[derive(Clone, PartialEq, Message)]
struct Compare {
    #[prost(string, tag = "3")]
    key: String,
    #[prost(uint64, optional, tag = "4")]
    version: Option<u64>,
}

#[derive(Clone, PartialEq, Message)]
struct RequestOp {
    #[prost(message, optional, tag = "2")]
    put: Option<PutRequest>,
    #[prost(message, optional, tag = "3")]
    delete: Option<KeyRange>,
}

#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
    #[prost(uint64, tag = "3")]
    lease: u64,
}

#[derive(Clone, PartialEq, Message)]
struct KeyRange {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    end: String,
    #[prost(bool, tag = "9")]
    only_counts: bool,
}

#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(uint64, tag = "4")]
    count: u64,
}

#[derive(Clone, PartialEq, Message)]
struct TxnResponse {
    #[prost(bool, tag = "2")]
    succeeded: bool,
}

#[derive(Clone, PartialEq, Message)]
struct LeaseGrantRequest {
    #[prost(uint64, tag = "1")]
    seconds: u64,
}

#[derive(Clone, PartialEq, Message)]
struct LeaseGrantResponse {
    #[prost(uint64, tag = "2")]
    id: u64,
}

impl EtcdFlags {
    /// Connects, if the user has named an etcd, and refuses one that has keys.
    pub async fn connect(&self) -> Result<Option<EmptyEtcd>, Failure> {
        let Some(url) = &self.endpoint else {
            return Ok(None);
        };

        let channel = self.channel(url).map_err(|error| {
            Failure::new(FailureCode::Usage, format!("cannot use the etcd at {url}"))
                .why(format!("{error:#}"))
                .fix("name one member: --endpoint https://HOST:2379 --cacert FILE --cert FILE --key FILE")
        })?;

        let etcd = EmptyEtcd {
            url: url.to_string().trim_end_matches('/').to_owned(),
            channel,
        };

        etcd.check_empty().await.map(|()| Some(etcd))
    }

    fn channel(&self, url: &Uri) -> anyhow::Result<Channel> {
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();

        let tls = match (url.scheme_str(), &self.cacert) {
            (Some("https"), Some(roots)) => Some((self.tls(roots)?, ServerName::try_from(host.clone())?)),
            (Some("http"), None) => None,
            (Some("https"), None) => bail!("an https URL needs --cacert"),
            (Some("http"), Some(_)) => bail!("certificates need an https URL"),
            _ => bail!("the URL begins with neither https:// nor http://"),
        };

        let (authority, port) = url
            .authority()
            .zip(url.port_u16())
            .context("the URL has no port")?;

        ensure!(
            url.path() == "/" && !authority.as_str().contains('@'),
            "the URL has more than a host and a port"
        );

        let connect = tower::service_fn(move |_: Uri| {
            let host = host.clone();
            let tls = tls.clone();

            async move {
                let tcp = TcpStream::connect((host, port)).await?;
                tcp.set_nodelay(true)?;

                io::Result::Ok(TokioIo::new(match tls {
                    Some((tls, name)) => Either::Left(tls.connect(name, tcp).await?),
                    None => Either::Right(tcp),
                }))
            }
        });

        Ok(Endpoint::from(url.clone()).connect_with_connector_lazy(connect))
    }

    fn tls(&self, roots: &Path) -> anyhow::Result<TlsConnector> {
        let unreadable = |path: &Path| format!("cannot read {}", path.display());

        let certificates = |path: &Path| {
            let pem = access::text_file::read(path)?;
            let all = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>();
            let all = all.with_context(|| unreadable(path))?;
            ensure!(!all.is_empty(), "{} contains no certificate", path.display());
            Ok(all)
        };

        let identity = match self.cert.as_deref().zip(self.key.as_deref()) {
            Some((chain, key)) => Some((
                certificates(chain)?,
                PrivateKeyDer::from_pem_slice(access::text_file::read(key)?.as_bytes())
                    .with_context(|| unreadable(key))?,
            )),
            None => None,
        };

        let mut config = access::pki::trusting(certificates(roots)?, identity)?;
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(config).into())
    }
}

impl EmptyEtcd {
    /// Writes every key of a snapshot. They get new revisions.
    pub(crate) async fn fill(&self, snapshot: &EtcdSnapshot) -> Result<(), Failure> {
        self.check_empty().await?;

        self.copy(snapshot).await.map_err(|failure| {
            failure.fix(
                "etcd may have a part of the cluster, so start no API server on it; repeat the command with a new etcd, or \
                 without --endpoint",
            )
        })
    }

    async fn check_empty(&self) -> Result<(), Failure> {
        let why = match (self.count(ALL, ALL).await?, self.count(UNFINISHED, "").await?) {
            (0, _) => return Ok(()),
            (count, 0) => format!("it has {count} keys, and an export never replaces data"),
            (count, _) => format!("it has {count} keys of an export that has not finished"),
        };

        let failure = Failure::new(
            FailureCode::Conflict,
            format!("the etcd at {} is not empty", self.url),
        );

        Err(failure
            .why(why)
            .fix("start an etcd with a new data directory, and no API server on it"))
    }

    async fn copy(&self, snapshot: &EtcdSnapshot) -> Result<(), Failure> {
        self.create(vec![PutRequest {
            key: UNFINISHED.to_owned(),
            ..PutRequest::default()
        }])
        .await?;

        let request = LeaseGrantRequest {
            seconds: EVENT_SECONDS,
        };

        let lease: LeaseGrantResponse = self
            .call("create a lease", "/etcdserverpb.Lease/LeaseGrant", request)
            .await?;

        let mut batch = Vec::new();
        let mut bytes = 0;

        for key in snapshot.keys() {
            let value = snapshot.get(key).step("cannot read the written snapshot")?.value;

            if batch.len() == BATCH_KEYS_MAX || bytes + value.len() > BATCH_BYTES_MAX {
                self.create(std::mem::take(&mut batch)).await?;
                bytes = 0;
            }

            bytes += value.len();

            let lease = if key.starts_with("/registry/events/") {
                lease.id
            } else {
                0
            };

            batch.push(PutRequest {
                key: key.clone(),
                value,
                lease,
            });
        }

        self.create(batch).await?;

        if self.count(ALL, ALL).await? != snapshot.keys().count() as u64 + 1 {
            return Err(self.in_use());
        }

        let delete = Some(KeyRange {
            key: UNFINISHED.to_owned(),
            ..KeyRange::default()
        });

        let operations = vec![RequestOp { put: None, delete }];

        self.commit(
            "finish the export",
            TxnRequest {
                conditions: Vec::new(),
                operations,
            },
        )
        .await
    }

    async fn create(&self, puts: Vec<PutRequest>) -> Result<(), Failure> {
        let Some(action) = puts.first().map(|first| format!("write {}", first.key)) else {
            return Ok(());
        };

        let conditions = puts
            .iter()
            .map(|put| Compare {
                key: put.key.clone(),
                version: Some(0),
            })
            .collect();

        let operations = puts
            .into_iter()
            .map(|put| RequestOp {
                put: Some(put),
                delete: None,
            })
            .collect();

        self.commit(
            &action,
            TxnRequest {
                conditions,
                operations,
            },
        )
        .await
    }

    async fn commit(&self, action: &str, transaction: TxnRequest) -> Result<(), Failure> {
        let response: TxnResponse = self.call(action, "/etcdserverpb.KV/Txn", transaction).await?;

        if response.succeeded {
            Ok(())
        } else {
            Err(self.in_use())
        }
    }

    async fn count(&self, key: &str, end: &str) -> Result<u64, Failure> {
        let range = KeyRange {
            key: key.to_owned(),
            end: end.to_owned(),
            only_counts: true,
        };

        let response: RangeResponse = self
            .call("count the keys", "/etcdserverpb.KV/Range", range)
            .await?;

        Ok(response.count)
    }

    async fn call<Response: Message + Default + 'static>(
        &self,
        action: &str,
        method: &'static str,
        request: impl Message + 'static,
    ) -> Result<Response, Failure> {
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());

        let exchange = async {
            grpc.ready()
                .await
                .map_err(|error| tonic::Status::from_error(error.into()))?;

            let path = PathAndQuery::from_static(method);
            let codec = tonic_prost::ProstCodec::default();
            grpc.unary(tonic::Request::new(request), path, codec).await
        };

        let why = match tokio::time::timeout(ANSWER_MAX, exchange).await {
            Ok(Ok(response)) => return Ok(response.into_inner()),
            Ok(Err(status)) => {
                let causes =
                    std::iter::successors(std::error::Error::source(&status), |cause| cause.source());

                causes
                    .last()
                    .map_or_else(|| status.message().to_owned(), ToString::to_string)
            }
            Err(_) => format!("it has not answered within {} seconds", ANSWER_MAX.as_secs()),
        };

        let failure = Failure::new(
            FailureCode::Unavailable,
            format!("cannot {action} in the etcd at {}", self.url),
        );

        Err(failure
            .why(why)
            .fix("check the URL and the certificates with: etcdctl endpoint health"))
    }

    fn in_use(&self) -> Failure {
        Failure::new(
            FailureCode::Conflict,
            format!("another program writes to the etcd at {}", self.url),
        )
    }
}
