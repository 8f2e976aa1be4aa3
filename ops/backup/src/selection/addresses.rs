//! Reserves the addresses and node ports of the restored Services, and releases those that they had.

use std::collections::BTreeMap;

use api_objects::tree::{str_at, strings_at};
use command::failure::Failure;
use jiff::Timestamp;
use json_tree::{Value, json};
use raft_store::{Interest, Key, Precondition, StoredObject, View};

use super::{RestoreEncoder, RestoreStates, SelectionPlan, new_uid};

const ADDRESSES: &str = "ipaddresses.networking.k8s.io";
const RANGE: &str = "service-node-port-range";

/// The present range of node ports.
pub(super) fn node_ports(RestoreStates { now, open, .. }: RestoreStates<'_>) -> (u16, u16) {
    let parse = |text: &str| {
        let (first, last) = text.trim().split_once('-')?;
        first.parse().ok().zip(last.parse().ok())
    };

    let settings = now.find("configmaps", "kube-system", apiserver::SETTINGS_NAME);
    let own = settings.and_then(|entry| parse(open(&entry.object)?["data"][RANGE].as_str()?));

    let default = || {
        apiserver::SETTINGS
            .iter()
            .find(|(name, _)| *name == RANGE)
            .and_then(|(_, it)| parse(it))
    };

    own.or_else(default).expect("the setting has a valid default")
}

impl SelectionPlan {
    /// `services` has the Services that are written or deleted.
    pub(super) fn move_addresses(
        &mut self,
        services: &BTreeMap<Key, Option<StoredObject>>,
        encoder: &mut RestoreEncoder<'_>,
    ) -> Result<(), Failure> {
        let RestoreStates { now, then, open } = encoder.states;

        let addresses = |service: &StoredObject| {
            let tree = open(service).unwrap_or_default();

            let all = strings_at(&tree, "spec.clusterIPs")
                .into_iter()
                .filter(|address| *address != "None");

            all.map(|address| Key::new(ADDRESSES, "", address))
                .collect::<Vec<_>>()
        };

        let holder = |view: &View, address: &Key| {
            let tree = open(&view.entry(address)?.object)?;

            let [resource, namespace, name] =
                ["resource", "namespace", "name"].map(|part| str_at(&tree["spec"]["parentRef"], part));

            Some(Key::new(resource, namespace, name))
        };

        let mut holders = BTreeMap::<Key, Option<&Key>>::new();

        for (key, wanted) in services {
            let held = now
                .entry(key)
                .into_iter()
                .flat_map(|entry| addresses(&entry.object));

            for address in held.filter(|address| holder(now, address).as_ref() == Some(key)) {
                holders.entry(address).or_default();
            }

            holders.extend(
                wanted
                    .iter()
                    .flat_map(addresses)
                    .map(|address| (address, Some(key))),
            );

            wanted.iter().for_each(|service| self.hold_ports(service, now));
        }

        for (address, service) in holders {
            let is_in = |view: &&View| holder(view, &address).as_ref() == service;

            let wanted = match (service, [now, then].into_iter().find(is_in)) {
                (None, _) => None,
                (Some(_), Some(view)) => view.entry(&address).map(|entry| entry.object.clone()),
                (Some(service), None) => Some(encoder.encode(&address, reservation(&address.name, service))?),
            };

            self.write(&address, now.entry(&address).map(AsRef::as_ref), wanted.as_ref());
        }

        Ok(())
    }

    fn hold_ports(&mut self, service: &StoredObject, now: &View) {
        for (name, value) in service
            .attributes
            .iter()
            .filter(|(name, _)| name.starts_with("held.port."))
        {
            let resource = service.key.resource.clone();
            let name = name.clone();
            let value = value.clone();

            let range = Interest::Attribute {
                resource,
                name,
                value,
            };

            self.transaction.preconditions.push(Precondition::Unchanged {
                range,
                since: now.revision(),
            });
        }
    }
}

fn reservation(address: &str, service: &Key) -> Value {
    let mut object = apiserver::transfer::reservation(
        &json!({"metadata": {"namespace": *service.namespace, "name": *service.name}}),
        address,
    );

    object["metadata"]["uid"] = new_uid().into();
    object["metadata"]["creationTimestamp"] = format!("{:.0}", Timestamp::now()).into();
    object
}
