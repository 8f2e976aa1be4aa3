//! Impersonation: requests that act as another user.
//!
//! The `Impersonate-…` headers name the user, and the requester needs a permission to impersonate that user. The verb
//! `impersonate` (the legacy mode) allows every request. The constrained modes (`impersonate:user-info`,
//! `impersonate:serviceaccount`, `impersonate:arbitrary-node`, `impersonate:associated-node`) also need a permission
//! for the kind of the request itself. The first mode that allows the request is used. If none does, the response has
//! the error of the mode that the requester used last, or else of the first mode that applies.
//!
//! Upstream: `k8s.io/apiserver/pkg/endpoints/filters/impersonation`.

use std::collections::{BTreeMap, HashMap};

use http::HeaderMap;
use parking_lot::Mutex;
use values::go;
use values::percent;

use crate::chain::AuthorizerChain;
use crate::rbac::{Forbidden, RequestAttributes, forbidden};
use crate::user::{self, UserInfo, groups, users};

const USER: &str = "impersonate-user";
const GROUP: &str = "impersonate-group";
const UID: &str = "impersonate-uid";
const EXTRA_PREFIX: &str = "impersonate-extra-";
const AUTHENTICATION: &str = "authentication.k8s.io";
const NODE_NAME_KEY: &str = "authentication.kubernetes.io/node-name";

/// Maximum number of requesters whose last mode is remembered. Forgetting one only costs additional checks.
const REMEMBERED_MAX: usize = 1024;

/// With at least this many groups or extra values, a constrained mode first checks the permission for all values at
/// once.
const MANY: usize = 4;

/// The headers contain groups, a uid or extra attributes, but no user name. The response is 400.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("requested {requested} without impersonating a user name")]
pub struct MissingUser {
    requested: String,
}

/// Returns the user in the headers. An empty name counts as no name.
pub fn wanted(headers: &HeaderMap) -> Result<Option<UserInfo>, MissingUser> {
    if !headers.keys().any(|name| is_impersonation(name.as_str())) {
        return Ok(None);
    }

    let text = |value: &http::HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let one = |name: &str| headers.get(name).map(text).unwrap_or_default();
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();

    for (name, value) in headers {
        if let Some(key) = name.as_str().strip_prefix(EXTRA_PREFIX) {
            extra.entry(unescape(key)).or_default().push(text(value));
        }
    }

    let groups = headers.get_all(GROUP).iter().map(text).collect();

    let wanted = UserInfo {
        name: one(USER),
        uid: one(UID),
        groups,
        extra,
    };

    if !wanted.name.is_empty() {
        return Ok(Some(wanted));
    }

    if wanted == UserInfo::default() {
        Ok(None)
    } else {
        Err(MissingUser {
            requested: go_literal(&wanted),
        })
    }
}

/// Removes the headers, so that they have no effect on later steps.
pub fn strip(headers: &mut HeaderMap) {
    let names: Vec<http::HeaderName> = headers
        .keys()
        .filter(|name| is_impersonation(name.as_str()))
        .cloned()
        .collect();

    for name in names {
        headers.remove(name);
    }
}

fn is_impersonation(name: &str) -> bool {
    matches!(name, USER | GROUP | UID) || name.starts_with(EXTRA_PREFIX)
}

/// Decodes the percent encoding of an extra attribute's key. A key that is not encoded correctly is used unchanged.
fn unescape(key: &str) -> String {
    let decoded = percent::decode_strict(key, |_| true).ok();

    decoded
        .and_then(|bytes| String::from_utf8(bytes.into_owned()).ok())
        .unwrap_or_else(|| key.to_owned())
}

/// Formats the user like Go's `%#v`.
fn go_literal(user: &UserInfo) -> String {
    let extra: Vec<String> = user
        .extra
        .iter()
        .map(|(key, values)| format!("{}:{}", go::quote(key), go::literal_list(values)))
        .collect();

    let extra = match extra.is_empty() {
        true => "map[string][]string(nil)".to_owned(),
        false => format!("map[string][]string{{{}}}", extra.join(", ")),
    };

    format!(
        "&user.DefaultInfo{{Name:{}, UID:{}, Groups:{}, Extra:{extra}}}",
        go::quote(&user.name),
        go::quote(&user.uid),
        go::literal_list(&user.groups),
    )
}

/// The modes of impersonation, from the most specific one on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ImpersonationMode {
    AssociatedNode,
    ArbitraryNode,
    ServiceAccount,
    UserInfo,
    Legacy,
}

