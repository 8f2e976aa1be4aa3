//! The order of versions, and kinds that share their storage.

use super::*;

#[test]
fn stable_and_later_versions_come_first() {
    let mut versions = ["v1beta1", "v1", "v2alpha1", "v2", "v1beta2", "x"];
    versions.sort_by_key(|version| Reverse(version_rank(version)));
    assert_eq!(versions, ["v2", "v1", "v1beta2", "v1beta1", "v2alpha1", "x"]);
}

#[test]
fn kinds_with_shared_storage_find_each_other() {
    let catalog = Catalog::built_in();

    let kind = catalog
        .find("autoscaling", "v1", "horizontalpodautoscalers")
        .expect("served");

    let others: Vec<&str> = catalog
        .other_versions(kind)
        .map(|other| other.api_version.as_str())
        .collect();

    assert_eq!(others, ["autoscaling/v2"]);
    assert!(kind.converts);
    assert_eq!(&*kind.stored.api_version, "autoscaling/v2");
}
