//! The URLs of redirects, and the URL that a backend gets.

use http::header::HOST;
use http::{HeaderValue, Uri};
use values::percent::{self, AsciiSet};

use super::RoutedRequest;
use crate::proxy::edit;
use crate::proxy::refusal::{INVALID, NO_BACKEND, ProxyRefusal, TOO_LONG};
use crate::template;

const METHOD: &AsciiSet = &percent::keeping(b"-_");
/// A group is a part of a path, which is already encoded.
const GROUP_IN_QUERY: &AsciiSet = &percent::keeping(b"-._~/%");

impl RoutedRequest<'_, '_> {
    pub(super) fn redirection(&self) -> Result<Option<(u16, String)>, ProxyRefusal> {
        if let Some(target) = &self.rule.config.redirect {
            let origin = edit::origin(target, (self.client.scheme(), self.host, self.session.address.1));
            let url = origin + &edit::replaced(target, self.routed.matched(), &self.head.uri);
            return Ok(Some((target.status_code.unwrap_or(302), url)));
        }

        let root = self.rule.config.app_root.as_ref().map(|path| (302, path));

        let moved = self
            .rule
            .policy
            .config
            .redirect
            .as_ref()
            .map(|(status, url)| (*status, url));

        let Some((status, url)) = root.or(moved) else {
            return Ok(None);
        };

        // A path that a client has made begin with `//` would name another host.
        let url = self.expand(url)?;

        Ok(Some((
            status,
            if url.starts_with('/') {
                self.expand("$scheme://$http_host")? + &url
            } else {
                url
            },
        )))
    }

    pub(super) fn rewrite(&mut self) -> Result<(), ProxyRefusal> {
        let rule = &self.rule.config;
        let policy = &self.rule.policy.config;
        let header = |text: String| HeaderValue::try_from(text).map_err(|_| NO_BACKEND);

        if let Some(prefix) = &policy.forwarded_prefix {
            let prefix = header(self.expand(prefix)?)?;
            self.head.headers.insert("x-forwarded-prefix", prefix);
        }

        let mut host = policy.host.as_ref().map(|host| self.expand(host)).transpose()?;

        if let Some(target) = policy.rewrite.as_ref().filter(|_| !rule.keeps_path) {
            self.head.uri = self.rewritten(target)?;
        }

        if let Some(target) = &rule.rewrite {
            self.head.uri = edit::replaced(target, self.routed.matched(), &self.head.uri)
                .parse()
                .map_err(|_| NO_BACKEND)?;

            host.clone_from(&target.hostname);
        }

        if let Some(host) = host {
            self.head.headers.insert(HOST, header(host)?);
        }

        edit::apply(&rule.request_headers, &mut self.head.headers);
        Ok(())
    }

    /// As in nginx, the query of the request follows that of the target, unless the target ends with `?`.
    fn rewritten(&self, target: &str) -> Result<Uri, ProxyRefusal> {
        if self.routed.lacks_groups() {
            return Err(INVALID);
        }

        let mut url = self.expand(target.trim_end_matches('?'))?;
        url.insert_str(0, if url.starts_with('/') { "" } else { "/" });

        if let Some(query) = self.head.uri.query().filter(|_| !target.ends_with('?')) {
            url.extend([if url.contains('?') { "&" } else { "?" }, query]);
        }

        // A group can complete a `..` that leaves the folder of the target.
        url.parse()
            .ok()
            .filter(|uri: &Uri| !edit::climbs(uri.path()))
            .ok_or(INVALID)
    }

    /// Replaces the variables of a template. The parts of a path keep their escapes, and cannot add parameters to a query.
    pub(super) fn expand(&self, text: &str) -> Result<String, ProxyRefusal> {
        let uri = &self.head.uri;
        let path = edit::merged(self.head.uri.path());

        let expanded = template::expand(text, |name, out| match name {
            "args" => out.push_str(uri.query().unwrap_or_default()),
            "is_args" => out.extend(uri.query().map(|_| '?')),
            "host" => out.push_str(self.host),
            "http_host" | "best_http_host" => {
                out.extend(self.head.headers.get(HOST).and_then(|host| host.to_str().ok()))
            }
            "scheme" | "pass_access_scheme" => out.push_str(self.client.scheme()),
            "request_method" => percent::push(out, self.head.method.as_str(), METHOD),
            "request_uri" => out.push_str(&uri.to_string()),
            "escaped_request_uri" => percent::push(out, &uri.to_string(), percent::COMPONENT),
            _ => {
                let group = || self.routed.group(name.parse().ok()?);

                let part = if name == "uri" {
                    &path
                } else {
                    group().unwrap_or_default()
                };

                if out.contains('?') {
                    percent::push(out, part, GROUP_IN_QUERY)
                } else {
                    out.push_str(part)
                }
            }
        });

        expanded.ok_or(TOO_LONG)
    }
}
