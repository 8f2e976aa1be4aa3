//! Audit events as lines of JSON, `audit.k8s.io/v1`. A [`EventDraft`] holds what is known of a request by
//! reference; each stage serializes it directly into the line, so that an event costs one pass and no copy of
//! its parts.

use super::ObjectIdentity;
use super::policy::{Decision, Level, Stage};
use crate::resources::request::info::RequestInfo;
use access::{UserInfo, rbac};
use http::{HeaderValue, Uri};
use jiff::Timestamp;
use jiff::fmt::temporal::DateTimePrinter;
use mvcc::Key;
use schema::Tree;
use serde::{Serialize, Serializer};
use std::net::IpAddr;
use std::sync::Arc;

/// Timestamps in events have microseconds.
static TIME: DateTimePrinter = DateTimePrinter::new().precision(Some(6));
/// Length at which a user agent is cut off in events.
const USER_AGENT_MAX: usize = 1024;

/// The attributes of a request after authentication.
pub(crate) struct RequestFacts {
    pub(crate) audit_id: HeaderValue,
    pub(crate) uri: Uri,
    pub(crate) info: Arc<RequestInfo>,
    pub(crate) user: Arc<UserInfo>,
    pub(crate) sources: SourceAddresses,
    pub(crate) user_agent: Option<HeaderValue>,
    pub(crate) at: Timestamp,
}

/// The addresses that a request came from.
pub(crate) struct SourceAddresses {
    /// From the headers `X-Forwarded-For` and `X-Real-Ip`.
    pub(crate) forwarded: Vec<IpAddr>,
    /// The peer of the connection.
    pub(crate) peer: IpAddr,
}

/// The response to a request.
#[derive(Default)]
pub(crate) struct ResponseFacts<'a> {
    pub(crate) code: u16,
    /// The Status that the response consists of if the request failed.
    pub(crate) status: Option<&'a Tree>,
    pub(crate) request: Option<&'a Tree>,
    pub(crate) response: Option<&'a Tree>,
}

/// The audit record of a request that the policy does not ignore.
pub(crate) struct EventDraft {
    pub(crate) decision: Decision,
    arrival: RequestFacts,
    impersonated: Option<Arc<UserInfo>>,
    /// Identifies the object in the request body.
    sent: ObjectIdentity,
    /// The generated name of a created object.
    name: Option<Arc<str>>,
    authorization: Option<rbac::Decision>,
    /// Annotations of admission.
    annotations: Vec<(String, String)>,
}

/// `objectRef`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ObjectReference<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    resource: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    namespace: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    uid: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    api_group: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    api_version: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    resource_version: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    subresource: &'a str,
}

/// `annotations`.
#[derive(Serialize)]
struct Annotations<'a> {
    #[serde(rename = "authorization.k8s.io/decision")]
    decision: &'static str,
    #[serde(rename = "authorization.k8s.io/reason")]
    reason: &'a str,
    #[serde(flatten, serialize_with = "pairs")]
    others: &'a [(String, String)],
}

fn pairs<S: Serializer>(pairs: &&[(String, String)], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_map(pairs.iter().map(|(key, value)| (key, value)))
}

impl EventDraft {
    pub(crate) fn new(arrival: RequestFacts, decision: Decision) -> Self {
        Self {
            decision,
            arrival,
            impersonated: None,
            sent: ObjectIdentity::default(),
            name: None,
            authorization: None,
            annotations: Vec::new(),
        }
    }

    /// When the request was received.
    pub(crate) fn received(&self) -> Timestamp {
        self.arrival.at
    }

    /// The user who has authenticated.
    pub(super) fn user(&self) -> &UserInfo {
        &self.arrival.user
    }

    /// Records that the request is made in the name of `user`.
    pub(crate) fn set_impersonated(&mut self, user: Arc<UserInfo>) {
        self.impersonated = Some(user);
    }

    /// Records the result of authorization.
    pub(crate) fn set_authorization(&mut self, decision: rbac::Decision) {
        self.authorization = Some(decision);
    }

    /// Records the annotations of admission.
    pub(crate) fn set_annotations(&mut self, annotations: Vec<(String, String)>) {
        self.annotations = annotations;
    }

    /// Records that the response is left out for its size, with the annotation of upstream's truncation.
    pub(crate) fn mark_truncated(&mut self) {
        self.annotations.push(("audit.k8s.io/truncated".to_owned(), "true".to_owned()));
    }

    /// Records which object the request body has.
    pub(crate) fn set_sent(&mut self, object: ObjectIdentity) {
        self.sent = object;
    }

    /// Records the generated name of a created object.
    pub(crate) fn set_name(&mut self, key: &Key) {
        self.name = Some(key.name.clone());
    }

