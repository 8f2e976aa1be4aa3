//! Objects with many versions, in each of which one large list or map has other members.

use fields::bases::Target;
use json_tree::json;

use super::inflate::{Filling, inflate_from, places};
use super::object::GrownObject;
use super::server::{JSON, SERVER};
use super::{FILL, pick, size};
use crate::mutate::SplitMix64;

/// The versions of one object have up to this multiple of the largest size together.
const FILLS_MAX: usize = 16;
/// Small versions are many, but each write also has a fixed cost. So many bytes of the largest size allow one version.
const FILL_PER_VERSION: usize = 8000;

/// Two managers replace an object in turn. The members are all new, partly new, or those of the version before the last.
pub(super) fn histories(numbers: &mut SplitMix64) {
    let (mut base, collection) = loop {
        let base = pick(numbers, &SERVER.bases);

        if let Target::Collection { path, .. } = &base.target {
            break (base.tree.clone(), path);
        }
    };

    let name = format!("h{}", numbers.below(usize::MAX));
    let owner = json!({"apiVersion": "v1", "kind": "Secret", "name": "o", "uid": "u"});
    base["metadata"]["name"] = json!(name);
    base["metadata"]["labels"] = json!({"a": ""});
    base["metadata"]["finalizers"] = json!(["a.b/f"]);
    base["metadata"]["ownerReferences"] = json!([owner]);
    let mut all = places(&base);
    let is_in_metadata = numbers.below(2) == 0;

    all.retain(|place| {
        base.pointer(place)
            .is_some_and(|value| value.is_array() || value.is_object())
            && (!is_in_metadata
                || ["/labels", "/finalizers", "/ownerReferences"]
                    .iter()
                    .any(|end| place.strip_prefix("/metadata") == Some(end)))
    });

    let place = pick(numbers, &all);
    let bytes = size(numbers);
    let most = (*FILL * FILLS_MAX / bytes).min(*FILL / FILL_PER_VERSION);
    let versions = *pick(numbers, &[1, 3, most / 4 + 1, most]);
    let step = *pick(numbers, &[1, bytes / 4, bytes / 4]);
    let period = *pick(numbers, &[2, usize::MAX, usize::MAX]);

    // An object without managedFields can be twice as large.
    if numbers.below(2) == 0 {
        base["metadata"]["managedFields"] = json!([{}]);
    }

    println!("{versions} versions with {bytes} bytes at {place}");
    let mut object = GrownObject::new(collection, &name);

    let Some(mut stored) = object.create(JSON, base.to_string().into()) else {
        return;
    };

    for version in 0..versions {
        let mut tree = base.clone();
        let members = tree.pointer_mut(place).expect("a place of the base");
        inflate_from(members, Filling::Numbered, bytes, version % period * step);
        tree["metadata"]["resourceVersion"] = stored["metadata"]["resourceVersion"].clone();
        let query = format!("?fieldManager=m{}", version % 2);

        let Some(updated) = object.write("PUT", &query, JSON, tree.to_string().into()) else {
            break;
        };

        stored = updated;
    }

    object.use_and_delete(numbers);
}
