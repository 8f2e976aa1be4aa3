//! Keeps the steps that a page does not show from doing the work of its reader.
//!
//! Such a step calls one function of prepare.sh, whose name says what it stands for:
//!
//! | Name | Stands for | Rule |
//! |---|---|---|
//! | `given_*` | the cluster and the hosts that the page says its reader has | It precedes all commands of the page. |
//! | `world_*` | a fault, a disk, or a server outside the cluster | It uses none of the reader's tools. |
//! | `check_*` | an assertion | Later steps must work without it. |
//!
//! Only `given_*` passes variables and a working directory on to later steps.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use regex::Regex;

use super::page::{CommandBlock, DocsPage};

/// The programs with which a reader acts on a cluster or its hosts.
const TOOLS: &str = r#"(?m)(^|[\s(;|&"])(kontiki|\$KONTIKI"|kubectl|helm|systemctl|scp)\s"#;

/// The bodies of the functions in prepare.sh, by their names.
pub struct HiddenFunctions(BTreeMap<String, String>);

impl HiddenFunctions {
    /// Reads a script whose functions begin at the start of a line.
    pub fn of(script: &str) -> Self {
        let function = Regex::new(r"(?m)^(\w+)\(\) \{(.*\}$|(?s:.*?)^\})").expect("a constant expression");

        let functions = function
            .captures_iter(script)
            .map(|found| (found[1].to_owned(), found[2].to_owned()));

        Self(functions.collect())
    }

    /// Fails if a hidden step of a page breaks its rule.
    pub fn check(&self, page: &DocsPage) -> Result<()> {
        let mut has_begun = false;

        for step in &page.steps {
            if !step.is_hidden {
                has_begun |= step.skipped.is_none() && !step.is_lost;
            } else if let Err(error) = self.check_step(step, has_begun) {
                bail!("{}:{}: {error}", page.path.display(), step.line);
            }
        }

        Ok(())
    }

    fn check_step(&self, step: &CommandBlock, has_begun: bool) -> Result<()> {
        let name = &step.script;
        ensure!(
            self.0.contains_key(name),
            "`{name}` is not the name of a function in prepare.sh"
        );

        match name.split_once('_') {
            Some(("given", _)) => ensure!(
                !has_begun,
                "{name} follows a command of the page; show it as a step"
            ),
            Some(("world", _)) => ensure!(
                !self.uses_tools(name),
                "{name} uses a tool of the reader; show it as a step"
            ),
            Some(("check", _)) => {}
            _ => bail!("{name} must begin with given_, world_ or check_"),
        }

        Ok(())
    }

    /// Whether a function uses one of the tools, or calls a function that does.
    fn uses_tools(&self, name: &str) -> bool {
        let body = &self.0[name];
        let mut words = body.split(|letter: char| !letter.is_alphanumeric() && letter != '_');

        Regex::new(TOOLS).expect("a constant expression").is_match(body)
            || words.any(|word| self.0.contains_key(word) && self.uses_tools(word))
    }
}

#[test]
fn a_hidden_step_only_stands_in_for_the_world() {
    let functions = HiddenFunctions::of(
        "given_a_cluster() { kontiki install server; }\n\
         unit() {\n    systemctl start kontiki\n}\n\
         world_starts_it() { unit; }\n\
         world_loses_a_file() {\n    rm /var/lib/kontiki/server/join-token\n}\n",
    );

    let command = "```sh\nkontiki status\n```\n";

    for (before, hidden, is_allowed) in [
        ("", "given_a_cluster", true),
        (command, "given_a_cluster", false),
        (command, "world_loses_a_file", true),
        (command, "world_starts_it", false),
        ("", "unit", false),
        ("", "given_a_cluster; kubectl cordon third", false),
    ] {
        let text = format!("{before}<!-- test: prepare: {hidden} -->\n");
        let page = DocsPage::parse("page.md".into(), &text).expect("a valid page");
        assert_eq!(functions.check(&page).is_ok(), is_allowed, "{text}");
    }
}
