//! A Bloom filter of one word for each change. After a restart, the watches of all nodes search the history at the same time, and
//! the filter lets each pass over the changes of the others without reading their objects.

use crate::entry::Change;
use crate::hash::mix;
use crate::index::is_indexed;
use crate::types::Interest;

/// A change that concerns an interest has all of its marks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct InterestBloom(u64);

impl InterestBloom {
    pub(crate) fn of_change(change: &Change) -> Self {
        let key = change.key();
        let versions = std::iter::once(&change.entry).chain(&change.previous);
        let attributes = versions.flat_map(|version| &version.object.attributes);
        let indexed = attributes.filter(|(name, value)| is_indexed(&key.resource, name, value));

        Self(
            indexed.fold(bits(&key.resource) | bits(&key.name), |all, (_, value)| {
                all | bits(value)
            }),
        )
    }

    pub(crate) fn of_interest(interest: &Interest) -> Self {
        Self(match interest {
            Interest::Object(key) => bits(&key.resource) | bits(&key.name),
            Interest::Attribute {
                resource,
                name,
                value,
            } if is_indexed(resource, name, value) => bits(resource) | bits(value),
            Interest::Resource(resource)
            | Interest::Namespace { resource, .. }
            | Interest::Attribute { resource, .. } => bits(resource),
            Interest::Owner(_) => 0,
        })
    }

    pub(crate) fn include(self, wanted: Self) -> bool {
        self.0 & wanted.0 == wanted.0
    }
}

fn bits(text: &str) -> u64 {
    let hash = mix(0, text);

    [26, 20, 14]
        .into_iter()
        .fold(0, |bits, shift| bits | (1 << ((hash >> shift) & 63)))
}

#[test]
fn the_watch_of_a_node_reads_few_pods_of_others() {
    let pod = |at: usize| {
        let texts = [
            "pods",
            "Running",
            &format!("web-{at}"),
            &format!("node-{at}"),
            &format!("10.0.{at}.2"),
        ];

        InterestBloom(texts.into_iter().fold(0, |all, text| all | bits(text)))
    };

    let pods: Vec<_> = (0..500).map(pod).collect();

    let read = |node: usize| {
        let resource = "pods".into();
        let name = "spec.nodeName".into();
        let value = format!("node-{node}").into();

        let wanted = InterestBloom::of_interest(&Interest::Attribute {
            resource,
            name,
            value,
        });

        assert!(pods[node].include(wanted));
        pods.iter().filter(|pod| pod.include(wanted)).count()
    };

    assert!((0..500).map(read).sum::<usize>() < 500 * 500 / 40);
}
