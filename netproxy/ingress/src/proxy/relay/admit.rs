//! The restrictions of a rule: client certificates, rate limits, addresses, passwords and authentication services.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::header::{AUTHORIZATION, CONTENT_LENGTH, EXPECT, SET_COOKIE, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};

use super::{RoutedRequest, forward, head_bytes};
use crate::config::{BasicAuth, ExternalAuth};
use crate::proxy::body::ProxyBody;
use crate::proxy::client_tls::ClientVerifier;
use crate::proxy::edit;
use crate::proxy::limits::RequestPermit;
use crate::proxy::refusal::{
    CERTIFICATE, FORBIDDEN, LIMITED, MISDIRECTED, ProxyRefusal, UNAUTHORIZED, UNDECIDED,
};
use crate::proxy::routing::{PathReadings, SelectedRule};

/// The default of nginx.
const AUTHENTICATION_MAX: Duration = Duration::from_secs(60);

impl RoutedRequest<'_, '_> {
    pub(super) async fn check_certificate(
        &mut self,
        verifier: &Arc<ClientVerifier>,
    ) -> Result<(), ProxyRefusal> {
        // Browsers use a connection for all hosts of its certificate, and open another one after this status.
        let chain = self.session.chain.as_ref().ok_or(MISDIRECTED)?;

        let headers = chain
            .verified_by((self.effort, &self.rule.policy.tenant.name), verifier)
            .await?;

        edit::remove_where(&mut self.head.headers, |name| name.starts_with("ssl-client-"));
        self.head.headers.extend(headers);
        Ok(())
    }

    /// With the mode AllowInsecureFallback, the backend decides about any invalid certificate.
    pub(super) async fn check_certificate_of_port(
        &mut self,
        verifier: &Arc<ClientVerifier>,
    ) -> Result<(), ProxyRefusal> {
        match self.check_certificate(verifier).await {
            Err(CERTIFICATE) if verifier.config.admits_invalid => {
                edit::remove_where(&mut self.head.headers, |name| name.starts_with("ssl-client-"));
                self.head
                    .headers
                    .insert("ssl-client-verify", HeaderValue::from_static("FAILED:invalid"));
                Ok(())
            }
            checked => checked,
        }
    }

    pub(super) async fn admit(&mut self) -> Result<Option<RequestPermit>, ProxyRefusal> {
        let access = &self.rule.policy.config.access;
        let running = self.count()?;

        // Only the authentication service can set these, also if it is not asked.
        for reserved in access.external.iter().flat_map(|auth| &auth.headers) {
            edit::remove_where(&mut self.head.headers, |name| {
                name != "authorization" && edit::is_spelling_of(name, reserved)
            });
        }

        let mut verdict = match access.admits(self.client.address) {
            true => access.allowed.as_ref().map(|_| Ok(())),
            false => Some(Err(FORBIDDEN)),
        };

        let is_open = |verdict: Option<Result<(), ProxyRefusal>>| {
            verdict.is_none_or(|last| last.is_ok() != access.satisfies_any)
        };

        if let Some(auth) = access.basic.as_ref().filter(|_| is_open(verdict)) {
            verdict = Some(self.check_password(auth).await);
        }

        let mut granted = HeaderMap::new();

        if let Some(auth) = access.external.as_ref().filter(|_| is_open(verdict)) {
            let asked = self.check_externally(auth).await.map(|headers| granted = headers);

            // A browser asks for the password only after 401.
            verdict = verdict
                .filter(|earlier| *earlier == Err(UNAUTHORIZED) && asked.is_err())
                .or(Some(asked));
        }

        verdict.transpose()?;

        if access.basic.is_some()
            || access
                .external
                .iter()
                .flat_map(|auth| &auth.headers)
                .any(|name| name == "authorization")
        {
            self.head.headers.remove(AUTHORIZATION);
        }

        self.head.headers.extend(granted);
        self.added.remove(WWW_AUTHENTICATE);
        Ok(running)
    }

    fn count(&self) -> Result<Option<RequestPermit>, ProxyRefusal> {
        let policy = &self.rule.policy;
        let access = &policy.config.access;
        let limiter = &policy.tenant.limiter;
        let client = (policy.number, self.client.address);

        if access.unlimited.contains(self.client.address) {
            return Ok(None);
        }

        if !access.rates.is_empty() && !limiter.admits(client, &access.rates, Instant::now()) {
            return Err(LIMITED);
        }

        access
            .requests_max
            .map(|limit| limiter.begin(client, limit).ok_or(LIMITED))
            .transpose()
    }

