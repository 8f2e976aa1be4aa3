//! The namespace `shop` of another cluster, with the Secret `key`, and the claim `data` with the volume `pvc-old`.

use access::seal::OsRandom;
use api_objects::directories::{PROVISIONED_BY, PROVISIONER, ROOT};
use raft_store::Revision;

use super::*;

fn view(objects: &[Value], keyring: &Arc<Keyring>) -> View {
    let mut converter = StorageConverter::new(keyring.clone());
    let mut versions = BTreeMap::new();

    for object in objects {
        let decoded = converter.adopt(object.clone()).unwrap();
        let stored = converter.object(&decoded).unwrap();
        versions.insert(
            stored.key.clone(),
            Some(Arc::new(Entry::new(stored, Revision(1), Revision(1)))),
        );
    }

    View::default().rewritten(Revision(7), &versions)
}

fn in_shop(kind: &str, name: &str, uid: &str) -> Value {
    json!({"apiVersion": "v1", "kind": kind, "metadata": {"namespace": "shop", "name": name, "uid": uid}})
}

fn other_cluster(keyring: &Arc<Keyring>) -> View {
    let mut claim = in_shop("PersistentVolumeClaim", "data", "old");
    claim["spec"]["volumeName"] = "pvc-old".into();
    claim["metadata"]["annotations"] = json!({"pv.kubernetes.io/bind-completed": "yes", "team": "a"});

    let volume = json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": "pvc-old", "uid": "volume", "annotations": {PROVISIONED_BY: PROVISIONER}},
        "spec": {"claimRef": {"uid": "old"}, "hostPath": {"path": format!("{ROOT}/pvc-old")}},
    });

    let authority = in_shop("ConfigMap", ROOT_CA, "authority");
    view(
        &[claim, volume, authority, in_shop("Secret", "key", "secret")],
        keyring,
    )
}

fn new_keyring() -> Arc<Keyring> {
    Arc::new(Keyring::generate(&mut OsRandom))
}

/// The state that a restore with volumes writes into a cluster with these objects, and the keys of that cluster.
fn fitted(present: &[Value]) -> (View, Arc<Keyring>) {
    let request = json!({"id": "a1", "namespace": "shop", "at": "latest", "volumes": true});
    let request: ServerRestoreRequest = json_tree::from_value(request).unwrap();
    let foreign = new_keyring();
    let own = new_keyring();
    let state = ForeignState::of(&other_cluster(&foreign), &request.selection(), &foreign, &own);

    (state.fitted(&view(present, &own), &request, &own).unwrap(), own)
}

#[test]
fn a_state_belongs_only_to_the_keys_that_open_it() {
    let keyring = new_keyring();
    assert_eq!(mismatch(&other_cluster(&keyring), &keyring, ""), None);
    assert!(mismatch(&other_cluster(&keyring), &new_keyring(), "").is_some());

    // Any keys open a state without Secrets.
    let mut authority = in_shop("ConfigMap", ROOT_CA, "authority");
    authority["metadata"]["namespace"] = SYSTEM.into();
    authority["data"]["ca.crt"] = "first\nsecond\n".into();
    let plain = view(&[authority], &keyring);

    assert_eq!(mismatch(&plain, &keyring, "second\n"), None);
    assert!(mismatch(&plain, &keyring, "third\n").is_some());
    assert!(mismatch(&plain, &keyring, "").is_some());
}

#[test]
fn secrets_get_the_key_of_this_cluster_and_nothing_names_the_other_one() {
    let (then, own) = fitted(&[]);
    let secret = &then.find("secrets", "shop", "key").unwrap().object;

    assert_eq!(secret.sealing.as_deref(), Some(&*own.current()));
    assert!(open(secret, Some(&own)).is_some());
    assert!(then.find(VOLUMES, "", "pvc-old").is_none());
    assert!(then.find(CONFIG_MAPS, "shop", ROOT_CA).is_none());
}

#[test]
fn a_missing_claim_is_new_and_waits_for_its_data() {
    let (then, own) = fitted(&[]);
    let claim = object(&then, &Key::new(CLAIMS, "shop", "data"), &own).unwrap();

    assert_ne!(claim["metadata"]["uid"], "old");
    assert_eq!(str_at(&claim, "spec.volumeName"), "");
    assert_eq!(
        claim["metadata"]["annotations"],
        json!({FILLED_BY: "a1", "team": "a"})
    );
}

#[test]
fn an_existing_claim_stays() {
    let (then, _) = fitted(&[in_shop("PersistentVolumeClaim", "data", "present")]);
    assert_eq!(&*then.find(CLAIMS, "shop", "data").unwrap().object.uid, "present");
}
