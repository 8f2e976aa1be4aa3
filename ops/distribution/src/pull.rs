//! The requests of nodes. Each names a pod of the node and one of its images, so a node gets only what its pods may run.
//!
//! The servers decide what a name means. If the node that has an image answered for its tag, one compromised node could give all
//! others an image of its choice.

use std::collections::BTreeSet;

use api_objects::images::{ImageLookup, ImageOffer, PushedImageRecord, is_digest};
use api_objects::tree::{list_at, str_at};
use axum::body::Body;
use http::{Response, StatusCode};
use json_tree::Value;
use nodeagent::{ImageName, PullLogin};

use crate::agents::NodeImageClient;
use crate::answers::RepositoryRecord;
use crate::cluster::{ClusterAccess, RevisionObjects, hash};
use crate::records::{self, ImageScope, StoredImageRecord, is_path, is_tag};
use crate::refusal::EndpointError;
use crate::registry::DigestResolver;

/// A node creates these pods itself, in any namespace.
const MIRROR: &str = "kubernetes.io/config.mirror";
/// Number of the pull secrets of a pod that are read, and of their entries that are tried.
const LOGINS_MAX: usize = 8;

/// An image of a pod, as a node names it.
#[derive(Clone, Copy)]
pub(crate) struct RequestedImage<'a> {
    pub(crate) node: &'a str,
    pub(crate) namespace: &'a str,
    pub(crate) pod: &'a str,
    pub(crate) image: &'a str,
}

/// A claim that is true.
pub(crate) struct AuthorizedPull<'a> {
    cluster: &'a ClusterAccess,
    state: RevisionObjects,
    claim: RequestedImage<'a>,
    pod: Value,
    name: ImageName,
}

/// Says whether the image of a pod was pushed.
pub(crate) async fn lookup(
    cluster: &ClusterAccess,
    claim: RequestedImage<'_>,
) -> Result<ImageLookup, EndpointError> {
    let state = cluster.recent().await;
    let has_pushed = records::entries(&state).next().is_some();
    let is_sharing = state.is_sharing();

    if !has_pushed {
        return Ok(ImageLookup {
            pushed: None,
            has_pushed,
            is_sharing,
        });
    }

    let pull = AuthorizedPull::at(cluster, state, claim)?;

    let offer = |StoredImageRecord { record, .. }| ImageOffer {
        digest: record.image.digest,
        nodes: pull.ordered(&record.image.nodes),
        credential: None,
        blobs: Some(record.blobs.into_iter().map(|blob| blob.digest).collect()),
    };

    Ok(ImageLookup {
        pushed: pull.pushed().map(offer),
        has_pushed,
        is_sharing,
    })
}

/// The digests of the pushed images that a node has to keep.
pub(crate) async fn kept(cluster: &ClusterAccess, node: &str) -> Result<BTreeSet<String>, EndpointError> {
    let state = cluster.current().await?;
    let mut digests = BTreeSet::new();

    for entry in records::entries(&state) {
        let unreadable =
            || EndpointError::unavailable(format!("cannot read the record {}", entry.object.key.name));

        let record = StoredImageRecord::of(&state, entry)
            .ok_or_else(unreadable)?
            .record;

        let own = record
            .kept()
            .filter(|(_, nodes)| nodes.iter().any(|keeper| keeper == node));

        digests.extend(own.map(|(digest, _)| digest.to_owned()));
    }

    Ok(digests)
}

impl<'a> AuthorizedPull<'a> {
    pub(crate) async fn new(
        cluster: &'a ClusterAccess,
        claim: RequestedImage<'a>,
    ) -> Result<Self, EndpointError> {
        Self::at(cluster, cluster.recent().await, claim)
    }

    /// Asks the registry what the name means. While it is away, its last answer counts.
    pub(crate) async fn resolve(&self, resolver: &DigestResolver) -> Option<ImageOffer> {
        let ImageName { repository, version } = &self.name;

        let is_valid = repository.split_once('/').is_some_and(|(_, path)| is_path(path))
            && repository.len() <= 255
            && version
                .strip_prefix(':')
                .map_or_else(|| is_digest(&version[1..]), is_tag);

        if !is_valid || !self.state.is_sharing() {
            return None;
        }

        let logins = self.logins();
        let known = RepositoryRecord::read(&self.state, repository).0.digests();
        let (answer, new) = resolver.resolve(&self.name, &logins, &known).await;

        // A node would find the blobs of that image in its own content store.
        if !new.is_empty()
            && is_foreign(
                records::all(&self.state).map(|stored| stored.record),
                self.claim.namespace,
                &new,
            )
        {
            tracing::info!(image = %self.name, "not sharing an image that was pushed to another namespace");
            return None;
        }

        let learn = |answers: &mut RepositoryRecord| answers.learn(version, &logins, &answer);
        let answers = RepositoryRecord::change(self.cluster, (repository, self.claim.namespace), learn).await;
        let offer = answers.offer(version, &logins)?;

        Some(ImageOffer {
            nodes: self.ordered(&offer.nodes),
            ..offer
        })
    }

    /// Notes that the node has the image that it was offered.
    pub(crate) async fn announce(&self, digest: &str) -> Result<(), EndpointError> {
        self.shared()
            .filter(|offer| offer.digest == digest)
            .ok_or_else(|| self.not_offered(digest))?;

        RepositoryRecord::change(
            self.cluster,
            (&self.name.repository, self.claim.namespace),
            |answers| answers.announce(digest, self.claim.node),
        )
        .await;

        Ok(())
    }

