//! What a registry has last told the servers about the names in one repository, and which nodes have these images.
//!
//! Only an answer of the registry changes what a name means and who may use it. The record is a Secret in kube-system, because it
//! has hashes of passwords.

use std::collections::BTreeMap;

use api_objects::images::{ImageOffer, SHARED};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::ResourceType;
use http::StatusCode;
use json_tree::json;
use nodeagent::PullLogin;
use raft_store::Revision;
use serde::{Deserialize, Serialize};

use crate::cluster::{ClusterAccess, RevisionObjects, SYSTEM, hash};
use crate::refusal::{EndpointError, encoded};
use crate::registry::DigestResolution;

const STORED_AS: &str = "secrets";
const SECRETS: ResourceType = ResourceType::namespaced("", "v1", STORED_AS, "Secret");
/// Number of repositories, of the names in each, of the credentials for each name, and of the nodes for each image. The oldest
/// ones make room. A record has 20 KB at most.
const REPOSITORIES_MAX: usize = 1000;
const NAMES_MAX: usize = 16;
const CREDENTIALS_MAX: usize = 8;
const NODES_MAX: usize = 8;
/// Number of the repositories that the pods of one namespace have used first, and the label of a record with that namespace.
const OF_NAMESPACE_MAX: usize = 250;
const CREATOR: &str = "kontiki.local/first-used-in";
/// Number of attempts to write a record that others change.
const WRITES_MAX: usize = 4;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RepositoryRecord {
    repository: String,
    /// The namespace for which the record counts.
    creator: String,
    /// The latest change comes first.
    names: Vec<ResolvedName>,
    /// The nodes that have said that they have a digest, the latest first.
    nodes: BTreeMap<String, Vec<String>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ResolvedName {
    /// `:TAG` or `@DIGEST`.
    version: String,
    digest: String,
    /// Whether the registry has answered without a pull secret.
    is_public: bool,
    /// The accepted credentials, each as the uid of its Secret and its hash.
    credentials: Vec<(String, String)>,
}

impl RepositoryRecord {
    /// Also returns the revision of the record, if there is one.
    pub(crate) fn read(state: &RevisionObjects, repository: &str) -> (Self, Option<Revision>) {
        let entry = state.view.find(STORED_AS, SYSTEM, &key(repository));
        let secret = entry.and_then(|entry| state.decode(entry)).unwrap_or_default();

        let bytes = secret["data"]["record"]
            .as_str()
            .and_then(|text| STANDARD.decode(text).ok());

        let answers: Self = bytes
            .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .unwrap_or_default();

        (
            Self {
                repository: repository.to_owned(),
                ..answers
            },
            entry.map(|entry| entry.revision),
        )
    }

    /// Applies a change to the record, and returns the result also if it cannot be written.
    pub(crate) async fn change(
        cluster: &ClusterAccess,
        (repository, namespace): (&str, &str),
        change: impl Fn(&mut Self),
    ) -> Self {
        let mut attempts = 1..WRITES_MAX;

        loop {
            let state = cluster.recent().await;
            let (mut old, revision) = Self::read(&state, repository);

            if revision.is_none() {
                namespace.clone_into(&mut old.creator);
            }

            let mut new = old.clone();
            change(&mut new);

            if new == old {
                return new;
            }

            match new.write(cluster, &state, revision).await {
                Ok(()) => return new,
                Err(refusal) if refusal.status == StatusCode::CONFLICT && attempts.next().is_some() => {}
                Err(error) => {
                    tracing::warn!(repository, %error, "failed to record a shared image");
                    return new;
                }
            }
        }
    }

    /// The digests whose manifests the registry has shown.
    pub(crate) fn digests(&self) -> Vec<String> {
        self.names.iter().map(|name| name.digest.clone()).collect()
    }

    /// The image of a name, if a pod with these logins may use it.
    pub(crate) fn offer(&self, version: &str, logins: &[PullLogin]) -> Option<ImageOffer> {
        self.names
            .iter()
            .filter(|name| name.has(version))
            .find_map(|name| {
                let is_accepted =
                    |login: &&PullLogin| name.credentials.iter().any(|known| is_same(known, login));

                let credential = if name.is_public {
                    None
                } else {
                    Some(logins.iter().find(is_accepted)?.hash.clone())
                };

                let nodes = self.nodes.get(&name.digest).cloned().unwrap_or_default();

                Some(ImageOffer {
                    digest: name.digest.clone(),
                    nodes,
                    credential,
                    blobs: None,
                })
            })
    }

    /// Notes the answer to a request with these logins.
    pub(crate) fn learn(&mut self, version: &str, logins: &[PullLogin], answer: &DigestResolution) {
        match answer {
            DigestResolution::Unavailable => {}
            DigestResolution::Refused => {
                for name in self.names.iter_mut().filter(|name| name.has(version)) {
                    name.is_public = false;

                    name.credentials
                        .retain(|known| !logins.iter().any(|login| is_same(known, login)));
                }
            }
            DigestResolution::Found { digest, login } => {
                let old = self
                    .names
                    .iter()
                    .find(|name| name.version == version && name.digest == *digest);

                // A credential counts only for the image for which it was accepted.
                let mut credentials = old.map(|old| old.credentials.clone()).unwrap_or_default();
                let login = login.map(|index| &logins[index]);

                if let Some(login) =
                    login.filter(|login| credentials.iter().all(|(_, hash)| *hash != login.hash))
                {
                    credentials.retain(|known| !is_same(known, login));
                    credentials.insert(0, (login.secret.clone(), login.hash.clone()));
                    credentials.truncate(CREDENTIALS_MAX);
                }

                let new = ResolvedName {
                    version: version.to_owned(),
                    digest: digest.clone(),
                    is_public: login.is_none(),
                    credentials,
                };

                if old != Some(&new) {
                    self.names.retain(|name| name.version != version);
                    self.names.insert(0, new);
                    self.names.truncate(NAMES_MAX);

                    self.nodes
                        .retain(|digest, _| self.names.iter().any(|name| name.digest == *digest));
                }
            }
        }
    }

    /// Notes that a node has an image. That changes only whom the others ask.
    pub(crate) fn announce(&mut self, digest: &str, node: &str) {
        if self.names.iter().any(|name| name.digest == digest) {
            let nodes = self.nodes.entry(digest.to_owned()).or_default();

            if !nodes.iter().any(|known| known == node) {
                nodes.insert(0, node.to_owned());
                nodes.truncate(NODES_MAX);
            }
        }
    }

    async fn write(
        &self,
        cluster: &ClusterAccess,
        state: &RevisionObjects,
        revision: Option<Revision>,
    ) -> Result<(), EndpointError> {
        if revision.is_none() {
            let mut all: Vec<_> = state.with_prefix(STORED_AS, SHARED).collect();
            all.sort_by_key(|entry| entry.revision);

            let creators: Vec<_> = all
                .iter()
                .map(|entry| {
                    entry
                        .object
                        .labels
                        .iter()
                        .find(|(name, _)| &**name == CREATOR)
                        .map_or("", |(_, value)| &**value)
                })
                .collect();

            if let Some(index) = displaced(&creators, &self.creator) {
                cluster
                    .delete(&SECRETS, &all[index].object.key.name, all[index].revision)
                    .await?;
            }
        }

        let mut secret = json!({
            "metadata": {"name": key(&self.repository)},
            "type": "kontiki.local/shared-image",
            "data": {"record": STANDARD.encode(encoded(self))},
        });

        secret["metadata"]["labels"] = json!({});
        secret["metadata"]["labels"][CREATOR] = self.creator.clone().into();
        cluster.write(&SECRETS, secret, revision).await
    }
}

impl ResolvedName {
    /// A digest also means the image of a tag.
    fn has(&self, version: &str) -> bool {
        self.version == version || version.strip_prefix('@') == Some(&self.digest)
    }
}

/// The record that makes room for a new one of a namespace. `creators` are those of all records, the oldest first. A namespace
/// loses a record only to one that has fewer.
fn displaced(creators: &[&str], namespace: &str) -> Option<usize> {
    let mut counts = BTreeMap::from([(namespace, 0)]);

    for &creator in creators {
        *counts.entry(creator).or_default() += 1;
    }

    if counts[namespace] < OF_NAMESPACE_MAX && creators.len() < REPOSITORIES_MAX {
        return None;
    }

    let rank = |name: &str, count: usize| (count.min(OF_NAMESPACE_MAX), name == namespace);

    let (loser, _) = counts
        .into_iter()
        .max_by_key(|&(name, count)| rank(name, count))?;

    creators.iter().position(|creator| *creator == loser)
}

/// As on a node, a credential stays accepted when its Secret gets a new password.
fn is_same((secret, hash): &(String, String), login: &PullLogin) -> bool {
    *hash == login.hash || *secret == login.secret
}

fn key(repository: &str) -> String {
    format!("{SHARED}{}", hash(repository))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A login is the letter of its Secret and the digit of its password.
    fn logins(text: &str) -> Vec<PullLogin> {
        let login = |word: &str| PullLogin {
            login: Default::default(),
            secret: word[..1].into(),
            hash: word[1..].into(),
        };

        text.split_whitespace().map(login).collect()
    }

    fn found(digest: &str, login: Option<usize>) -> DigestResolution {
        DigestResolution::Found {
            digest: digest.to_owned(),
            login,
        }
    }

    fn digest(answers: &RepositoryRecord, version: &str, with: &str) -> Option<String> {
        answers.offer(version, &logins(with)).map(|offer| offer.digest)
    }

    #[test]
    fn a_private_image_needs_a_credential_that_the_registry_has_accepted_for_it() {
        let mut answers = RepositoryRecord::default();
        answers.learn(":1", &logins("a0 b1"), &found("x", Some(1)));
        answers.learn(":1", &logins("c2"), &DigestResolution::Unavailable);

        for (with, is_offered) in [
            ("", false),
            ("a0", false),
            ("c2", false),
            ("b1", true),
            ("c1", true),
            ("b2", true),
        ] {
            assert_eq!(digest(&answers, ":1", with).is_some(), is_offered, "{with}");
            assert_eq!(digest(&answers, "@x", with).is_some(), is_offered, "{with}");
        }

        answers.learn(":1", &logins("c2"), &found("y", Some(0)));

        assert_eq!(
            [digest(&answers, ":1", "b1"), digest(&answers, ":1", "c2")],
            [None, Some("y".into())]
        );

        answers.learn(":1", &logins("c2"), &DigestResolution::Refused);
        assert_eq!(digest(&answers, ":1", "c2"), None);
    }

    #[test]
    fn an_image_stops_being_public_when_the_registry_says_so() {
        for answer in [DigestResolution::Refused, found("x", Some(0))] {
            let mut answers = RepositoryRecord::default();
            answers.learn(":1", &[], &found("x", None));
            assert_eq!(digest(&answers, ":1", ""), Some("x".into()));
            answers.learn(":1", &logins("a0"), &answer);
            assert_eq!(digest(&answers, ":1", ""), None);
        }
    }

    #[test]
    fn a_node_changes_only_whom_the_others_ask() {
        let mut answers = RepositoryRecord::default();
        answers.learn(":1", &[], &found("x", None));
        answers.announce("x", "honest");
        (0..2 * NODES_MAX).for_each(|_| answers.announce("x", "liar"));
        answers.announce("y", "liar");
        let offer = answers.offer(":1", &[]).unwrap();

        assert_eq!(
            (offer.digest.as_str(), offer.nodes.join(" ").as_str()),
            ("x", "liar honest")
        );

        assert_eq!(answers.offer("@y", &[]), None);
        (0..NAMES_MAX).for_each(|number| answers.learn(&format!(":v{number}"), &[], &found("z", None)));
        assert_eq!((answers.names.len(), answers.nodes.len()), (NAMES_MAX, 0));
    }

    #[test]
    fn a_namespace_with_many_repositories_displaces_its_own() {
        let mut creators = vec!["small"];
        creators.extend(["large"; OF_NAMESPACE_MAX]);

        assert_eq!(
            [displaced(&creators, "large"), displaced(&creators, "small")],
            [Some(1), None]
        );

        creators.extend(
            ["a", "b", "c", "d"]
                .into_iter()
                .cycle()
                .take(REPOSITORIES_MAX - creators.len()),
        );

        assert_eq!(
            [displaced(&creators, "large"), displaced(&creators, "new")],
            [Some(1); 2]
        );
    }
}
