//! Encodes a message in the form that a receiver accepts. Pure.

use std::collections::BTreeMap;

use apiserver::receivers::NotificationFormat;
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};

use super::plan::{Alert, Notification};
use crate::status::FindingName;

/// The name of the alert of `kontiki notify test`.
pub(super) const TEST: &str = "NotificationTest";
/// Alertmanager resolves an alert that is not repeated within this time. A cluster that dies must not look repaired.
const VALID: SignedDuration = SignedDuration::from_hours(24);
const TEST_VALID: SignedDuration = SignedDuration::from_mins(5);
/// A resolution ends its alert this long ago. Alertmanager would ignore an end that its own clock has not reached.
const SKEW: SignedDuration = SignedDuration::from_mins(1);
/// ntfy turns a message of more than 4,096 bytes into an attachment.
const NTFY_BYTES_MAX: usize = 3800;
/// Discord, which accepts the form of Slack, refuses more than 2,000 characters.
const CHAT_BYTES_MAX: usize = 1900;
/// However often a receiver refuses, a message keeps this length.
const BYTES_MIN: usize = 230;

/// Symptoms with other names are only counted.
const SPELLED_OUT: [FindingName; 5] = [
    FindingName::WorkloadDown,
    FindingName::RolloutStalled,
    FindingName::VolumeLost,
    FindingName::ImageLost,
    FindingName::ServerUnreachable,
];

/// The content of a request.
pub(super) struct EncodedNotification {
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: String,
}

pub(super) fn word(format: NotificationFormat) -> &'static str {
    match format {
        NotificationFormat::Alertmanager => "alertmanager",
        NotificationFormat::Slack => "slack",
        NotificationFormat::Ntfy => "ntfy",
        NotificationFormat::Json => "json",
    }
}

pub(super) fn encode(
    format: NotificationFormat,
    cluster: &str,
    message: &Notification,
    now: Timestamp,
) -> EncodedNotification {
    let title = format!("Kontiki cluster {cluster}");
    let chat = || chat(cluster, message);

    let document = match format {
        NotificationFormat::Alertmanager => alerts(cluster, message, now),
        NotificationFormat::Slack => json!({"text": chat()}),
        NotificationFormat::Json => {
            let finding = |alert: &Alert| {
                let mut finding = json!(alert);
                finding["fix"] = json!(alert.fix);
                finding
            };

            let new: Value = message.new.iter().map(finding).collect();
            json!({"text": chat(), "cluster": cluster, "new": new, "resolved": message.resolved})
        }
        NotificationFormat::Ntfy => {
            let has = |severity: &str| message.new.iter().any(|alert| alert.id.severity == severity);

            let priority = if has("critical") {
                "5"
            } else if has("warning") {
                "4"
            } else {
                "3"
            };

            let plain = "text/plain; charset=utf-8".to_owned();

            let headers = vec![
                ("content-type", plain),
                ("title", title),
                ("priority", priority.to_owned()),
            ];

            return EncodedNotification {
                headers,
                body: cut(text(message), message.bytes_max),
            };
        }
    };

    EncodedNotification {
        headers: vec![("content-type", "application/json".to_owned())],
        body: document.to_string(),
    }
}

/// Alertmanager forgets its alerts when it restarts, so it gets the lasting ones too.
fn alerts(cluster: &str, message: &Notification, now: Timestamp) -> Value {
    let alert = |Alert {
                     id,
                     what,
                     fix,
                     since,
                     cause,
                     ..
                 }: &Alert,
                 end: Timestamp| {
        let mut labels =
            json!({"alertname": id.name, "severity": id.severity, "cluster": cluster, "job": "kontiki"});

        if !id.subject.is_empty() {
            labels["subject"] = json!(id.subject);
        }

        // The clock of the server that has found it may have been ahead.
        let start = now.min(*since);
        let mut annotations = json!({"summary": what, "description": fix});

        if let Some(cause) = cause {
            annotations["cause"] = json!(format!("{} {}", cause.name, cause.subject));
        }

        json!({"labels": labels, "annotations": annotations, "startsAt": start, "endsAt": end})
    };

    let firing = message.new.iter().chain(&message.lasting);
    let firing = firing.map(|one| alert(one, now + if one.id.name == TEST { TEST_VALID } else { VALID }));

    firing
        .chain(
            message
                .resolved
                .iter()
                .map(|one| alert(one, (now - SKEW).max(now.min(one.since)))),
        )
        .collect()
}