    /// Passes on a blob of the image from another node.
    pub(crate) async fn blob(&self, node: &str, digest: &str) -> Result<Response<Body>, EndpointError> {
        let (nodes, image) = match self.pushed() {
            Some(StoredImageRecord { record, .. })
                if record.blobs.iter().any(|blob| blob.digest == digest) =>
            {
                (record.image.nodes, None)
            }
            Some(_) => (Vec::new(), None),
            // The server does not know the blobs of this image, so the node that has it checks that.
            None => self
                .shared()
                .map(|offer| (offer.nodes, Some(offer.digest)))
                .unwrap_or_default(),
        };

        if !nodes.iter().any(|offered| offered == node) {
            return Err(self.not_offered(digest));
        }

        NodeImageClient {
            api: &self.cluster.api,
            node,
        }
        .open(digest, image.as_deref())
        .await
    }

    fn at(
        cluster: &'a ClusterAccess,
        state: RevisionObjects,
        claim: RequestedImage<'a>,
    ) -> Result<Self, EndpointError> {
        let RequestedImage {
            node,
            namespace,
            pod,
            image,
        } = claim;

        // A node takes 400, 403 and 404 for the responses of a server that has no such endpoint.
        let refusal = || {
            EndpointError::new(
                StatusCode::CONFLICT,
                format!("the node {node} has no pod {namespace}/{pod} with the image {image}"),
            )
        };

        let pod = state
            .object("pods", namespace, pod)
            .filter(|pod| runs(pod, node, image))
            .ok_or_else(refusal)?;

        Ok(Self {
            cluster,
            state,
            claim,
            pod,
            name: ImageName::parse(image).ok_or_else(refusal)?,
        })
    }

    /// An image of the namespace hides one for all namespaces.
    fn pushed(&self) -> Option<StoredImageRecord> {
        let scopes = ImageScope::of(&self.state, self.claim.namespace)
            .into_iter()
            .chain([ImageScope::default()]);

        scopes
            .into_iter()
            .find_map(|scope| scope.find(&self.state, &self.name))
    }

    fn shared(&self) -> Option<ImageOffer> {
        let (answers, _) = RepositoryRecord::read(&self.state, &self.name.repository);

        if !self.state.is_sharing() {
            return None;
        }

        answers.offer(&self.name.version, &self.logins())
    }

    fn logins(&self) -> Vec<PullLogin> {
        let names = list_at(&self.pod, "spec.imagePullSecrets")
            .iter()
            .take(LOGINS_MAX);

        let secrets = names.filter_map(|secret| {
            self.state
                .object("secrets", self.claim.namespace, str_at(secret, "name"))
        });

        let mut logins = self.name.logins(secrets);
        logins.truncate(LOGINS_MAX);
        logins
    }

    /// The Ready ones of these nodes. Each node that asks gets another order, which spreads the load.
    fn ordered(&self, nodes: &[String]) -> Vec<String> {
        let mut nodes = self.state.ready(nodes);
        nodes.sort_by_cached_key(|node| hash(&format!("{} {node}", self.claim.node)));
        nodes
    }

    fn not_offered(&self, digest: &str) -> EndpointError {
        EndpointError::new(
            StatusCode::FORBIDDEN,
            format!("{digest} was not offered for the image {}", self.name),
        )
    }
}

/// Whether one of these manifests was pushed, and only to other namespaces.
fn is_foreign(
    records: impl Iterator<Item = PushedImageRecord>,
    namespace: &str,
    manifests: &[String],
) -> bool {
    let manifests: BTreeSet<_> = manifests.iter().collect();
    let mut own = BTreeSet::new();
    let mut foreign = BTreeSet::new();

    for PushedImageRecord {
        image,
        blobs,
        orphaned,
        replaced,
        ..
    } in records
    {
        let found = match orphaned {
            Some(_) if image.nodes.is_empty() => continue,
            None if image.namespace.is_empty() || image.namespace == namespace => &mut own,
            _ => &mut foreign,
        };

        let digests = blobs
            .into_iter()
            .map(|blob| blob.digest)
            .chain(replaced.into_iter().map(|one| one.digest));

        found.extend(digests.filter(|digest| manifests.contains(digest)));
    }

    !foreign.is_subset(&own)
}

/// Whether a user has given this node a pod with this image.
fn runs(pod: &Value, node: &str, image: &str) -> bool {
    let lists = [
        "spec.containers",
        "spec.initContainers",
        "spec.ephemeralContainers",
    ];

    let of_containers = lists
        .into_iter()
        .flat_map(|list| list_at(pod, list))
        .map(|container| &container["image"]);

    let of_volumes = list_at(pod, "spec.volumes")
        .iter()
        .map(|volume| &volume["image"]["reference"]);

    str_at(pod, "spec.nodeName") == node
        && pod["metadata"]["annotations"][MIRROR].is_null()
        && of_containers
            .chain(of_volumes)
            .any(|named| named.as_str() == Some(image))
}

#[cfg(test)]
mod tests {
    use api_objects::images::{ImageBlob, PushedImage};

    use super::*;

    #[test]
    fn a_registry_cannot_name_the_pushed_image_of_another_namespace() {
        let record = |(namespace, digest): (&str, &str)| PushedImageRecord {
            image: PushedImage {
                namespace: namespace.to_owned(),
                ..PushedImage::default()
            },
            blobs: vec![ImageBlob {
                digest: digest.to_owned(),
                size: 1,
            }],
            ..PushedImageRecord::default()
        };

        let records = [("a", "x"), ("b", "y"), ("b", "z"), ("", "z")];

        for (manifests, expected) in [
            ("x", false),
            ("y", true),
            ("z", false),
            ("new", false),
            ("x y", true),
        ] {
            let manifests: Vec<_> = manifests.split(' ').map(str::to_owned).collect();

            assert_eq!(
                is_foreign(records.into_iter().map(record), "a", &manifests),
                expected,
                "{manifests:?}"
            );
        }
    }
}
