//! Runs the checks that a witness makes of itself: its disk, its files, its certificate and its links to the servers.

use std::path::PathBuf;
use std::sync::Arc;

use futures::future::join_all;
use jiff::Timestamp;
use json_tree::json;
use raft_store::{MemberInfo, Store};

use super::advice::ServerSelector;
use super::cached::on_thread;
use super::finding::HealthFinding;
use super::own::{CHECK_MAX, CONTACT_MAX, confirmed};
use super::storage::{self, DataDirChecks};
use super::summary::ServerSummary;
use super::{disks, keys};
use kontiki_cluster::certificates;
use kontiki_cluster::disk_space::SAMPLE_EVERY;
use kontiki_cluster::peers::ClusterPeers;
use kontiki_cluster::peers::links::PeerLinks;
use kontiki_cluster::peers::members::own_handle;
use kontiki_cluster::witness::WitnessHealthChecks;

/// The checks of this witness, and what they remember.
pub struct WitnessChecks {
    store: Store,
    dir: PathBuf,
    name: String,
    links: Arc<PeerLinks>,
    storage: DataDirChecks,
}

impl WitnessHealthChecks for WitnessChecks {
    fn new(store: Store, dir: PathBuf, name: String, peers: &ClusterPeers) -> Self {
        Self {
            store,
            dir,
            name,
            links: peers.links.clone(),
            storage: DataDirChecks::default(),
        }
    }

    async fn summary(&self) -> Vec<u8> {
        let witness = &ServerSelector::witness(own_handle(&self.store).unwrap_or_else(|| self.name.clone()));
        let others = self.others();

        let (links, (disk, mut findings), (certificate_expires, of_files)) = tokio::join!(
            join_all(others.iter().map(|other| self.links.probe(other))),
            self.storage.check(witness, &self.store, &self.dir),
            self.check_files(witness)
        );

        findings.extend(of_files);

        findings.extend(storage::of_store(
            witness,
            &json!({"isSound": self.store.is_sound()}),
        ));

        let has_leader = self.store.in_contact(CONTACT_MAX);
        let disks: Vec<_> = disk.into_iter().collect();

        let summary = ServerSummary {
            findings,
            has_leader,
            disks,
            links,
            backups: None,
            certificate_expires,
            rules: None,
        };

        serde_json::to_vec(&summary).unwrap_or_default()
    }

    async fn sample(&self) {
        loop {
            self.links.sample(&self.others());

            // A failure is reported when the status is asked for.
            let _ = self.storage.gauge.measure(disks::DATA, &self.dir).await;
            tokio::time::sleep(SAMPLE_EVERY).await;
        }
    }
}

impl WitnessChecks {
    fn others(&self) -> Vec<MemberInfo> {
        let own = self.store.own_member().map(|own| own.id);

        self.store
            .members()
            .into_iter()
            .filter(|member| Some(member.id) != own)
            .collect()
    }

    /// Also returns the end of the next certificate.
    async fn check_files(&self, witness: &ServerSelector) -> (Option<Timestamp>, Vec<HealthFinding>) {
        let own = witness.clone();
        let store = self.store.clone();
        let dir = self.dir.clone();

        let checking = on_thread(move || {
            let mut found = confirmed(|| {
                storage::damaged_file(&own, &store, &dir)
                    .into_iter()
                    .collect::<Vec<_>>()
            });

            let now = Timestamp::now();

            let listed = certificates::list(dir.parent().unwrap_or(&dir), now).unwrap_or_else(|failure| {
                found.push(own.unchecked("the certificates", failure.summary()));
                Vec::new()
            });

            found.extend(keys::of_certificates(&own, &dir, &listed, now));
            (listed.first().map(|certificate| certificate.expires), found)
        });

        let late = || vec![witness.unchecked("the files", format!("no result within {CHECK_MAX:?}"))];

        tokio::time::timeout(CHECK_MAX, checking)
            .await
            .unwrap_or_else(|_| (None, late()))
    }
}