/// Leaves what does not fit for the next message. Each refusal halves the limit.
pub(super) fn shorten(message: &mut Notification, format: NotificationFormat, cluster: &str, refusals: u32) {
    let usual = match format {
        NotificationFormat::Alertmanager => return,
        NotificationFormat::Ntfy => NTFY_BYTES_MAX,
        NotificationFormat::Slack | NotificationFormat::Json => CHAT_BYTES_MAX,
    };

    let limit = usual.checked_shr(refusals).unwrap_or(0).max(BYTES_MIN);

    let length = |message: &Notification| {
        if format == NotificationFormat::Ntfy {
            text(message)
        } else {
            chat(cluster, message)
        }
        .len()
    };

    // What only continues as another alert has no text, and must not get one when that is postponed.
    let (silent, spoken) = message
        .resolved
        .iter()
        .cloned()
        .partition(|alert| message.continues(&alert.id));

    message.resolved = spoken;

    while length(message) > limit && message.new.len() + message.resolved.len() > 1 {
        if message.resolved.pop().is_none() {
            message.lasting.extend(message.new.pop());
        }

        message.postponed += 1;
    }

    message.resolved.extend::<Vec<Alert>>(silent);
    message.bytes_max = Some(limit);
}

/// The text for Slack, Mattermost and Discord. Findings contain what users wrote, which must become no link, mention or format.
/// All three leave a block of code alone. The replacements also hold for a chat that does not.
fn chat(cluster: &str, message: &Notification) -> String {
    let escaped = |text: &str| {
        text.replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;")
    };

    let headline = incidents(message).first().map(|((name, subject), _)| {
        let is_plain = subject
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-./".contains(&byte));

        if is_plain && (1..=100).contains(&subject.len()) {
            format!(": {name} `{subject}`")
        } else {
            format!(": {name}")
        }
    });

    let title = escaped(&format!(
        "Kontiki cluster {cluster}{}",
        headline.unwrap_or_default()
    ));

    let body = escaped(&text(message))
        .replace('`', "'")
        .replace("](", "] (")
        .replace('@', "@\u{200b}");

    let room = message
        .bytes_max
        .map(|bytes| bytes.saturating_sub(title.len() + "\n```\n\n```".len()));

    format!("{title}\n```\n{}\n```", cut(body, room))
}

fn cut(mut text: String, bytes_max: Option<usize>) -> String {
    if let Some(limit) = bytes_max.filter(|limit| text.len() > *limit) {
        text.truncate(text.floor_char_boundary(limit.saturating_sub('…'.len_utf8())));
        text.push('…');
    }

    text
}

/// The new alerts by the name and the subject of their cause, which may be one of them.
fn incidents(message: &Notification) -> Vec<((&str, &str), Vec<&Alert>)> {
    let mut incidents: Vec<(_, Vec<&Alert>)> = Vec::new();

    for alert in &message.new {
        let own = (&*alert.id.name, &*alert.id.subject);

        let root = alert
            .cause
            .as_ref()
            .map_or(own, |cause| (&*cause.name, &*cause.subject));

        match incidents.iter_mut().find(|(known, _)| *known == root) {
            Some((_, alerts)) => alerts.push(alert),
            None => incidents.push((root, vec![alert])),
        }
    }

    incidents
}

/// Each cause with its symptoms and the next step, and then what is resolved.
fn text(message: &Notification) -> String {
    let line = |text: &str| text.replace(char::is_control, " ");
    let head = |Alert { id, what, .. }: &Alert| format!("{} {}: {}", id.severity, id.name, line(what));
    let mut lines = Vec::new();

    for ((name, subject), alerts) in incidents(message) {
        let (symptoms, new): (Vec<&Alert>, Vec<&Alert>) =
            alerts.into_iter().partition(|alert| alert.cause.is_some());

        let earlier = message
            .lasting
            .iter()
            .find(|alert| alert.id.name == name && alert.id.subject == subject);

        lines.push(match (new.first(), earlier) {
            (Some(cause), _) => head(cause),
            (None, Some(cause)) => format!("still {name}: {}", line(&cause.what)),
            (None, None) => format!("{name}: {}", line(subject)),
        });

        let mut counted = BTreeMap::<&str, usize>::new();

        for symptom in &symptoms {
            match SPELLED_OUT.iter().any(|name| name.as_str() == symptom.id.name) {
                true => lines.push(format!("  {}", head(symptom))),
                false => *counted.entry(&symptom.id.name).or_default() += 1,
            }
        }

        let counted: Vec<_> = counted
            .iter()
            .map(|(name, count)| format!("{count} {name}"))
            .collect();

        lines.extend((!counted.is_empty()).then(|| format!("  also: {}", counted.join(", "))));
        let has_next_step = |alert: &&Alert| alert.cause.as_ref().is_some_and(|cause| cause.has_next_step);
        let mut steps: Vec<_> = symptoms.iter().copied().filter(has_next_step).collect();
        steps.dedup_by_key(|alert| &alert.fix);

        steps.extend(
            new.first()
                .copied()
                .or(earlier)
                .or(symptoms.first().copied())
                .filter(|_| steps.is_empty()),
        );

        lines.extend(steps.iter().map(|alert| format!("  next: {}", line(&alert.fix))));
    }

    let resolved = message
        .resolved
        .iter()
        .filter(|alert| !message.continues(&alert.id));

    lines.extend(resolved.map(|Alert { id, what, .. }| format!("resolved {}: {}", id.name, line(what))));
    lines.extend((message.postponed > 0).then(|| format!("and {} more, which follow", message.postponed)));
    lines.join("\n")
}

