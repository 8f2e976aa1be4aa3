//! The list of what does not carry over. Findings with the same text are counted together.

use std::collections::BTreeMap;

use serde::Serialize;

use super::entries::{FindingTemplate, INGRESS_CHANGES, ImportSeverity};

/// The number of objects that a finding names. Each Ingress that changes is named, because its owner has to check it.
const NAMED_MAX: usize = 5;

/// Something that does not carry over from the source.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct ImportFinding {
    /// How much it matters.
    pub level: ImportSeverity,
    /// What it is about. Programs that read the output can rely on this name.
    pub topic: &'static str,
    /// The kind of finding, which is stable too.
    pub id: &'static str,
    /// What happens, and what to do.
    pub text: String,
    /// The number of objects that it concerns.
    pub count: usize,
    /// The first of them.
    pub objects: Vec<String>,
}

#[derive(Default)]
pub(super) struct ImportFindings(BTreeMap<(FindingTemplate, String), (usize, Vec<String>)>);

impl ImportFindings {
    /// `values` fill the gaps in the text of the entry.
    pub(super) fn add(&mut self, entry: FindingTemplate, values: &[&str], object: Option<&str>) {
        let (count, objects) = self.0.entry((entry, entry.text(values))).or_default();
        *count += usize::from(object.is_some());
        let is_named = *count <= NAMED_MAX || entry == INGRESS_CHANGES;
        objects.extend(object.filter(|_| is_named).map(str::to_owned));
    }

    /// The most serious ones first.
    pub(super) fn sorted(self) -> Vec<ImportFinding> {
        let finding =
            |((entry, text), (count, objects)): ((FindingTemplate, String), (usize, Vec<String>))| {
                let (level, topic, id) = entry.head();

                ImportFinding {
                    level,
                    topic,
                    id,
                    text,
                    count,
                    objects,
                }
            };

        self.0.into_iter().map(finding).collect()
    }
}