const MODES: [ImpersonationMode; 5] = [
    ImpersonationMode::AssociatedNode,
    ImpersonationMode::ArbitraryNode,
    ImpersonationMode::ServiceAccount,
    ImpersonationMode::UserInfo,
    ImpersonationMode::Legacy,
];

/// Checks the permission to impersonate, and remembers the mode that each requester used last.
#[derive(Default)]
pub struct Impersonation {
    last: Mutex<HashMap<String, ImpersonationMode>>,
}

impl Impersonation {
    /// Returns the user that `requester` acts as for `request`, or the reason why this is not allowed.
    pub fn impersonate(
        &self,
        authorizer: &AuthorizerChain<'_>,
        requester: &UserInfo,
        wanted: &UserInfo,
        request: &RequestAttributes,
    ) -> Result<UserInfo, Forbidden> {
        let last = self.last.lock().get(&requester.name).copied();

        let others = MODES.into_iter().filter(|mode| Some(*mode) != last);
        let mut refusal = None;

        for mode in last.into_iter().chain(others) {
            let attempt = ImpersonationAttempt {
                authorizer,
                requester,
                wanted,
                mode,
            };

            match attempt.run(request) {
                None => {}
                Some(Ok(user)) => {
                    self.remember(requester, mode);
                    return Ok(user);
                }
                Some(Err(forbidden)) => refusal = refusal.or(Some(forbidden)),
            }
        }

        Err(refusal.expect("the legacy mode applies to every request"))
    }

    fn remember(&self, requester: &UserInfo, mode: ImpersonationMode) {
        let mut last = self.last.lock();

        if last.len() >= REMEMBERED_MAX && !last.contains_key(&requester.name) {
            last.clear();
        }

        last.insert(requester.name.clone(), mode);
    }
}

impl ImpersonationMode {
    fn name(self) -> &'static str {
        match self {
            ImpersonationMode::AssociatedNode => "associated-node",
            ImpersonationMode::ArbitraryNode => "arbitrary-node",
            ImpersonationMode::ServiceAccount => "serviceaccount",
            ImpersonationMode::UserInfo => "user-info",
            ImpersonationMode::Legacy => "",
        }
    }

    /// Returns whether the mode can impersonate this user. Only the user-info and the legacy mode accept more than a
    /// name.
    fn applies(self, requester: &UserInfo, wanted: &UserInfo) -> bool {
        let only_name = wanted.uid.is_empty() && wanted.groups.is_empty() && wanted.extra.is_empty();
        let node = node_of(&wanted.name);
        let is_account = wanted.as_service_account().is_some();

        match self {
            ImpersonationMode::AssociatedNode => {
                only_name && node.is_some() && associated_node(requester) == node
            }
            ImpersonationMode::ArbitraryNode => only_name && node.is_some(),
            ImpersonationMode::ServiceAccount => only_name && is_account,
            ImpersonationMode::UserInfo => node.is_none() && !is_account,
            ImpersonationMode::Legacy => true,
        }
    }
}

fn node_of(username: &str) -> Option<&str> {
    user::node_name(username).filter(|name| user::is_dns_subdomain(name))
}

/// Returns the node that a service account's token is bound to.
fn associated_node(requester: &UserInfo) -> Option<&str> {
    requester.as_service_account()?;

    match requester.extra.get(NODE_NAME_KEY).map(Vec::as_slice) {
        Some([node]) => Some(node),
        _ => None,
    }
}

struct ImpersonationAttempt<'a> {
    authorizer: &'a AuthorizerChain<'a>,
    requester: &'a UserInfo,
    wanted: &'a UserInfo,
    mode: ImpersonationMode,
}

