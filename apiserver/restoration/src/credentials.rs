//! Keeps revoked tokens invalid. A token is revoked by deleting its service account, or the Secret, pod or node that it is bound
//! to. It names their uids, so it would be valid again if they came back with them.

use api_objects::directories::annotation;
use api_objects::tree::{remove, str_at};
use json_tree::Value;
use mvcc::Key;

use crate::state::{ACCOUNTS, NAMESPACES, NODES, PODS, SECRETS, retain, shown};
use crate::{ObjectDraft, RestorationObstacle, RestorationPlanner, RestorationRequest, RestoreMode};

const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
/// Annotation of a Secret with a token: the uid of its service account. The Secret is deleted if the account has another.
pub(crate) const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
/// Annotation of such a Secret that the controller puts into the token. Without it, the controller would sign the same token again.
const TOKEN_ID: &str = "kontiki.local/token-id";

pub(crate) const NEW_TOKEN: &str =
    "gets a new token, and the earlier one stays invalid; give the new one to its users";

/// The entries of such a Secret that the servers write, by the map that has them.
const OF_TOKEN: [(&str, &str); 6] = [
    ("data", "token"),
    ("data", "ca.crt"),
    ("metadata.annotations", ACCOUNT_UID),
    ("metadata.annotations", TOKEN_ID),
    ("metadata.labels", "kubernetes.io/legacy-token-last-used"),
    ("metadata.labels", "kubernetes.io/legacy-token-invalid-since"),
];

/// Whether an object is a Secret with the token of a service account.
pub(crate) fn is_token(key: &Key, object: &Value) -> bool {
    &*key.resource == SECRETS && object["type"] == "kubernetes.io/service-account-token"
}

/// Removes the token of a service account from its Secret, so that the controller signs another. Returns whether there was one.
pub fn forget_token(key: &Key, object: &mut Value) -> bool {
    let had_one = is_token(key, object) && remove(object, "data.token").is_some();

    if had_one {
        remove(object, "immutable");
    }

    had_one
}

/// Makes the controller sign a token for a Secret that differs from all earlier ones.
pub(crate) fn ask_for_token(secret: &mut Value, id: String) {
    for (path, name) in OF_TOKEN {
        retain(secret, path, |entry| entry != name);
    }

    remove(secret, "immutable");
    secret["metadata"]["annotations"][TOKEN_ID] = id.into();
}

fn account(key: &Key, secret: &Value) -> Key {
    Key::new(
        ACCOUNTS,
        key.namespace.clone(),
        annotation(secret, ACCOUNT_NAME).unwrap_or_default(),
    )
}

impl RestorationPlanner<'_> {
    /// Chooses the uids of the restored objects that tokens can be bound to.
    pub(crate) fn choose_uids(&mut self) {
        let RestorationRequest {
            now,
            then,
            mode,
            new_uid,
            ..
        } = self.request;

        for key in self.written() {
            if mode != RestoreMode::Restore || now.uid(&key) == then.uid(&key) {
                continue;
            }

            let has_same_type = || {
                now.get(&key)
                    .zip(then.get(&key))
                    .is_some_and(|(a, b)| a["type"] == b["type"])
            };

            let uid = match (&*key.resource, now.uid(&key)) {
                (ACCOUNTS, Some(present)) => present.to_owned(),
                (SECRETS, Some(present)) if has_same_type() => present.to_owned(),
                (ACCOUNTS, None) => {
                    self.warn(&key, "gets a new uid, so that its earlier tokens stay invalid");
                    new_uid()
                }
                // All service accounts of a namespace that returns are new, so no earlier token is valid.
                (SECRETS, _) if !now.has(&Key::new(NAMESPACES, "", key.namespace.clone())) => continue,
                (SECRETS | PODS | NODES, _) => new_uid(),
                _ => continue,
            };

            self.uids.insert(key, uid);
        }
    }

    /// The controller deletes the token of a service account that does not exist.
    pub(crate) fn check_account(&self, key: &Key, object: &Value) -> Result<(), RestorationObstacle> {
        let account = account(key, object);

        if !is_token(key, object) || self.uid_after(&account).is_some() {
            return Ok(());
        }

        Err(RestorationObstacle::new(
            format!("it is a token of {}, which is gone", shown(&account)),
            self.then_again(&self.retrieval(&account), key),
        ))
    }

    pub(crate) fn keep_revoked(&mut self, draft: &mut ObjectDraft<'_>, earlier: &Value) {
        let ObjectDraft {
            key,
            object,
            present,
            is_continued,
        } = draft;

        if &*key.resource == NODES && present.is_none() {
            self.warn(key, "comes back, so its host may join again with the key that it had; delete the node if that was revoked");
        }

        if !is_token(key, object) {
            return;
        }

        let own = account(key, object);

        let is_valid = |present: &&Value| {
            let uid = annotation(present, ACCOUNT_UID);

            *is_continued
                && account(key, present) == own
                && uid.is_none_or(|uid| self.uid_after(&own) == Some(uid))
        };

        let valid = present.as_ref().filter(is_valid);

        for (path, name) in OF_TOKEN {
            retain(object, path, |entry| entry != name);

            if let Some(value) = valid.and_then(|present| api_objects::tree::at(present, path)?.get(name)) {
                path.split('.')
                    .fold(&mut *object, |parent, part| &mut parent[part])[name] = value.clone();
            }
        }

        if valid.is_none() {
            if remove(object, "immutable").is_some_and(|was| was == true) {
                self.warn(
                    key,
                    "is no longer immutable, because the controller must write its token",
                );
            }

            object["metadata"]["annotations"][TOKEN_ID] = (self.request.new_uid)().into();

            self.warn(key, NEW_TOKEN);
        } else if !["", str_at(object, "data.token")].contains(&str_at(earlier, "data.token")) {
            self.warn(
                key,
                "keeps its present token, so that the earlier one stays invalid",
            );
        }
    }
}
