//! Encodes a message in the form that a receiver accepts. Pure.

use apiserver::receivers::Format;
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};

use super::plan::{Alert, Message};

/// The name of the alert of `kontiki notify test`.
pub(super) const TEST: &str = "NotificationTest";
/// Alertmanager resolves an alert that is not repeated within this time. A cluster that dies must not look repaired.
const VALID: SignedDuration = SignedDuration::from_hours(24);
const TEST_VALID: SignedDuration = SignedDuration::from_mins(5);
/// A resolution ends its alert this long ago. Alertmanager would ignore an end that its own clock has not reached.
const SKEW: SignedDuration = SignedDuration::from_mins(1);
/// ntfy turns a message of more than 4,096 bytes into an attachment.
const TEXT_BYTES_MAX: usize = 3800;

/// The content of a request.
pub(super) struct Encoded {
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) body: String,
}

pub(super) fn word(format: Format) -> &'static str {
    match format {
        Format::Alertmanager => "alertmanager",
        Format::Slack => "slack",
        Format::Ntfy => "ntfy",
        Format::Json => "json",
    }
}

pub(super) fn encode(format: Format, cluster: &str, message: &Message, now: Timestamp) -> Encoded {
    let title = format!("Kontiki cluster {cluster}");
    // These three characters begin links and mentions in Slack, and findings contain what users wrote.
    let chat = || {
        format!("{title}\n{}", text(message)).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
    };
    let document = match format {
        Format::Alertmanager => alerts(cluster, message, now),
        Format::Slack => json!({"text": chat()}),
        Format::Json => {
            let finding = |alert: &Alert| {
                let mut finding = json!(alert);
                finding["fix"] = json!(alert.fix);
                finding
            };
            let new: Value = message.new.iter().map(finding).collect();
            json!({"text": chat(), "cluster": cluster, "new": new, "resolved": message.resolved})
        }
        Format::Ntfy => {
            let has = |severity: &str| message.new.iter().any(|alert| alert.id.severity == severity);
            let priority = if has("critical") {
                "5"
            } else if has("warning") {
                "4"
            } else {
                "3"
            };
            let plain = "text/plain; charset=utf-8".to_owned();
            let headers = vec![("content-type", plain), ("title", title), ("priority", priority.to_owned())];
            return Encoded { headers, body: text(message) };
        }
    };
    Encoded { headers: vec![("content-type", "application/json".to_owned())], body: document.to_string() }
}

/// Alertmanager forgets its alerts when it restarts, so it gets the lasting ones too.
fn alerts(cluster: &str, message: &Message, now: Timestamp) -> Value {
    let alert = |Alert { id, what, fix, since }: &Alert, end: Timestamp| {
        let mut labels =
            json!({"alertname": id.name, "severity": id.severity, "cluster": cluster, "job": "kontiki"});
        if !id.subject.is_empty() {
            labels["subject"] = json!(id.subject);
        }
        // The clock of the server that has found it may have been ahead.
        let (start, annotations) = (now.min(*since), json!({"summary": what, "description": fix}));
        json!({"labels": labels, "annotations": annotations, "startsAt": start, "endsAt": end})
    };
    let firing = message.new.iter().chain(&message.lasting);
    let firing = firing.map(|one| alert(one, now + if one.id.name == TEST { TEST_VALID } else { VALID }));
    firing
        .chain(message.resolved.iter().map(|one| alert(one, (now - SKEW).max(now.min(one.since)))))
        .collect()
}

/// The worst findings come first.
fn text(message: &Message) -> String {
    let mut new = Vec::from_iter(&message.new);
    new.sort_by_key(|alert| (alert.id.severity != "critical", alert.id.severity != "warning"));
    let line = |text: &str| text.replace(char::is_control, " ");
    let new = new.into_iter().map(|Alert { id, what, fix, .. }| {
        format!("{} {}: {}\n  next: {}\n", id.severity, id.name, line(what), line(fix))
    });
    let resolved = message.resolved.iter().filter(|alert| !message.continues(&alert.id));
    let resolved = resolved.map(|Alert { id, what, .. }| format!("resolved {}: {}\n", id.name, line(what)));
    let (mut text, mut left_out) = (String::new(), 0);
    for entry in new.chain(resolved) {
        match left_out == 0 && text.len() + entry.len() <= TEXT_BYTES_MAX {
            true => text += &entry,
            false => left_out += 1,
        }
    }
    if left_out > 0 {
        text += &format!("and {left_out} more; kontiki status lists the present findings");
    }
    text.trim_end().to_owned()
}

/// Whether a receiver other than Alertmanager would be told anything.
pub(super) fn has_text(message: &Message) -> bool {
    !text(message).is_empty()
}

#[cfg(test)]
mod tests {
    use super::super::plan::Id;
    use super::*;

    fn alert(name: &str, severity: &str, what: &str) -> Alert {
        let id = Id { name: name.into(), subject: "server/a".into(), severity: severity.into() };
        Alert::new(id, what, "do this", Timestamp::UNIX_EPOCH)
    }

    fn encoded(format: Format, message: &Message) -> Encoded {
        encode(format, "shop", message, Timestamp::UNIX_EPOCH + SignedDuration::from_hours(1))
    }

    #[test]
    fn the_texts_of_users_stay_text_in_a_chat() {
        let message =
            Message { new: vec![alert("A", "warning", "<!channel> &\nresolved B")], ..Message::default() };
        let text = "Kontiki cluster shop\nwarning A: &lt;!channel&gt; &amp; resolved B\n  next: do this";
        assert_eq!(encoded(Format::Slack, &message).body, json!({"text": text}).to_string());
    }

    #[test]
    fn a_finding_that_gets_worse_is_not_called_resolved() {
        let (new, resolved) = (vec![alert("A", "critical", "full")], vec![alert("A", "warning", "low")]);
        let message = Message { new, resolved, lasting: vec![alert("B", "warning", "old")] };
        assert_eq!(encoded(Format::Ntfy, &message).body, "critical A: full\n  next: do this");
        let alerts: Value = serde_json::from_str(&encoded(Format::Alertmanager, &message).body).unwrap();
        let ends: Vec<_> = alerts.as_array().unwrap().iter().map(|alert| alert["endsAt"].clone()).collect();
        assert_eq!(ends, ["1970-01-02T01:00:00Z", "1970-01-02T01:00:00Z", "1970-01-01T00:59:00Z"]);
    }

    #[test]
    fn a_long_message_keeps_its_worst_finding_and_fits_ntfy() {
        let mut new = vec![alert("A", "warning", &"ü".repeat(900)); 30];
        new.push(alert("B", "critical", "full"));
        let Encoded { headers, body } = encoded(Format::Ntfy, &Message { new, ..Message::default() });
        assert!(
            body.len() < 4096 && body.starts_with("critical B") && body.contains("and 26 more"),
            "{body}"
        );
        assert!(headers.contains(&("priority", "5".to_owned())));
    }
}
