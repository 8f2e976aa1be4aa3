//! Builds the AdmissionReview that a webhook gets, and parses its response. Pure.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/webhook/request`.

use crate::handlers::admission::form::{self, ReviewedForm, UnknownFields};
use crate::handlers::admission::json_patch;
use crate::remote::decode_review;
use crate::resources::status::{self, ApiError};
use crate::state::reviewers::ReviewedWrite;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use json_tree::json;
use kinds::tree;
use schema::go::quote;
use schema::{Tree, decode};
use std::collections::BTreeMap;

/// The API group of AdmissionReviews.
const GROUP: &str = "admission.k8s.io";

/// The `request` of an AdmissionReview.
pub(super) fn request(
    write: &ReviewedWrite<'_>,
    form: ReviewedForm<'_>,
    uid: &str,
    object: &Tree,
    old: Option<&Tree>,
) -> Tree {
    let mut request = form::attributes(write, form, object);
    request.insert("uid".to_owned(), json!(uid));
    request.insert("object".to_owned(), form.show(object).into_owned());

    request.insert(
        "oldObject".to_owned(),
        old.map_or(Tree::Null, |old| form.show(old).into_owned()),
    );

    Tree::Object(request)
}

/// The whole review for a request.
pub(super) fn review(version: &str, request: Tree) -> Tree {
    json!({"kind": "AdmissionReview", "apiVersion": format!("{GROUP}/{version}"), "request": request})
}

/// The response in the AdmissionReview that a webhook returns.
#[derive(Debug, Default, PartialEq)]
pub(super) struct AdmissionResponse {
    pub(super) allowed: bool,
    /// The operations of a JSON patch.
    pub(super) patch: Option<Tree>,
    /// The Status of a refusal.
    status: Tree,
    pub(super) warnings: Vec<String>,
    pub(super) annotations: BTreeMap<String, String>,
}

/// Reads the body of an answer. The error is upstream's reason why it is not valid.
pub(super) fn read(
    body: &[u8],
    uid: &str,
    version: &str,
    may_patch: bool,
) -> Result<AdmissionResponse, String> {
    let failed = |why: String| format!("failed to call webhook: {why}");
    let review = decode_review(body, "AdmissionReview", GROUP, version).map_err(failed)?;
    let invalid = |why: &str| format!("received invalid webhook response: {why}");
    let response = review.get("response").filter(|response| response.is_object());
    let response = response.ok_or_else(|| invalid("webhook response was absent"))?;
    let is_strict = version == "v1";
    let got = tree::str_at(response, "uid");

    if is_strict && got != uid {
        return Err(invalid(&format!(
            "expected response.uid={}, got {}",
            quote(uid),
            quote(got)
        )));
    }

    let patch = read_patch(response, is_strict, may_patch)?;

    let warnings = tree::strings_at(response, "warnings")
        .into_iter()
        .map(str::to_owned)
        .collect();

    let annotations = tree::entries_at(response, "auditAnnotations").into_iter();

    Ok(AdmissionResponse {
        allowed: tree::bool_at(response, "allowed").unwrap_or(false),
        patch,
        status: response.get("status").cloned().unwrap_or_default(),
        warnings,
        annotations: annotations
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect(),
    })
}

fn read_patch(response: &Tree, is_strict: bool, may_patch: bool) -> Result<Option<Tree>, String> {
    let invalid = |why: &str| Err(format!("received invalid webhook response: {why}"));
    let text = tree::str_at(response, "patch");
    let patch_type = tree::at(response, "patchType").and_then(Tree::as_str);

    if !may_patch {
        return match (text, patch_type) {
            ("", None) => Ok(None),
            _ if !is_strict => Ok(None),
            ("", _) => invalid("validating webhook may not return response.patchType"),
            _ => invalid("validating webhook may not return response.patch"),
        };
    }

    match (text, patch_type) {
        ("", Some(_)) if is_strict => {
            return invalid("webhook returned response.patchType but not response.patch");
        }
        ("", _) => return Ok(None),
        (_, None) if is_strict => {
            return invalid("webhook returned response.patch but not response.patchType");
        }
        (_, Some(other)) if is_strict && other != "JSONPatch" => {
            // A refusal with such a patch is still a refusal.
            let allowed = tree::bool_at(response, "allowed").unwrap_or(false);

            return if allowed {
                Err(format!("unsupported patch type {}", quote(other)))
            } else {
                Ok(None)
            };
        }
        _ => {}
    }

    let undecodable =
        |why: &dyn std::fmt::Display| format!("received undecodable patch in webhook response: {why}");

    let bytes = STANDARD.decode(text).map_err(|error| undecodable(&error))?;
    let (operations, _) = decode::json(&bytes).map_err(|error| undecodable(&error))?;

    // Go writes a list that was never filled as `null`, and reads that as an empty one.
    if operations.is_null() {
        return Ok(None);
    }

    let Some(list) = operations.as_array() else {
        return Err(undecodable(&"it is not a list of operations"));
    };

    Ok((!list.is_empty()).then_some(operations))
}