/// Whether a receiver other than Alertmanager would be told anything.
pub(super) fn has_text(message: &Notification) -> bool {
    !text(message).is_empty()
}

#[cfg(test)]
mod tests {
    use super::super::plan::AlertId;
    use super::*;
    use crate::status::FindingCause;

    fn alert(name: &str, severity: &str, what: &str) -> Alert {
        let id = AlertId {
            name: name.into(),
            subject: "server/a".into(),
            severity: severity.into(),
        };

        Alert::new(id, what, "do this", Timestamp::UNIX_EPOCH)
    }

    fn encoded(format: NotificationFormat, message: &Notification) -> EncodedNotification {
        encode(
            format,
            "shop",
            message,
            Timestamp::UNIX_EPOCH + SignedDuration::from_hours(1),
        )
    }

    #[test]
    fn the_texts_of_users_stay_text_in_a_chat() {
        let message = Notification {
            new: vec![alert("A", "warning", "<!channel> &\n``` @all [a](b)")],
            ..Notification::default()
        };

        let text = "Kontiki cluster shop: A `server/a`\n```\nwarning A: &lt;!channel&gt; &amp; ''' @\u{200b}all [a] (b)\n  next: do this\n```";

        assert_eq!(
            encoded(NotificationFormat::Slack, &message).body,
            json!({"text": text}).to_string()
        );
    }

    #[test]
    fn a_finding_that_gets_worse_is_not_called_resolved() {
        let new = vec![alert("A", "critical", "full")];
        let resolved = vec![alert("A", "warning", "low")];

        let message = Notification {
            new,
            resolved,
            lasting: vec![alert("B", "warning", "old")],
            ..Notification::default()
        };

        assert_eq!(
            encoded(NotificationFormat::Ntfy, &message).body,
            "critical A: full\n  next: do this"
        );

        let alerts: Value =
            serde_json::from_str(&encoded(NotificationFormat::Alertmanager, &message).body).unwrap();

        let ends: Vec<_> = alerts
            .as_array()
            .unwrap()
            .iter()
            .map(|alert| alert["endsAt"].clone())
            .collect();

        assert_eq!(
            ends,
            [
                "1970-01-02T01:00:00Z",
                "1970-01-02T01:00:00Z",
                "1970-01-01T00:59:00Z"
            ]
        );
    }

    #[test]
    fn symptoms_follow_their_cause_also_if_that_was_sent_earlier() {
        let symptom = |name: &str, has_next_step| {
            let cause = Some(FindingCause {
                name: "NodeNotReady".into(),
                subject: "server/a".into(),
                has_next_step,
            });

            Alert {
                cause,
                fix: format!("repair {name}"),
                ..alert(name, "warning", "gone")
            }
        };

        let symptoms = vec![
            symptom("WorkloadDown", false),
            symptom("VolumeLost", true),
            symptom("ImageHasOneCopy", false),
        ];

        let cause = vec![alert("NodeNotReady", "warning", "dead")];
        let rest = "\n  warning WorkloadDown: gone\n  warning VolumeLost: gone\n  also: 1 ImageHasOneCopy\n  next: repair VolumeLost";
        let resolved = vec![alert("NodeSilent", "warning", "silent")];

        let together = Notification {
            new: [cause.clone(), symptoms.clone()].concat(),
            resolved,
            ..Notification::default()
        };

        assert_eq!(text(&together), format!("warning NodeNotReady: dead{rest}"));

        let later = Notification {
            new: symptoms,
            lasting: cause,
            ..Notification::default()
        };

        assert_eq!(text(&later), format!("still NodeNotReady: dead{rest}"));
    }

    #[test]
    fn a_long_message_keeps_its_first_findings_and_gets_shorter_with_each_refusal() {
        let of = |number: usize| alert(&format!("A{number}"), "critical", &"ü<".repeat(60));

        for (format, refusals, limit, kept) in [
            (NotificationFormat::Ntfy, 0, 4096, 17),
            (NotificationFormat::Slack, 0, 2000, 4),
            (NotificationFormat::Slack, 99, 230, 1),
        ] {
            let mut message = Notification {
                new: (0..30).map(of).collect(),
                ..Notification::default()
            };

            shorten(&mut message, format, "shop", refusals);
            let EncodedNotification { headers, body } = encoded(format, &message);

            let text = serde_json::from_str::<Value>(&body)
                .map_or(body, |json| json["text"].as_str().unwrap().to_owned());

            assert!(text.len() <= limit && text.contains("critical A0"), "{text}");
            assert_eq!((message.new.len(), message.postponed), (kept, 30 - kept));
            assert!(format != NotificationFormat::Ntfy || headers.contains(&("priority", "5".to_owned())));
        }
    }
}
