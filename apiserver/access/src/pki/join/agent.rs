//! The token with which worker nodes join. It contains a bootstrap token, so that it grants much less than the token of
//! servers.
//!
//! ```text
//! KT1.<SHA-256 of the authority's public key, hex>.<id of the bootstrap token>.<its secret>
//! ```
//!
//! Every server computes the same agent token from the join token. The join token cannot be computed from it.

use std::fmt;

use rustls::ClientConfig;

use super::{JoinToken, PREFIX, PkiError};
use crate::bootstrap_token::BootstrapToken;

/// The characters of a bootstrap token.
const ALPHABET: &[u8; 36] = b"abcdefghijklmnopqrstuvwxyz0123456789";
const ID_BYTES: usize = 6;
const SECRET_BYTES: usize = 16;

/// A token that authorizes worker nodes to join the cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct AgentToken {
    /// The SHA-256 of the authority's public key in hexadecimal.
    pin: String,
    /// `ID.SECRET`
    bootstrap: String,
}

impl AgentToken {
    /// The agent token that belongs to a join token.
    pub fn of(token: &JoinToken) -> AgentToken {
        let text = format!("kontiki agent token {}", token.secret);

        // 512 bits, so that each character comes from other bits.
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA512, text.as_bytes());

        AgentToken {
            pin: token.pin.clone(),
            bootstrap: bootstrap(digest.as_ref()),
        }
    }

    /// Generates a further token for the same cluster.
    pub fn generate(token: &JoinToken) -> AgentToken {
        let mut bytes = [0; 64];
        aws_lc_rs::rand::fill(&mut bytes).expect("the operating system has randomness");

        AgentToken {
            pin: token.pin.clone(),
            bootstrap: bootstrap(&bytes),
        }
    }

    /// Parses an agent token, or the join token of servers, which contains it. Returns `None` if the text has another
    /// format.
    pub fn parse(text: &str) -> Option<AgentToken> {
        if let Some(token) = JoinToken::parse(text) {
            return Some(AgentToken::of(&token));
        }

        let (pin, bootstrap) = text
            .trim()
            .strip_prefix(PREFIX)?
            .strip_prefix('.')?
            .split_once('.')?;

        let is_pin = pin.len() == 64 && pin.bytes().all(|byte| byte.is_ascii_hexdigit());
        BootstrapToken::parse(bootstrap).filter(|_| is_pin)?;

        Some(AgentToken {
            pin: pin.to_lowercase(),
            bootstrap: bootstrap.to_owned(),
        })
    }

    /// The bootstrap token, `ID.SECRET`.
    pub fn bootstrap_token(&self) -> &str {
        &self.bootstrap
    }

    /// Returns a TLS configuration that trusts only servers of the authority that the token names, see
    /// [`JoinToken::client`].
    ///
    /// # Errors
    /// The TLS provider supports no protocol version.
    pub fn client(&self) -> Result<ClientConfig, PkiError> {
        super::pinned(&self.pin)
    }
}

/// `ID.SECRET`, with one character for each two bytes.
fn bootstrap(bytes: &[u8]) -> String {
    let letters = bytes.chunks(2).map(|pair| {
        let number = pair
            .iter()
            .fold(0, |number, byte| number << 8 | usize::from(*byte));

        char::from(ALPHABET[number % ALPHABET.len()])
    });

    let mut text: String = letters.take(ID_BYTES + SECRET_BYTES).collect();
    text.insert(ID_BYTES, '.');
    text
}

impl fmt::Display for AgentToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{PREFIX}.{}.{}", self.pin, self.bootstrap)
    }
}

impl fmt::Debug for AgentToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{PREFIX}.{}.…", self.pin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_server_computes_the_same_token() {
        let token = JoinToken::parse(&format!("KT1.{}.{}", "ab".repeat(32), "cd".repeat(16))).expect("valid");
        let agent = AgentToken::of(&token);
        let text = agent.to_string();
        assert_eq!(AgentToken::parse(&format!("{text}\n")).as_ref(), Some(&agent));

        assert_eq!(
            AgentToken::parse(&token.to_string()).as_ref(),
            Some(&agent),
            "servers' token"
        );

        assert!(BootstrapToken::parse(agent.bootstrap_token()).is_some(), "{text}");
        assert!(!text.contains(&token.secret) && !format!("{agent:?}").contains(agent.bootstrap_token()));
        let other = JoinToken::parse(&format!("KT1.{}.{}", "ab".repeat(32), "ce".repeat(16))).expect("valid");
        assert_ne!(AgentToken::of(&other).bootstrap, agent.bootstrap);
        let further = AgentToken::generate(&token);
        assert_eq!(AgentToken::parse(&further.to_string()), Some(further.clone()));
        assert_ne!(AgentToken::generate(&token), further);

        for wrong in [
            "",
            "abcdef.0123456789abcdef",
            "KT1.ab.abcdef.0123456789abcdef",
            &text[..text.len() - 1],
        ] {
            assert_eq!(AgentToken::parse(wrong), None, "{wrong}");
        }
    }
}
