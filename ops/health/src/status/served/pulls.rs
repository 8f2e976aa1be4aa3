//! Says in a few words why an image cannot be pulled. The whole message of the runtime stays in the status of the pod. Pure.

use api_objects::images::complete;
use json_tree::Value;
use netproxy::views::text;

/// The reasons of a container that waits for its image.
pub(super) const OF_PULLS: [&str; 6] = [
    "ErrImagePull",
    "ImagePullBackOff",
    "InvalidImageName",
    "ErrImageNeverPull",
    "RegistryUnavailable",
    "SignatureValidationFailed",
];

/// The length of the end of a message that has no known cause. Runtimes put the cause last.
const END_CHARS_MAX: usize = 160;

const OF_ABSENCE: [&str; 4] = [": not found", "manifest unknown", "name unknown", "404 Not Found"];
const OF_REFUSAL: [&str; 5] = [
    "pull access denied",
    "401 Unauthorized",
    "403 Forbidden",
    "no basic auth credentials",
    "authorization failed",
];
const OF_NETWORK: [&str; 6] = [
    "dial tcp",
    "no such host",
    "i/o timeout",
    "connection refused",
    "network is unreachable",
    "proxyconnect",
];

/// Why the container with this status has not got its image.
pub(super) fn failed_pull(container: &Value) -> Option<String> {
    let waiting = &container["state"]["waiting"];
    let reason = text(&waiting["reason"]);

    OF_PULLS
        .contains(&reason)
        .then(|| short_cause(text(&container["image"]), reason, text(&waiting["message"])))
}

fn short_cause(image: &str, reason: &str, message: &str) -> String {
    let full_name = complete(image);
    let registry = full_name.split('/').next().unwrap_or_default();
    let says = |phrases: &[&str]| phrases.iter().any(|phrase| message.contains(phrase));

    match reason {
        "InvalidImageName" => format!("the name of the image {image} is not valid"),
        "ErrImageNeverPull" => format!("the node lacks the image {image}, and imagePullPolicy is Never"),
        _ if says(&["no match for platform"]) => format!("the image {image} is for another platform"),
        _ if says(&OF_ABSENCE) => format!("the image {image} does not exist"),
        _ if says(&OF_REFUSAL) => format!("the image {image} does not exist, or needs a valid pull secret"),
        _ if says(&["429 Too Many Requests", "toomanyrequests"]) => {
            format!("{registry} limits the rate of pulls, and refuses the image {image}")
        }
        _ if says(&["x509:"]) => {
            format!("the node does not trust the certificate of {registry} for the image {image}")
        }
        _ if says(&OF_NETWORK) => format!("the node lacks the image {image}, and cannot reach {registry}"),
        _ => {
            let start = message.char_indices().rev().nth(END_CHARS_MAX);
            let end = start.map_or(message.to_owned(), |(start, _)| format!("…{}", &message[start..]));

            format!("the image {image} cannot be pulled: {end}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_of_a_runtime_becomes_one_clause() {
        for (end, expected) in [
            (
                "docker.io/shop/db:1.5: not found",
                "the image shop/db:1.5 does not exist",
            ),
            (
                "pull access denied, repository does not exist or may require authorization",
                "the image shop/db:1.5 does not exist, or needs a valid pull secret",
            ),
            (
                "no match for platform in manifest: not found",
                "the image shop/db:1.5 is for another platform",
            ),
            (
                "dial tcp: lookup registry-1.docker.io: no such host",
                "the node lacks the image shop/db:1.5, and cannot reach docker.io",
            ),
        ] {
            let message = format!("failed to pull and unpack image: failed to resolve reference: {end}");
            assert_eq!(short_cause("shop/db:1.5", "ErrImagePull", &message), expected);
        }

        let unknown = short_cause(
            "a",
            "ErrImagePull",
            &format!("{}: no space left", "ä".repeat(400)),
        );
        assert!(unknown.ends_with("ä: no space left") && unknown.chars().count() < 200);
    }
}
