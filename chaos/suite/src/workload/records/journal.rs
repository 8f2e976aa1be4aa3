//! The pods of the workload, and the directory of the machine through which they report.
//!
//! The writers of all hosts append to one file there, so its lines have their true order, whatever the cluster knows of a pod.

use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};

use crate::history::{EntryOutcome, HistoryEntry, HistoryFact, HistoryRecorder, RecordRange, VolumeContents};

pub const CLAIMS: [&str; 2] = ["first", "second"];
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

/// It ignores SIGTERM, so it writes until it is killed. A record has 32 bytes, and never crosses the end of a sector.
const WRITER: &str = r#"set -e
id=$(( $(od -An -N4 -tu4 /dev/urandom) + 1 ))
sync -f /first /second
for volume in first second; do for file in log head; do
    [ ! -e /$volume/$file ] || cat /$volume/$file >/journal/$id.$volume.$file
done; done
echo "opened $id $NODE" >>/journal/lines
number=0
while :; do
    number=$((number + 1))
    for volume in first second; do
        printf '%015d %015d\n' $id $number >>/$volume/log
        sync /$volume/log /$volume
        printf '%015d %015d\n' $id $number 1<>/$volume/head
        sync /$volume/head /$volume
    done
    echo "synced $id $number" >>/journal/lines
    sleep 0.05
done"#;

pub struct WriterJournal(pub PathBuf);

impl WriterJournal {
    /// The spec of the pod that writes.
    pub fn writer(&self) -> Value {
        let mut spec = self.pod(WRITER, &CLAIMS.map(|claim| (claim, claim)));

        spec["containers"][0]["env"] =
            json!([{"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}}]);

        spec
    }

    /// The spec of a pod that reports, under a number, what a claim holds in the place of one of [`CLAIMS`].
    pub fn reader(&self, number: u64, claim: &str, original: &str) -> Value {
        let file = format!("/{original}/$file");

        let script = format!(
            "set -e; for file in log head; do [ ! -e {file} ] || cat {file} >/journal/{number}.{original}.$file; done"
        );

        let mut spec = self.pod(&script, &[(original, claim)]);
        spec["restartPolicy"] = "OnFailure".into();
        spec
    }

    fn pod(&self, script: &str, claims: &[(&str, &str)]) -> Value {
        let mut volumes = vec![json!({"name": "journal", "hostPath": {"path": self.0, "type": "Directory"}})];

        volumes.extend(
            claims
                .iter()
                .map(|(name, claim)| json!({"name": name, "persistentVolumeClaim": {"claimName": claim}})),
        );

        let names = std::iter::once("journal").chain(claims.iter().map(|(name, _)| *name));

        let mounts: Vec<Value> = names
            .map(|name| json!({"name": name, "mountPath": format!("/{name}")}))
            .collect();

        let container = json!({"name": "main", "image": "busybox:1.36", "command": ["sh", "-c", script], "volumeMounts": mounts});
        json!({"containers": [container], "volumes": volumes, "terminationGracePeriodSeconds": 1})
    }

    /// The files that a pod has reported under a number. A missing file counts as an empty one.
    pub fn contents(&self, number: u64) -> VolumeContents {
        std::array::from_fn(|index| {
            let name = format!("{number}.{}.{}", CLAIMS[index / 2], ["log", "head"][index % 2]);

            records(&String::from_utf8_lossy(
                &std::fs::read(self.0.join(name)).unwrap_or_default(),
            ))
        })
    }

    /// The complete lines from an offset on. There are none before the first writer has started.
    pub fn lines(&self, offset: u64) -> String {
        let mut text = String::new();

        if let Ok(mut file) = std::fs::File::open(self.0.join("lines")) {
            file.seek(SeekFrom::Start(offset))
                .and_then(|_| file.read_to_string(&mut text))
                .expect("a readable journal");
        }

        text.truncate(text.rfind('\n').map_or(0, |end| end + 1));
        text
    }

    /// Records what the writers report, and passes each entry to `see`. Never returns.
    pub async fn follow(&self, history: HistoryRecorder, see: impl Fn(&HistoryEntry)) {
        let mut offset = 0;
        let mut began = 0;

        loop {
            let looked = history.now();
            let text = self.lines(offset);
            let ended = history.now();
            offset += text.len() as u64;

            let mut facts: Vec<HistoryFact> = text
                .lines()
                .map(|line| self.fact(line).expect("a line of a writer"))
                .collect();

            // Of consecutive acknowledgements of a writer, the last one says everything.
            facts.reverse();
            facts.dedup_by(|one, other| matches!((one, other), (HistoryFact::Synced { writer: a, .. }, HistoryFact::Synced { writer: b, .. }) if a == b));

            for fact in facts.into_iter().rev() {
                let entry = HistoryEntry {
                    began,
                    ended,
                    server: None,
                    outcome: EntryOutcome::Ok,
                    fact,
                };

                see(&entry);
                history.record(entry);
            }

            began = looked;
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    fn fact(&self, line: &str) -> Option<HistoryFact> {
        let [verb, writer, last] = line.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };

        let writer = writer.parse().ok()?;

        Some(match verb {
            "opened" => HistoryFact::Opened {
                writer,
                node: last.to_owned(),
                found: self.contents(writer),
            },
            _ => HistoryFact::Synced {
                writer,
                number: last.parse().ok()?,
            },
        })
    }
}

fn records(text: &str) -> Vec<RecordRange> {
    let mut all: Vec<RecordRange> = Vec::new();

    for line in text.split_inclusive('\n') {
        let words = line.strip_suffix('\n').and_then(|line| line.split_once(' '));

        let (writer, number) = words
            .and_then(|(a, b)| a.parse().ok().zip(b.parse().ok()))
            .unwrap_or((0, 0));

        match all.last_mut() {
            Some(last) if last.0 == writer && last.2 + 1 == number => last.2 = number,
            _ => all.push(RecordRange(writer, number, number)),
        }
    }

    all
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_and_damage_stay_visible() {
        let found = records("07 01\n07 02\n07 04\n\0\0\0\n08 01\n08 02");
        let damage = RecordRange(0, 0, 0);

        assert_eq!(
            found,
            [
                RecordRange(7, 1, 2),
                RecordRange(7, 4, 4),
                damage,
                RecordRange(8, 1, 1),
                damage
            ]
        );
    }
}
