//! The token file, with one line per token: `TOKEN,USER,UID[,"GROUP1,GROUP2"]`. It is read once.
//!
//! Upstream: `k8s.io/apiserver/pkg/authentication/token/tokenfile`.

use std::collections::HashMap;

use aws_lc_rs::digest::{SHA256, digest};

use crate::user::UserInfo;

/// The users by the SHA-256 of their token, so that a memory dump does not contain credentials.
#[derive(Debug, Default)]
pub struct TokenFile(HashMap<[u8; 32], UserInfo>);

impl TokenFile {
    /// Reads the content of a token file. If a token is listed twice, the last line counts. Spaces around a column do not
    /// belong to it, and a first line with the names of the columns is no token.
    ///
    /// # Errors
    /// Returns the line and what is wrong with it.
    pub fn read(text: &str) -> Result<TokenFile, String> {
        let mut tokens = HashMap::new();

        for (at, line) in text
            .lines()
            .enumerate()
            .filter(|(_, line)| !line.trim().is_empty())
        {
            let wrong = |why: String| format!("line {}: {why}", at + 1);
            let columns = columns(line).ok_or_else(|| wrong("unclosed quote".to_owned()))?;

            let [token, name, uid, rest @ ..] = columns.as_slice() else {
                return Err(wrong(too_few(line, columns.len())));
            };

            if token.is_empty() || (at == 0 && is_header(token, name)) {
                continue;
            }

            // The column may be the token, and the status shows this error.
            if let Some(index) = columns
                .iter()
                .position(|column| column.starts_with(['“', '”', '„']))
            {
                let number = index + 1;
                return Err(wrong(format!(
                    "column {number} has typographic quotes; use \" instead"
                )));
            }

            let groups = rest
                .first()
                .into_iter()
                .flat_map(|groups| groups.split(','))
                .map(str::trim);

            let groups = groups
                .filter(|group| !group.is_empty())
                .map(str::to_owned)
                .collect();

            let mut user = UserInfo {
                name: name.clone(),
                uid: uid.clone(),
                groups,
                ..UserInfo::default()
            };

            user.mark_authenticated();
            tokens.insert(key(token), user);
        }

        Ok(TokenFile(tokens))
    }

    /// Returns the user of a token.
    pub fn user(&self, token: &str) -> Option<&UserInfo> {
        self.0.get(&key(token))
    }

    /// Returns the digests of the tokens in their order, each with its user.
    pub fn entries(&self) -> Vec<(&[u8], &UserInfo)> {
        let mut entries: Vec<_> = self.0.iter().map(|(key, user)| (key.as_slice(), user)).collect();
        entries.sort_by_key(|(key, _)| *key);
        entries
    }

    /// Returns whether the file contains no tokens.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

fn key(token: &str) -> [u8; 32] {
    digest(&SHA256, token.as_bytes())
        .as_ref()
        .try_into()
        .expect("SHA-256 has 32 bytes")
}

/// What is wrong with a line that has fewer than three columns. Spreadsheets also separate columns in other ways.
fn too_few(line: &str, found: usize) -> String {
    let separator = [(';', "semicolons"), ('\t', "tabs")];

    let other = separator
        .iter()
        .find(|(separator, _)| line.matches(*separator).count() >= 2);

    match other {
        Some((_, name)) => format!("columns are separated by {name}; separate them by commas"),
        None => format!("must have at least 3 columns (token, user name, user uid), found {found}"),
    }
}

/// Whether the first columns are names of columns. Otherwise, the word `token` would be a valid token.
fn is_header(token: &str, name: &str) -> bool {
    let names = ["user", "username", "user name", "name"];
    token.eq_ignore_ascii_case("token") && names.iter().any(|known| name.eq_ignore_ascii_case(known))
}

/// Splits a line at its commas and removes spaces around each column. A column in quotes may contain commas and spaces,
/// and two quotes in it stand for one. Returns `None` if a quote is not closed.
fn columns(line: &str) -> Option<Vec<String>> {
    let mut columns = Vec::new();
    let mut column = String::new();
    let mut quoted = false;

    // The part of the column that came from quotes and is not trimmed.
    let mut kept = 0;
    let mut chars = line.chars().peekable();

    while let Some(next) = chars.next() {
        match next {
            '"' if quoted && chars.peek() == Some(&'"') => {
                chars.next();
                column.push('"');
            }
            '"' if quoted => {
                quoted = false;
                kept = column.len();
            }
            '"' if column.trim().is_empty() => {
                column.clear();
                quoted = true;
            }
            ',' if !quoted => columns.push(finished(&mut column, &mut kept)),
            other => column.push(other),
        }
    }

    columns.push(finished(&mut column, &mut kept));
    (!quoted).then_some(columns)
}

fn finished(column: &mut String, kept: &mut usize) -> String {
    let (quoted, open) = column.split_at(*kept);

    let text = if quoted.is_empty() {
        open.trim().to_owned()
    } else {
        format!("{quoted}{}", open.trim_end())
    };

    column.clear();
    *kept = 0;
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_as_tokens_and_users() {
        let text = "t1,jane,u1\nt2,joe,u2,\"a,b\"\n\n,jill,u3\nt3,\"say \"\"hi\"\"\",u4,c\nt1,jim,u5,\n";
        let file = TokenFile::read(text).expect("a file");

        let told = |token: &str| {
            let user = file.user(token)?;
            Some(format!("{} {} {}", user.name, user.uid, user.groups.join(" ")))
        };

        assert_eq!(told("t1").as_deref(), Some("jim u5 system:authenticated"));
        assert_eq!(told("t2").as_deref(), Some("joe u2 a b system:authenticated"));

        assert_eq!(
            told("t3").as_deref(),
            Some("say \"hi\" u4 c system:authenticated")
        );

        assert_eq!((told(""), told("t4")), (None, None));
        assert!(TokenFile::read("").expect("an empty file").is_empty());
    }

    #[test]
    fn incomplete_lines_are_refused() {
        let error = |text: &str| TokenFile::read(text).expect_err("refused");

        assert_eq!(
            error("t1,jane"),
            "line 1: must have at least 3 columns (token, user name, user uid), found 2"
        );

        assert_eq!(error("t,a,b\nt1,\"jane,u1"), "line 2: unclosed quote");
        let semicolons = "line 1: columns are separated by semicolons; separate them by commas";
        assert_eq!(error("t1;jane;u1;\"a,b\""), semicolons);
        assert_eq!(error("t1\tjane\tu1"), semicolons.replace("semicolons", "tabs"));

        assert_eq!(
            error("t1,jane,u1,“a,b”"),
            "line 1: column 4 has typographic quotes; use \" instead"
        );
    }

    #[test]
    fn lines_are_read_as_people_and_spreadsheets_write_them() {
        let text = "Token,User,UID,Groups\n t1 , jane ,u1 , \"a, b\" \n,,,\n  \nt2,\" joe \",u2,\n";
        let file = TokenFile::read(text).expect("a file");
        let jane = file.user("t1").expect("jane");

        assert_eq!(
            (&*jane.name, &*jane.uid, &*jane.groups.join("+")),
            ("jane", "u1", "a+b+system:authenticated")
        );

        assert_eq!(file.user("t2").expect("joe").name, " joe ", "quoted spaces stay");
        assert_eq!(file.0.len(), 2, "the header is no token");
    }
}
