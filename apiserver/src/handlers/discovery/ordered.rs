//! Writes `/version` and the discovery documents of the older format with their keys in upstream's order, because scripts
//! search their text.
//!
//! Upstream: `k8s.io/apimachinery/pkg/apis/meta/v1`, `k8s.io/apimachinery/pkg/version`.

use crate::resources::encoding::negotiate::{AcceptedMedia, MediaFormat};
use crate::resources::encoding::reply::{self, ApiResponse};
use schema::Tree;
use serde::{Serialize, Serializer};

const RESOURCE_KEYS: &str =
    "name singularName namespaced group version kind verbs shortNames categories storageVersionHash";

/// The keys of all other objects. No two of them disagree about the order.
const OTHER_KEYS: &str = "kind apiVersion groupVersion version name versions preferredVersion groups resources \
    serverAddressByClientCIDRs clientCIDR serverAddress major minor emulationMajor emulationMinor minCompatibilityMajor \
    minCompatibilityMinor gitVersion gitCommit gitTreeState buildDate goVersion compiler platform";

struct Ordered<'a>(&'a Tree);

/// Responds with a document.
pub(super) fn reply(accepted: AcceptedMedia, document: &Tree) -> ApiResponse {
    let text = match accepted.format {
        MediaFormat::Json if accepted.pretty => serde_json::to_vec_pretty(&Ordered(document)),
        MediaFormat::Json => serde_json::to_vec(&Ordered(document)),
        MediaFormat::Yaml | MediaFormat::Protobuf => return reply::tree(200, accepted, document),
    };

    reply::bytes(
        200,
        MediaFormat::Json.media_type(),
        text.expect("serializing into memory does not fail"),
    )
}

impl Serialize for Ordered<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Tree::Array(items) => serializer.collect_seq(items.iter().map(Ordered)),
            Tree::Object(fields) => {
                let order = if fields.contains_key("verbs") {
                    RESOURCE_KEYS
                } else {
                    OTHER_KEYS
                };

                let mut fields: Vec<_> = fields.iter().map(|(key, value)| (key, Ordered(value))).collect();

                fields
                    .sort_by_cached_key(|(key, _)| order.split(' ').take_while(|known| known != key).count());

                serializer.collect_map(fields)
            }
            scalar => scalar.serialize(serializer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_in_the_order_of_upstream() {
        for text in [
            r#"{"kind":"APIResourceList","groupVersion":"v1","resources":[{"name":"pods","singularName":"pod","namespaced":true,"kind":"Pod","verbs":["get"],"shortNames":["po"],"categories":["all"],"storageVersionHash":"a"}]}"#,
            r#"{"kind":"APIGroup","apiVersion":"v1","name":"apps","versions":[{"groupVersion":"apps/v1","version":"v1"}],"preferredVersion":{}}"#,
            r#"{"major":"1","minor":"36","gitVersion":"v1","buildDate":"","another":1}"#,
        ] {
            let tree: Tree = serde_json::from_str(text).expect("JSON");
            assert_eq!(serde_json::to_string(&Ordered(&tree)).expect("JSON"), text);
        }
    }
}