    /// Appends the event of a stage to `out`, with a line feed at the end.
    pub(crate) fn write(
        &self,
        stage: Stage,
        outcome: Option<&ResponseFacts<'_>>,
        now: Timestamp,
        out: &mut Vec<u8>,
    ) {
        out.extend_from_slice(b"{\"kind\":\"Event\",\"apiVersion\":\"audit.k8s.io/v1\"");
        member("level", self.decision.level.name(), out);
        member("auditID", text(&self.arrival.audit_id), out);
        member("stage", stage.name(), out);
        self.write_arrival(out);
        if let Some(outcome) = outcome {
            self.write_outcome(outcome, out);
        }
        write_time("requestReceivedTimestamp", self.arrival.at, out);
        write_time("stageTimestamp", now, out);
        if let Some(authorization) = &self.authorization {
            let decision = if authorization.is_allowed() { "allow" } else { "forbid" };
            let (reason, others) = (authorization.reason(), &*self.annotations);
            member("annotations", &Annotations { decision, reason, others }, out);
        }
        out.extend_from_slice(b"}\n");
    }

    /// The fields from `requestURI` to `objectRef`.
    fn write_arrival(&self, out: &mut Vec<u8>) {
        let RequestFacts { uri, info, user, sources, user_agent, .. } = &self.arrival;
        member(
            "requestURI",
            &super::redact::target(uri.path_and_query().map_or("/", |both| both.as_str())),
            out,
        );
        member("verb", &info.verb, out);
        member("user", &**user, out);
        if let Some(user) = &self.impersonated {
            member("impersonatedUser", &**user, out);
        }
        member("sourceIPs", sources, out);
        match user_agent.as_ref().map_or("", text) {
            "" => {}
            agent => member("userAgent", &agent[..agent.len().min(USER_AGENT_MAX)], out),
        }
        if info.is_resource && !info.resource.is_empty() {
            member("objectRef", &self.object(), out);
        }
    }

    fn object(&self) -> ObjectReference<'_> {
        let (info, sent) = (&self.arrival.info, &self.sent);
        let names = [info.name.as_str(), self.name.as_deref().unwrap_or_default(), &sent.name];
        ObjectReference {
            resource: &info.resource,
            namespace: &info.namespace,
            name: names.into_iter().find(|name| !name.is_empty()).unwrap_or_default(),
            uid: &sent.uid,
            api_group: &info.group,
            api_version: &info.version,
            resource_version: &sent.resource_version,
            subresource: &info.subresource,
        }
    }

    fn write_outcome(&self, outcome: &ResponseFacts<'_>, out: &mut Vec<u8>) {
        match outcome.status {
            Some(status) => {
                let mut status = status.clone();
                if let Some(status) = status.as_object_mut() {
                    status.retain(|key, _| key != "kind" && key != "apiVersion");
                }
                member("responseStatus", &status, out);
            }
            None => {
                out.extend_from_slice(b",\"responseStatus\":{\"metadata\":{}");
                member("code", &outcome.code, out);
                out.push(b'}');
            }
        }
        let bodies = [
            ("requestObject", Level::Request, outcome.request),
            ("responseObject", Level::RequestResponse, outcome.response),
        ];
        for (name, level, body) in bodies {
            if let Some(body) = body.filter(|_| self.decision.level >= level) {
                if self.decision.omit_managed_fields {
                    member(name, &without_managed_fields(body), out);
                } else {
                    member(name, body, out);
                }
            }
        }
    }
}

impl Serialize for SourceAddresses {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let peer = Some(&self.peer).filter(|peer| !self.forwarded.contains(peer));
        serializer.collect_seq(self.forwarded.iter().chain(peer))
    }
}

/// The value of a header if it is visible ASCII, otherwise the empty text.
fn text(value: &HeaderValue) -> &str {
    value.to_str().unwrap_or_default()
}

/// Removes `managedFields` from an object or from each item of a list.
fn without_managed_fields(body: &Tree) -> Tree {
    let mut body = body.clone();
    let strip = |object: &mut Tree| {
        if let Some(Tree::Object(metadata)) = object.get_mut("metadata") {
            metadata.remove("managedFields");
        }
    };
    strip(&mut body);
    body.get_mut("items").and_then(Tree::as_array_mut).into_iter().flatten().for_each(strip);
    body
}

fn member<T: Serialize + ?Sized>(name: &str, value: &T, out: &mut Vec<u8>) {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":");
    serde_json::to_writer(&mut *out, value).expect("serializing into memory does not fail");
}

