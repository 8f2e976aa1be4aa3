//! Commands that Kontiki prints, and that users paste into a shell.
//!
//! Tenants choose names, keys and references, and administrators paste the advice about them. So a command is a literal
//! template whose arguments are all quoted:
//!
//! ```
//! let name = "tls$(reboot)";
//! let command = values::command_line!("kubectl get secret/{} -n {}", name, "shop");
//! assert_eq!(command.as_str(), "kubectl get secret/'tls$(reboot)' -n shop");
//! ```
//!
//! The test `tidy` refuses a command in any other format string. Quotes do not keep a program from reading `-x` as an option,
//! so a name that the API does not validate follows its resource or an equals sign, as above.

use std::borrow::Cow;
use std::fmt;
use std::path::{Path, PathBuf};

/// Builds a [`CommandLine`] from a literal template with `{}`, and quotes each argument. An argument that is itself a
/// [`CommandLine`] is inserted unchanged.
#[macro_export]
macro_rules! command_line {
    ($template:literal $(, $argument:expr)* $(,)?) => {
        // Behind `concat!`, a template cannot capture variables, which would not be quoted.
        $crate::shell::CommandLine::from_template(format_args!(
            concat!($template),
            $($crate::shell::ShellArgument::to_shell(&$argument)),*
        ))
    };
}

/// A command, or some of its words, in which no text of a user has a meaning for the shell.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommandLine(String);

impl CommandLine {
    /// Only for [`command_line!`].
    #[doc(hidden)]
    pub fn from_template(formatted: fmt::Arguments<'_>) -> Self {
        Self(formatted.to_string())
    }

    /// The arguments with spaces between them. Empty command lines are left out.
    pub fn of_words<T: ShellArgument>(words: impl IntoIterator<Item = T>) -> Self {
        let quoted: Vec<String> = words
            .into_iter()
            .map(|word| word.to_shell().0)
            .filter(|word| !word.is_empty())
            .collect();

        Self(quoted.join(" "))
    }

    /// The text for the shell.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for CommandLine {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl From<CommandLine> for String {
    fn from(command: CommandLine) -> Self {
        command.0
    }
}

/// A value that [`command_line!`] can insert.
pub trait ShellArgument {
    /// What a shell reads as this value.
    fn to_shell(&self) -> CommandLine;
}

impl ShellArgument for CommandLine {
    fn to_shell(&self) -> CommandLine {
        self.clone()
    }
}

impl<T: ShellArgument + ?Sized> ShellArgument for &T {
    fn to_shell(&self) -> CommandLine {
        (**self).to_shell()
    }
}

impl ShellArgument for Path {
    fn to_shell(&self) -> CommandLine {
        quoted(self.display())
    }
}

impl ShellArgument for PathBuf {
    fn to_shell(&self) -> CommandLine {
        self.as_path().to_shell()
    }
}

macro_rules! quoted_as_displayed {
    ($($type:ty),*) => {
        $(impl ShellArgument for $type {
            fn to_shell(&self) -> CommandLine {
                quoted(self)
            }
        })*
    };
}

quoted_as_displayed!(str, String, Cow<'_, str>, u8, u16, u32, u64, usize, i32, i64);

/// One word that sh, bash, zsh and fish read as this text.
pub fn quoted(text: impl fmt::Display) -> CommandLine {
    let text = text.to_string();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._/:=@+,%".contains(&byte);

    // zsh replaces `=NAME` by the path of a program.
    if !text.is_empty() && !text.starts_with('=') && text.bytes().all(is_plain) {
        return CommandLine(text);
    }

    let mut word = String::from("'");
    for character in text.chars() {
        match character {
            '\'' => word.push_str(r"'\''"),
            // In fish, a backslash also escapes between single quotes.
            '\\' => word.push_str(r"'\\'"),
            other => word.push(other),
        }
    }
    word.push('\'');

    CommandLine(word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_each_argument_as_it_was_given() {
        let pieces = [
            "", "a", " ", "'", "\"", "\\", "$(false)", "`false`", ";", "\n", "*", "~", "=", "!", "#", "é",
        ];

        let words: Vec<String> = pieces
            .iter()
            .flat_map(|first| pieces.map(|second| format!("{first}{second}")))
            .collect();

        let command = command_line!(r"printf '%s\0' {}", CommandLine::of_words(&words));
        let printed = std::process::Command::new("sh")
            .args(["-c", command.as_str()])
            .output()
            .unwrap();

        let printed = String::from_utf8(printed.stdout).unwrap();
        assert_eq!(printed.split_terminator('\0').collect::<Vec<_>>(), words);
    }

    #[test]
    fn ordinary_words_stay_plain_and_nothing_is_quoted_twice() {
        let object = command_line!("pod/{} -n {}", "a b", "shop");
        let command = command_line!("kubectl delete {} --grace-period={}", object, 30);

        assert_eq!(
            command.as_str(),
            "kubectl delete pod/'a b' -n shop --grace-period=30"
        );
    }
}