impl ImpersonationAttempt<'_> {
    /// Returns `None` if the mode does not apply.
    fn run(&self, request: &RequestAttributes) -> Option<Result<UserInfo, Forbidden>> {
        self.mode
            .applies(self.requester, self.wanted)
            .then(|| self.check(request))
    }

    fn is_narrow(&self) -> bool {
        self.mode != ImpersonationMode::Legacy
    }

    fn check(&self, request: &RequestAttributes) -> Result<UserInfo, Forbidden> {
        if self.is_narrow() {
            let verb = format!("impersonate-on:{}:{}", self.mode.name(), request.verb);

            self.ask(&RequestAttributes {
                verb,
                ..request.clone()
            })?;
        }

        let mut user = self.wanted.clone();
        self.check_name(&mut user)?;

        if !self.wanted.uid.is_empty() {
            self.ask(&self.right(AUTHENTICATION, "uids").named(&self.wanted.uid))?;
        }

        self.check_groups()?;
        self.check_extra()?;

        if user.name == users::ANONYMOUS {
            if !user.in_group(groups::UNAUTHENTICATED) {
                user.groups.push(groups::UNAUTHENTICATED.to_owned());
            }
        } else if !user.in_group(groups::UNAUTHENTICATED) {
            user.mark_authenticated();
        }

        Ok(user)
    }

    /// Checks the permission for the user name. Service accounts have fixed groups, and so have nodes in a constrained
    /// mode.
    fn check_name(&self, user: &mut UserInfo) -> Result<(), Forbidden> {
        let group = self.user_group();

        if let Some((namespace, name)) = self.wanted.as_service_account() {
            if self.wanted.groups.is_empty() {
                user.groups = user::service_account_groups(namespace).into();
            }

            return self.ask(
                &self
                    .right(group, "serviceaccounts")
                    .in_namespace(namespace)
                    .named(name),
            );
        }

        match node_of(&self.wanted.name).filter(|_| self.is_narrow()) {
            Some(node) => {
                user.groups = vec![groups::NODES.to_owned()];

                // The permission to impersonate the own node has no node name: it is granted for all nodes at once.
                let name = if self.mode == ImpersonationMode::AssociatedNode {
                    "*"
                } else {
                    node
                };

                self.ask(&self.right(group, "nodes").named(name))
            }
            None => self.ask(&self.right(group, "users").named(&self.wanted.name)),
        }
    }

    fn check_groups(&self) -> Result<(), Forbidden> {
        let wanted = &self.wanted.groups;
        let right = self.right(self.user_group(), "groups");

        if self.is_narrow() && wanted.iter().any(String::is_empty) {
            return Err(self.refuse(&right, "impersonating the empty string group is not allowed"));
        }

        if self.is_narrow() && self.wanted.is_privileged() {
            let right = right.named(groups::MASTERS);
            return Err(self.refuse(&right, "impersonating the system:masters group is not allowed"));
        }

        if self.is_narrow() && wanted.len() >= MANY && self.ask(&right.clone().named("*")).is_ok() {
            return Ok(());
        }

        wanted
            .iter()
            .try_for_each(|group| self.ask(&right.clone().named(group)))
    }

    fn check_extra(&self) -> Result<(), Forbidden> {
        let wanted = &self.wanted.extra;
        let right = self.right(AUTHENTICATION, "userextras");

        if self.is_narrow() {
            if let Some(why) = wanted.iter().find_map(|(key, values)| extra_fault(key, values)) {
                return Err(self.refuse(&right, &why));
            }

            let count: usize = wanted.values().map(Vec::len).sum();

            if count >= MANY && self.ask(&right.clone().subresource("*").named("*")).is_ok() {
                return Ok(());
            }
        }

        let values = wanted
            .iter()
            .flat_map(|(key, values)| values.iter().map(move |value| (key, value)));

        values
            .into_iter()
            .try_for_each(|(key, value)| self.ask(&right.clone().subresource(key).named(value)))
    }

    /// Returns the API group of the resources `users`, `groups`, `nodes` and `serviceaccounts`, which is the core group
    /// in the legacy mode.
    fn user_group(&self) -> &'static str {
        if self.is_narrow() { AUTHENTICATION } else { "" }
    }

    fn right(&self, group: &str, resource: &str) -> RequestAttributes {
        let verb = match self.mode {
            ImpersonationMode::Legacy => "impersonate".to_owned(),
            mode => format!("impersonate:{}", mode.name()),
        };

        RequestAttributes::resource(&verb, group, resource)
    }

    fn ask(&self, right: &RequestAttributes) -> Result<(), Forbidden> {
        self.authorizer.check(self.requester, right)
    }

    fn refuse(&self, right: &RequestAttributes, why: &str) -> Forbidden {
        forbidden(self.requester, right, why)
    }
}

/// Returns what is wrong with an extra attribute in a constrained mode, where keys have the form `DOMAIN/NAME`.
fn extra_fault(key: &str, values: &[String]) -> Option<String> {
    let is_prefixed = key
        .split_once('/')
        .is_some_and(|(domain, path)| user::is_dns_subdomain(domain) && !path.is_empty());

    if key.is_empty() {
        return Some("impersonating the empty string key in extra is not allowed".to_owned());
    }

    if !is_prefixed {
        let value = go::quote(key);

        return Some(format!(
            "impersonating an invalid key in extra is not allowed: extra.key: Invalid value: {value}: \
             must be a domain-prefixed path (such as \"acme.io/foo\")"
        ));
    }

    let has_empty = values.iter().any(String::is_empty);
    has_empty.then(|| "impersonating the empty string value in extra is not allowed".to_owned())
}
