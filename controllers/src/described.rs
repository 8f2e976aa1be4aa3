//! Reads the objects that tests describe in words, such as `a ready, b pending node=m`.
//!
//! Commas separate the objects. Each has a name, followed by flags and `key=value` pairs. A test decides what the words mean.

/// One object of a test.
pub(crate) struct Described<'a> {
    pub(crate) name: &'a str,
    words: Vec<&'a str>,
}

impl<'a> Described<'a> {
    /// Panics at a flag or key that is not `known`, because a misspelled word would silently change the case.
    pub(crate) fn new(text: &'a str, known: &[&str]) -> Described<'a> {
        let mut words: Vec<&str> = text.split_whitespace().collect();
        let name = words.remove(0);

        for word in &words {
            let key = word.split('=').next().unwrap_or_default();
            assert!(known.contains(&key), "unknown word {word} in {text}");
        }

        Described { name, words }
    }

    pub(crate) fn is(&self, flag: &str) -> bool {
        self.words.contains(&flag)
    }

    pub(crate) fn value(&self, key: &str) -> Option<&'a str> {
        self.values(key).first().copied()
    }

    pub(crate) fn values(&self, key: &str) -> Vec<&'a str> {
        let pairs = self.words.iter().copied().filter_map(|word| word.split_once('='));
        pairs
            .filter(|(name, _)| *name == key)
            .map(|(_, value)| value)
            .collect()
    }
}

/// Splits a list into the descriptions of its objects.
pub(crate) fn each(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|text| !text.is_empty())
}
