//! Sessions with iSCSI targets, through `iscsiadm` of open-iscsi.
//!
//! Upstream: `pkg/volume/iscsi`.

use std::collections::BTreeMap;

use api_objects::tree::{int_at, str_at, strings_at};
use json_tree::Value;
use serde::{Deserialize, Serialize};

use crate::volumes::error::DiskError;
use crate::volumes::program::{self, ProgramError};

/// The exit codes of `iscsiadm` for a session that exists already, and for a record that does not exist.
const SESSION_EXISTS: i32 = 15;
const NOT_FOUND: i32 = 21;

/// A target, which all of its disks on the node share.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct IscsiTarget {
    pub(super) name: String,
    portals: Vec<String>,
    interface: String,
}

impl IscsiTarget {
    pub(super) fn of(source: &Value) -> IscsiTarget {
        let portals = [str_at(source, "targetPortal")]
            .into_iter()
            .chain(strings_at(source, "portals"));

        let has_port = |portal: &str| portal.rsplit(']').next().is_some_and(|end| end.contains(':'));

        let with_port = |portal: &str| {
            if has_port(portal) {
                portal.to_owned()
            } else {
                format!("{portal}:3260")
            }
        };

        let interface = match (str_at(source, "initiatorName"), str_at(source, "iscsiInterface")) {
            ("", "") => "default".to_owned(),
            ("", interface) => interface.to_owned(),
            (initiator, _) => {
                format!(
                    "kontiki-{}",
                    initiator.replace(|c: char| !c.is_ascii_alphanumeric(), "-")
                )
            }
        };

        IscsiTarget {
            name: str_at(source, "iqn").to_owned(),
            portals: portals.map(with_port).collect(),
            interface,
        }
    }

    /// The ends of the names that udev gives the links of a disk.
    pub(super) fn links(&self, source: &Value) -> Vec<String> {
        let lun = int_at(source, "lun").unwrap_or(0);

        let link = |portal: &String| {
            format!(
                "ip-{}-iscsi-{}-lun-{lun}",
                portal.replace(['[', ']'], ""),
                self.name
            )
        };

        self.portals.iter().map(link).collect()
    }

    /// Opens a session through each portal. One is enough.
    pub(super) async fn log_in(
        &self,
        source: &Value,
        secret: &BTreeMap<String, String>,
    ) -> Result<(), DiskError> {
        if let Some(initiator) = source["initiatorName"].as_str().filter(|name| !name.is_empty()) {
            let interface = ["-m", "iface", "-I", &self.interface];

            // It fails if the interface has sessions, and has the name then.
            if admin(&interface, &["-o", "new"], &[]).await.is_ok() {
                update(&interface, "iface.initiatorname", initiator).await?;
            }
        }

        let mut has_session = false;
        let mut last_failure = None;

        for portal in &self.portals {
            match self.log_in_at(portal, source, secret).await {
                Ok(()) => has_session = true,
                Err(error) => last_failure = Some((portal.clone(), Box::new(error))),
            }
        }

        match last_failure {
            Some((portal, error)) if !has_session => Err(DiskError::LogIn {
                target: self.name.clone(),
                portal,
                error,
            }),
            _ => Ok(()),
        }
    }

    async fn log_in_at(
        &self,
        portal: &str,
        source: &Value,
        secret: &BTreeMap<String, String>,
    ) -> Result<(), ProgramError> {
        let discovery = [
            "-m",
            "discoverydb",
            "-t",
            "sendtargets",
            "-p",
            portal,
            "-I",
            &self.interface,
        ];

        // The record may exist. If it cannot be created, the next step says why.
        let _ = admin(&discovery, &["-o", "new"], &[]).await;

        if source["chapAuthDiscovery"] == true {
            authenticate(&discovery, "discovery.sendtargets.auth", secret).await?;
        }

        admin(&discovery, &["--discover"], &[]).await?;
        let node = self.node(portal);

        if source["chapAuthSession"] == true {
            authenticate(&node, "node.session.auth", secret).await?;
        }

        // After a restart of the host, the disk may belong to another node.
        update(&node, "node.startup", "manual").await?;
        admin(&node, &["--login"], &[SESSION_EXISTS]).await?;

        // A session that existed does not know new disks.
        admin(&node, &["--rescan"], &[]).await
    }

    pub(super) async fn log_out(&self) -> Result<(), ProgramError> {
        for portal in &self.portals {
            admin(&self.node(portal), &["--logout"], &[NOT_FOUND]).await?;
            admin(&self.node(portal), &["-o", "delete"], &[NOT_FOUND]).await?;
        }

        Ok(())
    }

    fn node<'a>(&'a self, portal: &'a str) -> [&'a str; 8] {
        [
            "-m",
            "node",
            "-p",
            portal,
            "-T",
            &self.name,
            "-I",
            &self.interface,
        ]
    }
}

async fn admin(record: &[&str], action: &[&str], harmless: &[i32]) -> Result<(), ProgramError> {
    program::run("iscsiadm", &[record, action].concat(), harmless)
        .await
        .map(drop)
}

async fn update(record: &[&str], name: &str, value: &str) -> Result<(), ProgramError> {
    admin(record, &["-o", "update", "-n", name, "-v", value], &[]).await
}

async fn authenticate(
    record: &[&str],
    prefix: &str,
    secret: &BTreeMap<String, String>,
) -> Result<(), ProgramError> {
    update(record, &format!("{prefix}.authmethod"), "CHAP").await?;

    for name in ["username", "password", "username_in", "password_in"].map(|end| format!("{prefix}.{end}")) {
        if let Some(value) = secret.get(&name) {
            update(record, &name, value).await?;
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn portals_have_a_port() {
        let source =
            json_tree::json!({"iqn": "t", "lun": 2, "targetPortal": "a", "portals": ["b:1", "[fd00::1]"]});

        let links = [
            "ip-a:3260-iscsi-t-lun-2",
            "ip-b:1-iscsi-t-lun-2",
            "ip-fd00::1:3260-iscsi-t-lun-2",
        ];

        assert_eq!(IscsiTarget::of(&source).links(&source), links);
    }
}
