//! Requests to the servers behind APIServices. Connections are kept for the next request.
//!
//! reqwest would normalize the client's path, which must arrive unchanged.

use access::pki::{ClientIdentity, connect_error, trusting};
use axum::body::Body;
use dialer::{Http1Client, Http1Sender};
use http::header::UPGRADE;
use http::{Request, Response};
use hyper::body::{Body as _, Incoming};
use rustls::pki_types::ServerName;
use std::sync::Arc;
use std::time::Duration;
use tokio_rustls::TlsConnector;

use parking_lot::Mutex;

/// Time limit for connecting.
const CONNECT_MAX: Duration = Duration::from_secs(10);
/// Number of connections without a request that are kept.
const IDLE_MAX: usize = 32;

/// Host and port.
pub(crate) type BackendAddress = (String, u16);

/// Connections that no request uses, with their address.
type IdleSenders = Vec<(BackendAddress, Http1Sender)>;

/// A server with its TLS settings.
pub(crate) struct BackendClient {
    connector: TlsConnector,
    /// The name in its certificate.
    name: ServerName<'static>,
    idle: Arc<Mutex<IdleSenders>>,
}

impl BackendClient {
    /// Trusts the authorities in `bundle` (PEM), those of the host if it is empty, or any server if it is `None`.
    pub(crate) fn new(
        bundle: Option<&str>,
        name: String,
        client: Option<ClientIdentity>,
    ) -> Result<Self, String> {
        let config = match bundle {
            None => access::pki::unverified(client).map_err(|error| error.to_string())?,
            Some(bundle) => {
                let roots = super::https::authorities(bundle).map_err(|error| error.to_string())?;
                trusting(roots, client).map_err(|error| error.to_string())?
            }
        };

        let name = ServerName::try_from(name).map_err(|error| error.to_string())?;

        Ok(Self {
            connector: TlsConnector::from(Arc::new(config)),
            name,
            idle: Arc::default(),
        })
    }

    /// Sends a request and returns the head of the response; its body follows as the server sends it.
    pub(crate) async fn send(
        &self,
        address: &BackendAddress,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, String> {
        // A connection that changes its protocol does not return.
        let returns = !request.headers().contains_key(UPGRADE);

        while returns && let Some(mut sender) = self.kept(address) {
            let copy = copy_if_it_reads(&request);

            match sender.try_send_request(request).await {
                Ok(response) => {
                    self.keep(address, sender);
                    return Ok(response);
                }
                // The server may close an open connection at any time. A request of which nothing was sent is returned.
                Err(mut error) => match error.take_message().or(copy) {
                    Some(unsent) => request = unsent,
                    None => return Err(error.into_error().to_string()),
                },
            }
        }

        let connecting = tokio::time::timeout(CONNECT_MAX, self.connect(address));
        let mut sender = connecting.await.map_err(|_| "i/o timeout".to_owned())??;

        let response = sender
            .send_request(request)
            .await
            .map_err(|error| error.to_string())?;

        if returns {
            self.keep(address, sender);
        }

        Ok(response)
    }

    async fn connect(&self, address: &BackendAddress) -> Result<Http1Sender, String> {
        let stream = super::proxy::dial(&address.0, address.1)
            .await
            .map_err(|error| error.to_string())?;

        let secured = self.connector.connect(self.name.clone(), stream).await;
        let secured = secured.map_err(|error| connect_error(&error))?;

        let opened = Http1Client::open(dialer::LenientTlsStream(secured)).await;
        Ok(opened.map_err(|error| error.to_string())?.sender)
    }

    /// Takes a connection to an address that is still open.
    fn kept(&self, address: &BackendAddress) -> Option<Http1Sender> {
        let mut idle = self.idle.lock();
        idle.retain(|(_, sender)| !sender.is_closed());

        let at = idle
            .iter()
            .rposition(|(known, sender)| known == address && sender.is_ready())?;

        Some(idle.swap_remove(at).1)
    }

    /// Keeps a connection once its response is read to the end.
    fn keep(&self, address: &BackendAddress, mut sender: Http1Sender) {
        let idle = Arc::downgrade(&self.idle);
        let address = address.clone();

        tasks::spawn(async move {
            if sender.ready().await.is_err() {
                return;
            }

            let Some(idle) = idle.upgrade() else { return };
            let mut idle = idle.lock();

            if idle.len() == IDLE_MAX {
                idle.remove(0);
            }

            idle.push((address, sender));
        });
    }
}

/// A copy of a request that Go would send again.
fn copy_if_it_reads(request: &Request<Body>) -> Option<Request<Body>> {
    (request.method().is_safe() && request.body().is_end_stream()).then(|| {
        let mut copy = Request::new(Body::empty());
        *copy.method_mut() = request.method().clone();
        *copy.uri_mut() = request.uri().clone();
        *copy.headers_mut() = request.headers().clone();
        copy
    })
}
