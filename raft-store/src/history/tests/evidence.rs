//! Records that only the history has, in memory, in a generation, and among the kept changes.

use mvcc::StoredObject;

use super::undeleting::SMALL;
use super::*;

impl Rig {
    /// Writes records of Ann's namespace in one transaction.
    fn record(&mut self, records: &[(&str, &str)]) {
        let operations = records.iter().flat_map(|&(name, content)| {
            evidence_operations(StoredObject {
                key: Key::new(EVIDENCE, "ann", name),
                ..object(name, content)
            })
        });

        self.commit(operations.collect());
    }

    fn evidence(&self, after: Revision) -> Vec<String> {
        let mut reader = self.history.reader();
        let places = reader.find_evidence(Some("ann"), after, &|name| name == "web");

        let entries = places
            .unwrap()
            .into_iter()
            .map(|place| reader.read_evidence(&place).unwrap().unwrap());

        entries.map(|entry| crate::tests::fixture::text(&entry)).collect()
    }
}

#[test]
fn evidence_takes_no_memory_of_the_state_and_outlasts_the_flood_of_another_namespace() {
    let mut rig = Rig::new(SMALL);
    rig.record(&[("web", "1"), ("web", "2"), ("other", "3")]);
    let first = rig.machine.state().revision();

    assert_eq!(rig.machine.state().view().bytes(), 0);
    assert_eq!(rig.evidence(Revision::ZERO), ["2", "1"]);

    rig.history.write();
    rig.compact();
    rig.restart();
    rig.record(&[("web", "4")]);
    assert_eq!(rig.evidence(Revision::ZERO), ["4", "2", "1"]);

    rig.flood();
    rig.restart();
    rig.record(&[("web", "5")]);
    assert_eq!(rig.evidence(Revision::ZERO), ["5", "4", "2", "1"]);
    assert_eq!(rig.evidence(first), ["5", "4"]);
}
