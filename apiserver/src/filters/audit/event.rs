//! Audit events as lines of JSON, `audit.k8s.io/v1`. A [`AuditEventDraft`] holds what is known of a request by
//! reference; each stage serializes it directly into the line, so that an event costs one pass and no copy of
//! its parts.

use super::ObjectIdentity;
use super::policy::{AuditDecision, AuditLevel, AuditStage};
use crate::resources::clock;
use crate::resources::request::info::RequestInfo;
use access::{UserInfo, rbac};
use http::{HeaderValue, Uri};
use jiff::Timestamp;
use json_tree::write_str;
use schema::Tree;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

/// Length at which a user agent is cut off in events.
const USER_AGENT_MAX: usize = 1024;
/// The annotation of an event that lacks a body because of its size.
const TRUNCATED: &str = "audit.k8s.io/truncated";

/// The attributes of a request after authentication.
pub(crate) struct AuditedRequest {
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
pub(crate) struct AuditedResponse<'a> {
    pub(crate) code: u16,
    /// The Status that the response consists of if the request failed.
    pub(crate) status: Option<&'a Tree>,
    pub(crate) request: Option<&'a Tree>,
    pub(crate) response: Option<&'a Tree>,
}

/// The audit record of a request that the policy does not ignore.
pub(crate) struct AuditEventDraft {
    pub(crate) decision: AuditDecision,
    arrival: AuditedRequest,
    impersonated: Option<Arc<UserInfo>>,
    /// Identifies the object in the request body.
    sent: ObjectIdentity,
    /// The generated name of a created object.
    name: Option<Arc<str>>,
    authorization: Option<rbac::AuthorizationDecision>,
    /// Annotations of admission.
    annotations: Vec<(String, String)>,
}