fn write_time(name: &str, time: Timestamp, out: &mut Vec<u8>) {
    out.extend_from_slice(b",\"");
    out.extend_from_slice(name.as_bytes());
    out.extend_from_slice(b"\":\"");
    TIME.print_timestamp(&time, &mut *out).expect("writing to a vector does not fail");
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use super::super::policy::Policy;
    use super::*;
    use json_tree::json;

    fn draft(level: &str, more: &str) -> EventDraft {
        let policy =
            format!("{{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{{level: {level}{more}}}]}}");
        let info = RequestInfo {
            is_resource: true,
            verb: "create".into(),
            namespace: "default".into(),
            group: "apps".into(),
            version: "v1".into(),
            resource: "deployments".into(),
            ..RequestInfo::default()
        };
        let arrival = RequestFacts {
            audit_id: HeaderValue::from_static("id"),
            uri: Uri::from_static("/apis/apps/v1/namespaces/default/deployments?x=1"),
            info: Arc::new(info),
            user: Arc::new(UserInfo::authenticated("admin", &["system:masters"])),
            sources: SourceAddresses { forwarded: Vec::new(), peer: IpAddr::from([127, 0, 0, 1]) },
            user_agent: Some(HeaderValue::from_static("kubectl/v1")),
            at: Timestamp::UNIX_EPOCH,
        };
        let policy = Policy::parse(&policy).expect("a policy");
        let decision = *policy.decide(&arrival.user, &arrival.info);
        EventDraft::new(arrival, decision)
    }

    fn line(draft: &EventDraft, stage: Stage, outcome: &ResponseFacts<'_>, now: Timestamp) -> Tree {
        let mut out = Vec::new();
        draft.write(stage, Some(outcome), now, &mut out);
        read(&out)
    }

    fn read(line: &[u8]) -> Tree {
        assert_eq!(line.iter().filter(|byte| **byte == b'\n').count(), 1, "one line");
        serde_json::from_slice(line).expect("JSON")
    }

    #[test]
    fn an_event_has_user_object_outcome_and_times() {
        let mut draft = draft("Metadata", "");
        draft.set_name(&Key::new("deployments.apps", "default", "web"));
        draft.set_authorization(rbac::Decision::Allow(None));
        draft.set_impersonated(Arc::new(UserInfo::new("jane", &[])));
        let outcome =
            ResponseFacts { code: 201, request: Some(&json!({"a": 1})), ..ResponseFacts::default() };
        let now = Timestamp::from_millisecond(1500).expect("a time");
        assert_eq!(
            line(&draft, Stage::ResponseComplete, &outcome, now),
            json!({
                "kind": "Event", "apiVersion": "audit.k8s.io/v1", "level": "Metadata", "auditID": "id",
                "stage": "ResponseComplete", "requestURI": "/apis/apps/v1/namespaces/default/deployments?x=1",
                "verb": "create",
                "user": {"username": "admin", "groups": ["system:masters", "system:authenticated"]},
                "impersonatedUser": {"username": "jane"},
                "sourceIPs": ["127.0.0.1"], "userAgent": "kubectl/v1",
                "objectRef": {
                    "resource": "deployments", "namespace": "default", "name": "web", "apiGroup": "apps",
                    "apiVersion": "v1",
                },
                "responseStatus": {"metadata": {}, "code": 201},
                "requestReceivedTimestamp": "1970-01-01T00:00:00.000000Z",
                "stageTimestamp": "1970-01-01T00:00:01.500000Z",
                "annotations": {"authorization.k8s.io/decision": "allow", "authorization.k8s.io/reason": ""},
            })
        );
    }

    #[test]
    fn bodies_are_recorded_from_their_level_on() {
        let body = json!({"metadata": {"name": "a", "managedFields": [1]}});
        let outcome = ResponseFacts {
            code: 200,
            request: Some(&body),
            response: Some(&body),
            ..ResponseFacts::default()
        };
        let event = |level: &str, more: &str| {
            line(&draft(level, more), Stage::ResponseComplete, &outcome, Timestamp::UNIX_EPOCH)
        };
        let request = event("Request", "");
        assert_eq!((&request["requestObject"], &request["responseObject"]), (&body, &Tree::Null));
        let both = event("RequestResponse", ", omitManagedFields: true");
        let stripped = json!({"metadata": {"name": "a"}});
        assert_eq!((&both["requestObject"], &both["responseObject"]), (&stripped, &stripped));
    }

    #[test]
    fn the_event_of_a_failed_request_has_the_status() {
        let status =
            json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "code": 404});
        let outcome = ResponseFacts { code: 404, status: Some(&status), ..ResponseFacts::default() };
        let event = line(&draft("Metadata", ""), Stage::Panic, &outcome, Timestamp::UNIX_EPOCH);
        assert_eq!(event["responseStatus"], json!({"metadata": {}, "status": "Failure", "code": 404}));
    }

    #[test]
    fn source_addresses_are_unique_and_a_refusal_has_a_reason() {
        let mut draft = draft("Metadata", "");
        let peer = IpAddr::from([10, 0, 0, 1]);
        let client = IpAddr::from([192, 0, 2, 7]);
        draft.arrival.sources = SourceAddresses { forwarded: vec![client, peer], peer };
        draft.set_authorization(rbac::Decision::NoOpinion("RBAC: no".into()));
        let event = line(&draft, Stage::ResponseComplete, &ResponseFacts::default(), Timestamp::UNIX_EPOCH);
        assert_eq!(event["sourceIPs"], json!(["192.0.2.7", "10.0.0.1"]));
        let annotations =
            json!({"authorization.k8s.io/decision": "forbid", "authorization.k8s.io/reason": "RBAC: no"});
        assert_eq!(event["annotations"], annotations);
    }
}