impl AdmissionResponse {
    /// The error for a refused write: the Status of the webhook with at least code 400, and a message that names it.
    pub(super) fn refusal(&self, hook: &str) -> ApiError {
        let text = |name: &str| tree::str_at(&self.status, name);
        let denied = format!("admission webhook {} denied the request", quote(hook));

        let message = match (text("message"), text("reason")) {
            ("", "") => format!("{denied} without explanation"),
            ("", why) | (why, _) => format!("{denied}: {why}"),
        };

        let details = tree::at(&self.status, "details")
            .filter(|details| **details != json!(""))
            .cloned();

        ApiError::Refused(Box::new(status::failure(
            self.code(),
            text("reason"),
            &message,
            details,
        )))
    }

    /// The code of the response to a refused write.
    pub(super) fn code(&self) -> u16 {
        let code = tree::int_at(&self.status, "code").unwrap_or_default().max(400);
        u16::try_from(code).unwrap_or(u16::MAX)
    }
}

/// Applies a patch to what the webhook saw, and returns the object of the request.
pub(super) fn patched(form: ReviewedForm<'_>, object: &Tree, operations: &Tree) -> Result<Tree, String> {
    let mut shown = form.show(object).into_owned();
    json_patch::apply(&mut shown, operations).map_err(|failure| failure.text)?;
    form.take_back(shown, object, UnknownFields::Dropped)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(response: Tree, may_patch: bool, expect: Result<AdmissionResponse, &str>) {
        let review =
            json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": response});

        let got = read(review.to_string().as_bytes(), "u", "v1", may_patch);

        assert_eq!(
            got,
            expect.map_err(|why| format!("received invalid webhook response: {why}")),
            "{response}"
        );
    }

    #[test]
    fn answers_are_verified() {
        let allowed = AdmissionResponse {
            allowed: true,
            ..AdmissionResponse::default()
        };

        check(json!({"uid": "u", "allowed": true}), false, Ok(allowed));
        check(json!({"uid": "u"}), false, Ok(AdmissionResponse::default()));
        check(Tree::Null, false, Err("webhook response was absent"));

        check(
            json!({"uid": "x"}),
            false,
            Err("expected response.uid=\"u\", got \"x\""),
        );

        let patch = json!({"uid": "u", "allowed": true, "patch": "W10="});

        check(
            patch.clone(),
            false,
            Err("validating webhook may not return response.patch"),
        );

        check(
            patch,
            true,
            Err("webhook returned response.patch but not response.patchType"),
        );

        let text = read(b"fine by me", "u", "v1", false).expect_err("a text is no review");

        assert!(
            text.contains("json: cannot unmarshal string into Go value"),
            "{text}"
        );

        let empty = json!({"uid": "u", "allowed": true, "patch": "W10=", "patchType": "JSONPatch"});

        check(
            empty,
            true,
            Ok(AdmissionResponse {
                allowed: true,
                ..AdmissionResponse::default()
            }),
        );
    }

    /// The webhook of Knative answers so if it has nothing to change, and every such write failed.
    #[test]
    fn the_patch_null_changes_nothing() {
        let patch = STANDARD.encode("null");
        let response = json!({"uid": "u", "allowed": true, "patch": patch, "patchType": "JSONPatch"});

        let unchanged = AdmissionResponse {
            allowed: true,
            ..AdmissionResponse::default()
        };

        check(response, true, Ok(unchanged));
    }

    #[test]
    fn refusals_name_the_webhook_and_have_an_error_code() {
        let check = |status: Tree, code: u16, message: &str| {
            let refusal = AdmissionResponse {
                status: status.clone(),
                ..AdmissionResponse::default()
            }
            .refusal("w");

            assert_eq!(refusal.code(), code, "{status}");
            let expect = format!("admission webhook \"w\" denied the request{message}");
            assert_eq!(refusal.status()["message"], expect);
        };

        check(Tree::Null, 400, " without explanation");
        check(json!({"code": 200, "message": "fine"}), 400, ": fine");
        check(json!({"code": 409, "reason": "Conflict"}), 409, ": Conflict");
        check(json!({"code": 799, "message": "odd"}), 799, ": odd");
    }
}
