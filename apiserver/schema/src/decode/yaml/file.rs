//! Reads the YAML of a file that a person has written. Unlike in the body of a request, no part of it may go unread.

use granit_parser::Event;

use super::{DUPLICATES, YamlNumbers, YamlReader};
use crate::Tree;

/// Why the text of a file cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum YamlFileError {
    /// The text is not YAML, or is too large.
    #[error("{message}")]
    Syntax {
        /// The line, if the parser knows it.
        line: Option<usize>,
        /// The parser's message, which may quote the text.
        message: String,
    },
    /// A mapping has a key twice. The text has a line for each such key.
    #[error("{DUPLICATES}{0}")]
    DuplicateKeys(String),
    /// More than one document has content.
    #[error(
        "a second document begins at line {line}; remove the --- before it, or put it into a file of its own"
    )]
    SecondDocument {
        /// The line of its first value.
        line: usize,
    },
}

/// Reads the only document of a file in YAML or JSON. Documents without content do not count, and a file without any
/// gives null.
pub fn yaml_file(text: &str, numbers: YamlNumbers) -> Result<Tree, YamlFileError> {
    let mut reader = YamlReader::new(text, numbers);
    let mut content = Tree::Null;

    loop {
        let document = next_document(&mut reader).map_err(|message| YamlFileError::Syntax {
            line: reader.error_line,
            message,
        })?;

        match document {
            None => break,
            Some((Tree::Null, _)) => {}
            Some((tree, _)) if content.is_null() => content = tree,
            Some((_, line)) => return Err(YamlFileError::SecondDocument { line }),
        }
    }

    if reader.duplicates.texts.is_empty() {
        Ok(content)
    } else {
        Err(YamlFileError::DuplicateKeys(reader.duplicates.texts.join("\n")))
    }
}

/// The next document with its first line.
fn next_document(reader: &mut YamlReader<'_>) -> Result<Option<(Tree, usize)>, String> {
    loop {
        match reader.next()? {
            (Event::StreamEnd { .. }, _) => return Ok(None),
            (Event::DocumentEnd { .. }, _) => {}
            (event, span) => return Ok(Some((reader.value(event)?, span.start.line()))),
        }
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn documents_without_content_do_not_count() {
        for text in [
            "a: 1",
            "# head\n---\na: 1\n---\n",
            "---\n# licence\n---\na: 1\n...\n---\n# b: 2\n",
            "%YAML 1.1\n---\n{\"a\": 1}\n",
        ] {
            assert_eq!(
                yaml_file(text, YamlNumbers::Resolved),
                Ok(json!({"a": 1})),
                "{text}"
            );
        }

        assert_eq!(yaml_file("# nothing\n", YamlNumbers::Resolved), Ok(Tree::Null));
    }

    #[test]
    fn nothing_goes_unread() {
        let refused = |text| yaml_file(text, YamlNumbers::Resolved).expect_err(text);

        assert_eq!(
            refused("a: 1\n---\nb: 2\n"),
            YamlFileError::SecondDocument { line: 3 }
        );
        assert_eq!(
            refused("a: 1\n...\nb: 2\n"),
            YamlFileError::SecondDocument { line: 3 }
        );
        assert!(matches!(refused("a: 1\na: 2\n"), YamlFileError::DuplicateKeys(_)));
        assert!(matches!(
            refused("{\"a\": 1}\n{\"b\": 2}\n"),
            YamlFileError::Syntax { line: Some(2), .. }
        ));
    }

    #[test]
    fn numbers_can_stay_text() {
        assert_eq!(
            yaml_file("a: [010, 1.10, 1e3, 0x1f, 7, true, ~]", YamlNumbers::AsText),
            Ok(json!({"a": ["010", "1.10", "1e3", "0x1f", "7", true, null]}))
        );
    }
}