    async fn check_password(&mut self, auth: &BasicAuth) -> Result<(), ProxyRefusal> {
        let tenant = &self.rule.policy.tenant;
        let header = self.head.headers.get(AUTHORIZATION);

        let checked = tenant
            .logins
            .check((self.effort, &tenant.name), auth, header)
            .await;

        checked.inspect_err(|_| {
            let challenge = format!(
                "Basic realm=\"{}\"",
                auth.realm.replace('\\', "\\\\").replace('"', "\\\"")
            );

            self.added.extend(
                HeaderValue::try_from(challenge)
                    .ok()
                    .map(|value| (WWW_AUTHENTICATE, value)),
            );
        })
    }

    /// Returns the headers for the backend. The client never sees the body of the service's response.
    async fn check_externally(&mut self, auth: &ExternalAuth) -> Result<HeaderMap, ProxyRefusal> {
        let response = tokio::time::timeout(AUTHENTICATION_MAX, self.ask(auth))
            .await
            .ok()
            .flatten()
            .ok_or(UNDECIDED)?;

        let copy = |name: HeaderName, to: &mut HeaderMap| {
            to.extend(
                response
                    .headers()
                    .get_all(&name)
                    .iter()
                    .map(|value| (name.clone(), value.clone())),
            );
        };

        let verdict = match response.status().as_u16() {
            200..300 => Ok(()),
            401 => Err(UNAUTHORIZED),
            403 => Err(FORBIDDEN),
            _ => return Err(UNDECIDED),
        };

        if verdict.is_ok()
            || auth.always_sets_cookies
            || (verdict == Err(UNAUTHORIZED) && auth.sign_in.is_some())
        {
            copy(SET_COOKIE, &mut self.added);
        }

        copy(WWW_AUTHENTICATE, &mut self.added);
        let mut granted = HeaderMap::new();

        auth.headers
            .iter()
            .filter_map(|name| name.parse().ok())
            .for_each(|name| copy(name, &mut granted));

        verdict.map(|()| granted)
    }

    async fn ask(&self, auth: &ExternalAuth) -> Option<Response<ProxyBody>> {
        let mut head = self.subrequest(auth)?;
        let session = self.session;
        let owner = (&self.rule.policy.tenant.name, self.hold);
        let _charge = self.hold.charge(head_bytes(&head));
        let through = (&*session.proxy, &*session.worker);

        if let Some(backend) = &self.rule.policy.authenticator {
            return forward::send(through, owner, backend, &head, ProxyBody::default()).await;
        }

        let table = &session.proxy.table;
        let place = session.place(self.host);

        let routed = &SelectedRule::find((table, self.effort), place, &head, PathReadings::Literal)
            .await
            .ok()?;

        let rule = &*routed.rule;
        let matched = routed.matched();

        // Another namespace must not decide. Nor must an application that gets all paths and answers each with 200.
        let is_service = rule.policy.namespace == self.rule.policy.namespace
            && !(matched.path.is_empty()
                || rule.config.is_closed
                || rule.policy.config.access.authenticates());

        let backend = rule.backends.first().filter(|_| is_service)?;

        let Self {
            client,
            host,
            effort,
            hold,
            ..
        } = self;

        let added = HeaderMap::new();

        RoutedRequest {
            session,
            client,
            head: &mut head,
            host,
            rule,
            routed,
            effort,
            hold,
            service: "",
            added,
            is_repeated: false,
        }
        .rewrite()
        .ok()?;

        forward::send(through, owner, backend, &head, ProxyBody::default()).await
    }

    /// Services read either the headers of nginx or those of Traefik, so a client can choose none of them.
    fn subrequest(&self, auth: &ExternalAuth) -> Option<Parts> {
        let request = Request::builder()
            .method(auth.method.as_deref().unwrap_or("GET"))
            .uri(self.expand(&auth.path).ok()?);

        let (mut head, ()) = request
            .body(())
            .ok()
            .filter(|request| !edit::climbs(request.uri().path()))?
            .into_parts();

        head.headers = self.head.headers.clone();
        edit::remove_where(&mut head.headers, |name| name == CONTENT_LENGTH || name == EXPECT);

        for (name, template) in [
            (
                "host",
                auth.backend.as_ref().map_or("$http_host", |(_, host)| host),
            ),
            ("x-forwarded-host", "$http_host"),
            (
                "x-auth-request-redirect",
                auth.return_to.as_deref().unwrap_or("$request_uri"),
            ),
            ("x-forwarded-method", "$request_method"),
            ("x-forwarded-uri", "$request_uri"),
            ("x-original-method", "$request_method"),
            ("x-original-uri", "$request_uri"),
            ("x-original-url", "$scheme://$http_host$request_uri"),
            ("x-scheme", "$scheme"),
        ] {
            edit::remove_where(&mut head.headers, |present| edit::is_spelling_of(present, name));

            head.headers.insert(
                HeaderName::try_from(name).ok()?,
                self.expand(template).ok()?.try_into().ok()?,
            );
        }

        Some(head)
    }
}