impl AuditEventDraft {
    pub(crate) fn new(arrival: AuditedRequest, decision: AuditDecision) -> Self {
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
    pub(crate) fn set_authorization(&mut self, decision: rbac::AuthorizationDecision) {
        self.authorization = Some(decision);
    }

    /// Records the annotations of admission.
    pub(crate) fn set_annotations(&mut self, annotations: Vec<(String, String)>) {
        self.annotations = annotations;
    }

    /// Records that the response is left out for its size, with the annotation of upstream's truncation.
    pub(crate) fn mark_truncated(&mut self) {
        self.annotations.push((TRUNCATED.to_owned(), "true".to_owned()));
    }

    /// Records which object the request body has, and the generated name of a created object.
    pub(crate) fn set_object(&mut self, sent: ObjectIdentity, name: Option<Arc<str>>) {
        self.sent = sent;
        self.name = name;
    }

    /// Appends the event of a stage to `out`, with a line feed at the end.
    pub(crate) fn write(
        &self,
        stage: AuditStage,
        outcome: Option<&AuditedResponse<'_>>,
        now: Timestamp,
        out: &mut Vec<u8>,
    ) {
        self.write_annotated(stage, outcome, now, &self.annotations, out);
    }

    /// Like [`AuditEventDraft::write`], without the bodies of the request and the response.
    pub(super) fn write_truncated(
        &self,
        stage: AuditStage,
        outcome: &AuditedResponse<'_>,
        now: Timestamp,
        out: &mut Vec<u8>,
    ) {
        let outcome = AuditedResponse {
            request: None,
            response: None,
            ..*outcome
        };

        let mut annotations = self.annotations.clone();
        annotations.retain(|(key, _)| key != TRUNCATED);
        annotations.push((TRUNCATED.to_owned(), "true".to_owned()));

        self.write_annotated(stage, Some(&outcome), now, &annotations, out);
    }

    fn write_annotated(
        &self,
        stage: AuditStage,
        outcome: Option<&AuditedResponse<'_>>,
        now: Timestamp,
        annotations: &[(String, String)],
        out: &mut Vec<u8>,
    ) {
        out.extend_from_slice(br#"{"kind":"Event","apiVersion":"audit.k8s.io/v1","level":""#);
        out.extend_from_slice(self.decision.level.name().as_bytes());
        member(r#"","auditID":"#, text(&self.arrival.audit_id), out);
        out.extend_from_slice(br#","stage":""#);
        out.extend_from_slice(stage.name().as_bytes());
        out.push(b'"');
        self.write_arrival(out);

        if let Some(outcome) = outcome {
            self.write_outcome(outcome, out);
        }

        out.extend_from_slice(br#","requestReceivedTimestamp":""#);
        clock::write_microseconds(self.arrival.at, out);
        out.extend_from_slice(br#"","stageTimestamp":""#);
        clock::write_microseconds(now, out);
        out.push(b'"');

        if let Some(authorization) = &self.authorization {
            out.extend_from_slice(br#","annotations":{"authorization.k8s.io/decision":""#);

            out.extend_from_slice(if authorization.is_allowed() {
                b"allow"
            } else {
                b"forbid"
            });

            member(r#"","authorization.k8s.io/reason":"#, authorization.reason(), out);

            for (key, value) in annotations {
                member(",", key, out);
                member(":", value, out);
            }

            out.push(b'}');
        }

        out.extend_from_slice(b"}\n");
    }

    /// The fields from `requestURI` to `objectRef`.
    fn write_arrival(&self, out: &mut Vec<u8>) {
        let AuditedRequest {
            uri,
            info,
            user,
            sources,
            user_agent,
            ..
        } = &self.arrival;

        let target = uri.path_and_query().map_or("/", |both| both.as_str());

        let target = if uri.query().is_some() {
            super::redact::target(target)
        } else {
            target.into()
        };

        member(r#","requestURI":"#, &target, out);
        member(r#","verb":"#, &info.verb, out);
        out.extend_from_slice(br#","user":"#);
        write_user(user, out);

        if let Some(user) = &self.impersonated {
            out.extend_from_slice(br#","impersonatedUser":"#);
            write_user(user, out);
        }

        out.extend_from_slice(br#","sourceIPs":["#);
        let peer = Some(&sources.peer).filter(|peer| !sources.forwarded.contains(peer));

        for address in sources.forwarded.iter().chain(peer) {
            write_address(*address, out);
            out.push(b',');
        }

        close(b']', out);

        match user_agent.as_ref().map_or("", text) {
            "" => {}
            agent => member(r#","userAgent":"#, &agent[..agent.len().min(USER_AGENT_MAX)], out),
        }

        if info.is_resource && !info.resource.is_empty() {
            self.write_object(out);
        }
    }

    fn write_object(&self, out: &mut Vec<u8>) {
        let info = &self.arrival.info;
        let sent = &self.sent;

        let names = [
            info.name.as_str(),
            self.name.as_deref().unwrap_or_default(),
            &sent.name,
        ];

        member(r#","objectRef":{"resource":"#, &info.resource, out);
        optional(r#","namespace":"#, &info.namespace, out);

        optional(
            r#","name":"#,
            names
                .into_iter()
                .find(|name| !name.is_empty())
                .unwrap_or_default(),
            out,
        );

        optional(r#","uid":"#, &sent.uid, out);
        optional(r#","apiGroup":"#, &info.group, out);
        optional(r#","apiVersion":"#, &info.version, out);
        optional(r#","resourceVersion":"#, &sent.resource_version, out);
        optional(r#","subresource":"#, &info.subresource, out);
        out.push(b'}');
    }

    fn write_outcome(&self, outcome: &AuditedResponse<'_>, out: &mut Vec<u8>) {
        out.extend_from_slice(br#","responseStatus":"#);

        match outcome.status {
            Some(status) => {
                let mut status = status.clone();

                if let Some(status) = status.as_object_mut() {
                    status.retain(|key, _| key != "kind" && key != "apiVersion");
                }

                status.write(out);
            }
            None => {
                out.extend_from_slice(br#"{"metadata":{},"code":"#);
                write_number(outcome.code, out);
                out.push(b'}');
            }
        }

        let bodies = [
            (r#","requestObject":"#, AuditLevel::Request, outcome.request),
            (
                r#","responseObject":"#,
                AuditLevel::RequestResponse,
                outcome.response,
            ),
        ];

        for (start, level, body) in bodies {
            if let Some(body) = body.filter(|_| self.decision.level >= level) {
                out.extend_from_slice(start.as_bytes());

                if self.decision.omit_managed_fields {
                    without_managed_fields(body).write(out);
                } else {
                    body.write(out);
                }
            }
        }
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

    body.get_mut("items")
        .and_then(Tree::as_array_mut)
        .into_iter()
        .flatten()
        .for_each(strip);

    body
}

/// Appends JSON as it is, and then a string. It is inlined, so that the constant part is copied without a call.
#[inline(always)]
fn member(start: &str, value: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(start.as_bytes());
    write_str(value, out);
}

#[inline(always)]
fn optional(start: &str, value: &str, out: &mut Vec<u8>) {
    if !value.is_empty() {
        member(start, value, out);
    }
}

/// Ends a list or a map, each of whose members is followed by a comma.
fn close(bracket: u8, out: &mut Vec<u8>) {
    match out.last_mut() {
        Some(last) if *last == b',' => *last = bracket,
        _ => out.push(bracket),
    }
}

fn write_user(
    UserInfo {
        name,
        uid,
        groups,
        extra,
    }: &UserInfo,
    out: &mut Vec<u8>,
) {
    let write_list = |texts: &[String], out: &mut Vec<u8>| {
        out.push(b'[');

        for text in texts {
            write_str(text, out);
            out.push(b',');
        }

        close(b']', out);
        out.push(b',');
    };

    out.push(b'{');

    for (start, value) in [(r#""username":"#, name), (r#""uid":"#, uid)] {
        if !value.is_empty() {
            member(start, value, out);
            out.push(b',');
        }
    }

    if !groups.is_empty() {
        out.extend_from_slice(br#""groups":"#);
        write_list(groups, out);
    }

    if !extra.is_empty() {
        out.extend_from_slice(br#""extra":{"#);

        for (key, values) in extra {
            write_str(key, out);
            out.push(b':');
            write_list(values, out);
        }

        close(b'}', out);
    }

    close(b'}', out);
}

fn write_address(address: IpAddr, out: &mut Vec<u8>) {
    let write_octets = |address: Ipv4Addr, out: &mut Vec<u8>| {
        for octet in address.octets() {
            write_number(octet.into(), out);
            out.push(b'.');
        }

        out.pop();
    };

    out.push(b'"');

    match address.to_canonical() {
        IpAddr::V4(four) => {
            if address.is_ipv6() {
                out.extend_from_slice(b"::ffff:");
            }

            write_octets(four, out);
        }
        IpAddr::V6(six) if six == Ipv6Addr::LOCALHOST => out.extend_from_slice(b"::1"),
        IpAddr::V6(six) => out.extend_from_slice(six.to_string().as_bytes()),
    }

    out.push(b'"');
}

fn write_number(number: u16, out: &mut Vec<u8>) {
    if number >= 10 {
        write_number(number / 10, out);
    }

    out.push(b'0' + (number % 10) as u8);
}

#[cfg(test)]
mod tests {
    use super::super::policy::AuditPolicy;
    use super::*;
    use json_tree::json;

    fn draft(level: &str, more: &str) -> AuditEventDraft {
        let policy =
            format!("{{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{{level: {level}{more}}}]}}");

        let info = crate::resources::request::info::parse(
            "POST",
            "/apis/apps/v1/namespaces/default/deployments",
            &Default::default(),
        );

        let arrival = AuditedRequest {
            audit_id: HeaderValue::from_static("id"),
            uri: Uri::from_static("/apis/apps/v1/namespaces/default/deployments?x=1"),
            info: Arc::new(info),
            user: Arc::new(UserInfo::authenticated("admin", &["system:masters"])),
            sources: SourceAddresses {
                forwarded: Vec::new(),
                peer: IpAddr::from([127, 0, 0, 1]),
            },
            user_agent: Some(HeaderValue::from_static("kubectl/v1")),
            at: Timestamp::UNIX_EPOCH,
        };

        let policy = AuditPolicy::parse(&policy).expect("a policy");
        let decision = *policy.decide(&arrival.user, &arrival.info);
        AuditEventDraft::new(arrival, decision)
    }

    fn line(
        draft: &AuditEventDraft,
        stage: AuditStage,
        outcome: &AuditedResponse<'_>,
        now: Timestamp,
    ) -> Tree {
        let mut out = Vec::new();
        draft.write(stage, Some(outcome), now, &mut out);
        read(&out)
    }

    fn read(line: &[u8]) -> Tree {
        assert_eq!(line.iter().filter(|byte| **byte == b'\n').count(), 1, "one line");
        serde_json::from_slice(line).expect("JSON")
    }

    #[test]
    fn users_and_addresses_are_written_as_serde_writes_them() {
        let random = raft_store::Env::seeded(1).random;
        let below = |count: usize| random.next() as usize % count;
        let text = || ["", "a", "\"b\",", "\n\\\u{e4}"][below(4)].to_owned();
        let texts = || (0..below(3)).map(|_| text()).collect::<Vec<_>>();

        for _ in 0..1000 {
            let extra = (0..below(3)).map(|_| (text(), texts())).collect();

            let user = UserInfo {
                name: text(),
                uid: text(),
                groups: texts(),
                extra,
            };

            let mut out = Vec::new();
            write_user(&user, &mut out);
            assert_eq!(out, serde_json::to_vec(&user).unwrap(), "{user:?}");
            let four = Ipv4Addr::from_bits(random.next() as u32 >> below(32));
            let six = Ipv6Addr::from_bits(u128::from(random.next()) << below(64));

            for address in [
                IpAddr::V4(four),
                four.to_ipv6_mapped().into(),
                six.into(),
                Ipv6Addr::LOCALHOST.into(),
            ] {
                out.clear();
                write_address(address, &mut out);
                assert_eq!(out, serde_json::to_vec(&address).unwrap(), "{address}");
            }
        }
    }

    #[test]
    fn an_event_has_user_object_outcome_and_times() {
        let mut draft = draft("Metadata", "");
        draft.set_object(ObjectIdentity::default(), Some("web".into()));
        draft.set_authorization(rbac::AuthorizationDecision::Allow(None));
        draft.set_impersonated(Arc::new(UserInfo::new("jane", &[])));

        let outcome = AuditedResponse {
            code: 201,
            request: Some(&json!({"a": 1})),
            ..AuditedResponse::default()
        };

        let now = Timestamp::from_millisecond(1500).expect("a time");

        assert_eq!(
            line(&draft, AuditStage::ResponseComplete, &outcome, now),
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
    fn the_default_policy_records_the_program_of_an_exec_without_its_arguments() {
        let own = "{apiVersion: audit.k8s.io/v1, kind: Policy, rules: [{level: Metadata}]}";
        let mysql = "command=%2Fbin%2Fmysql&command=-pt0p&container=db";

        for (policy, query, expected) in [
            (
                None,
                mysql,
                "command=%2Fbin%2Fmysql&command=REDACTED&container=db",
            ),
            (None, "command=mysql+-pt0p", "command=REDACTED"),
            (Some(own), mysql, mysql),
        ] {
            let mut request = draft("Metadata", "").arrival;
            request.uri = format!("/exec?{query}").parse().unwrap();

            let auditor = crate::filters::audit::Auditor::without_file(policy).unwrap();
            let draft = auditor.begin(request, false).unwrap();
            let outcome = AuditedResponse::default();
            let event = line(
                &draft,
                AuditStage::ResponseComplete,
                &outcome,
                Timestamp::UNIX_EPOCH,
            );

            assert_eq!(event["requestURI"], format!("/exec?{expected}").as_str());
        }
    }

    #[test]
    fn bodies_are_recorded_from_their_level_on() {
        let body = json!({"metadata": {"name": "a", "managedFields": [1]}});

        let outcome = AuditedResponse {
            code: 200,
            request: Some(&body),
            response: Some(&body),
            ..AuditedResponse::default()
        };

        let event = |level: &str, more: &str| {
            line(
                &draft(level, more),
                AuditStage::ResponseComplete,
                &outcome,
                Timestamp::UNIX_EPOCH,
            )
        };

        let request = event("Request", "");

        assert_eq!(
            (&request["requestObject"], &request["responseObject"]),
            (&body, &Tree::Null)
        );

        let both = event("RequestResponse", ", omitManagedFields: true");
        let stripped = json!({"metadata": {"name": "a"}});

        assert_eq!(
            (&both["requestObject"], &both["responseObject"]),
            (&stripped, &stripped)
        );
    }

    #[test]
    fn the_event_of_a_failed_request_has_the_status() {
        let status =
            json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure", "code": 404});

        let outcome = AuditedResponse {
            code: 404,
            status: Some(&status),
            ..AuditedResponse::default()
        };

        let event = line(
            &draft("Metadata", ""),
            AuditStage::Panic,
            &outcome,
            Timestamp::UNIX_EPOCH,
        );

        assert_eq!(
            event["responseStatus"],
            json!({"metadata": {}, "status": "Failure", "code": 404})
        );
    }

    #[test]
    fn source_addresses_are_unique_and_a_refusal_has_a_reason() {
        let mut draft = draft("Metadata", "");
        let peer = IpAddr::from([10, 0, 0, 1]);
        let client = IpAddr::from([192, 0, 2, 7]);

        draft.arrival.sources = SourceAddresses {
            forwarded: vec![client, peer],
            peer,
        };

        draft.set_authorization(rbac::AuthorizationDecision::NoOpinion("RBAC: no".into()));

        let event = line(
            &draft,
            AuditStage::ResponseComplete,
            &AuditedResponse::default(),
            Timestamp::UNIX_EPOCH,
        );

        assert_eq!(event["sourceIPs"], json!(["192.0.2.7", "10.0.0.1"]));

        let annotations =
            json!({"authorization.k8s.io/decision": "forbid", "authorization.k8s.io/reason": "RBAC: no"});

        assert_eq!(event["annotations"], annotations);
    }
}
