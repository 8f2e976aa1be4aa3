//! The web page as a client of an OpenID Connect issuer, with the authorization code flow and PKCE.
//!
//! The server only redeems the code, so that the page needs neither a secret nor a connection to another origin. The ID token
//! then passes authentication like any other.

use super::issuer::OidcIssuer;
use crate::filters::parties::FairSlots;
use crate::remote::ANSWER_BYTES_MAX;
use crate::resources::request::query::QueryParams;
use crate::resources::status::{ApiError, ApiResult};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Request;
use http::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use json_tree::json;
use schema::Tree;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use values::percent;

/// Number of codes that are redeemed at the same time. Clients without credentials cause these requests, so each
/// address is a party.
const EXCHANGES_MAX: usize = 8;
const EXCHANGE_MAX: Duration = Duration::from_secs(15);

/// How the web page is registered at an issuer.
pub struct OidcRegistration {
    /// One of the audiences of the issuer.
    pub client_id: String,
    /// `None` for a public client.
    pub secret: Option<String>,
    /// The scopes besides `openid`.
    pub scopes: Vec<String>,
}

pub(crate) struct OidcPageClient {
    issuer: Arc<OidcIssuer>,
    registration: OidcRegistration,
    exchanges: FairSlots,
}

impl OidcPageClient {
    pub(super) fn new(issuer: Arc<OidcIssuer>, registration: OidcRegistration) -> Self {
        Self {
            issuer,
            registration,
            exchanges: FairSlots::new(EXCHANGES_MAX),
        }
    }

    /// What the page needs to send its user to the issuer.
    pub(crate) fn describe(&self) -> ApiResult<Tree> {
        let OidcRegistration {
            client_id, scopes, ..
        } = &self.registration;

        let scopes = scopes
            .iter()
            .map(String::as_str)
            .filter(|scope| !matches!(*scope, "" | "openid"));

        let scope = ["openid"].into_iter().chain(scopes).collect::<Vec<_>>().join(" ");
        let [url, _] = self.endpoints()?;
        Ok(json!({"issuer": self.issuer.url(), "url": url, "clientId": client_id, "scope": scope}))
    }

    /// Exchanges an authorization code for an ID token. The other tokens of the issuer are dropped.
    pub(crate) async fn redeem(&self, grant: &QueryParams, peer: Option<IpAddr>) -> ApiResult<Tree> {
        let [code, verifier, redirect] = ["code", "verifier", "redirect"].map(|name| grant.text(name));

        if code.is_empty() || verifier.is_empty() || !redirect.ends_with("/ui/") {
            return Err(ApiError::BadRequest(
                "a sign-in needs a code, a verifier and the URL of the page".into(),
            ));
        }

        let busy = |_| ApiError::Unavailable("too many users are signing in; try again".into());

        let party = peer
            .map(|peer| listener::client_network(peer).to_string())
            .unwrap_or_default();

        let _turn = tokio::time::timeout(EXCHANGE_MAX, self.exchanges.take(&party))
            .await
            .map_err(busy)?;

        let [id, code, verifier, redirect] =
            [&*self.registration.client_id, code, verifier, redirect].map(percent::component);

        let mut form = format!(
            "grant_type=authorization_code&code={code}&code_verifier={verifier}&redirect_uri={redirect}"
        );

        let [_, url] = self.endpoints()?;

        let mut request = Request::post(url.as_str())
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header(ACCEPT, "application/json");

        match &self.registration.secret {
            Some(secret) => {
                let credential = STANDARD.encode(format!("{id}:{}", percent::component(secret)));
                request = request.header(AUTHORIZATION, format!("Basic {credential}"));
            }
            None => form += &format!("&client_id={id}"),
        }

        let exchange = async {
            let request = request.body(form.into()).map_err(unanswered)?;
            let answer = self.issuer.https.stream(request).await.map_err(unanswered)?;
            let body = axum::body::Body::new(answer.into_body());

            axum::body::to_bytes(body, ANSWER_BYTES_MAX)
                .await
                .map_err(unanswered)
        };

        let body = tokio::time::timeout(EXCHANGE_MAX, exchange)
            .await
            .map_err(unanswered)??;

        let answer: Tree = serde_json::from_slice(&body).map_err(unanswered)?;

        let token = answer["id_token"].as_str().ok_or_else(|| {
            let why = answer["error"].as_str().unwrap_or("its answer has no ID token");
            ApiError::BadRequest(format!("the issuer has refused the sign-in: {why}"))
        })?;

        Ok(json!({"idToken": token}))
    }

    fn endpoints(&self) -> ApiResult<&[String; 2]> {
        let urls = self
            .issuer
            .endpoints
            .get()
            .ok_or_else(|| unanswered("see the log of the server"))?;

        if !urls.iter().all(|url| url.starts_with("https://")) {
            return Err(unanswered(
                "it must publish an authorization_endpoint and a token_endpoint with https",
            ));
        }

        Ok(urls)
    }
}

fn unanswered(why: impl std::fmt::Display) -> ApiError {
    ApiError::Unavailable(format!("cannot use the OpenID Connect issuer: {why}"))
}
