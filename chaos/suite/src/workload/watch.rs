//! Writers change a few ConfigMaps. One watcher stays with each server, and one changes its server at every resume.

use std::sync::OnceLock;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;

use crate::client::{WorkloadClient, config_map, number, revision};
use crate::cluster::WorkloadRequest;
use crate::history::{EntryOutcome, HistoryFact, RecordedWatchEvent, Revision};

const OBJECTS: &str = "/api/v1/namespaces/watch/configmaps";
const KEYS: u64 = 3;
/// Changes pile up meanwhile, so that a watch begins in the history.
const RESUME_PAUSE: Duration = Duration::from_millis(200);

pub async fn prepare(mut client: WorkloadClient) {
    for key in 0..KEYS {
        client.create(OBJECTS, config_map(key, 0)).await;
    }
}

pub async fn run(mut client: WorkloadClient) {
    let last = OnceLock::new();
    let homes = (0..client.servers.count()).map(Some).chain([None]);
    let watching = join_all(homes.map(|home| watch(client.fork(), home, &last)));

    let writing = async {
        join_all((0..2).map(|_| write(client.fork()))).await;
        let request = WorkloadRequest::put(&format!("{OBJECTS}/0"), config_map(0, client.unique()));
        let answer = client.insist(request, None).await;
        last.get_or_init(|| revision(&answer.body));
    };

    tokio::join!(watching, writing);
}

async fn write(mut client: WorkloadClient) {
    while client.goes_on(200).await {
        let key = client.random.below(KEYS);
        let value = client.unique();

        let answer = client
            .send(WorkloadRequest::put(
                &format!("{OBJECTS}/{key}"),
                config_map(key, value),
            ))
            .await;

        client.record(
            &answer,
            HistoryFact::Published {
                value,
                revision: revision(&answer.body),
            },
        );
    }
}

/// Watches until it has seen the last write.
async fn watch(mut client: WorkloadClient, home: Option<usize>, last: &OnceLock<Revision>) {
    let mut reached = revision(&client.insist(WorkloadRequest::get(OBJECTS), home).await.body);

    while last.get().is_none_or(|last| reached < *last) {
        tokio::time::sleep(RESUME_PAUSE).await;
        client.move_on();
        client.server = home.unwrap_or(client.server);
        let began = client.history.now();
        let after = reached;
        let mut events = Vec::new();
        let mut stream = client.watch(OBJECTS, after).await;

        while let Some(event) = stream.next().await {
            let object = &event["object"];

            if event["type"] == "ERROR" {
                if object["code"] == 410 {
                    reached = revision(&client.insist(WorkloadRequest::get(OBJECTS), home).await.body);
                }

                break;
            }

            reached = revision(object);

            events.push(match event["type"] == "BOOKMARK" {
                true => RecordedWatchEvent::Bookmark(reached),
                false => RecordedWatchEvent::Change {
                    revision: reached,
                    value: number(&object["data"]["value"]),
                },
            });
        }

        client
            .history
            .since(began, EntryOutcome::Ok, HistoryFact::Watched { after, events });
    }
}
