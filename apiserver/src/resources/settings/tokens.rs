//! The issuers, audiences and algorithms of the tokens of service accounts.

use access::tokens::{DEFAULT_ISSUER, TokenAlgorithm, TokenClaims, legacy};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TokenSettings {
    /// Never empty. The first one issues tokens, and those of all are accepted.
    pub(crate) issuers: Vec<String>,
    audiences: Vec<String>,
    /// The URL of the keys in the discovery document; empty for that of the server which is asked.
    pub(crate) jwks_uri: String,
    pub(crate) allows_ecdsa: bool,
}

impl Default for TokenSettings {
    fn default() -> Self {
        Self {
            issuers: vec![DEFAULT_ISSUER.to_owned()],
            audiences: Vec::new(),
            jwks_uri: String::new(),
            allows_ecdsa: false,
        }
    }
}

impl TokenSettings {
    /// The issuer of new tokens.
    pub(crate) fn issuer(&self) -> &str {
        &self.issuers[0]
    }

    /// The audiences of the API. By default they are the issuers, as in upstream.
    pub(crate) fn audiences(&self) -> &[String] {
        if self.audiences.is_empty() {
            &self.issuers
        } else {
            &self.audiences
        }
    }

    /// The algorithms of new tokens, which the discovery documents list.
    pub(crate) fn algorithms(&self) -> &'static [TokenAlgorithm] {
        if self.allows_ecdsa && self.issuer() == DEFAULT_ISSUER {
            &[TokenAlgorithm::Rs256, TokenAlgorithm::Es256]
        } else {
            &[TokenAlgorithm::Rs256]
        }
    }

    /// The algorithm of a new token.
    pub(crate) fn algorithm_for(&self, claims: &TokenClaims) -> TokenAlgorithm {
        if claims.is_internal() && self.algorithms().contains(&TokenAlgorithm::Es256) {
            TokenAlgorithm::Es256
        } else {
            TokenAlgorithm::Rs256
        }
    }

    pub(super) fn set_issuers(&mut self, value: &str) -> Result<(), String> {
        let issuers = list(value)?;

        for issuer in &issuers {
            if issuer == legacy::ISSUER {
                return Err(format!("{issuer} is the issuer of tokens in Secrets; use a URL"));
            }

            if issuer.contains(':') && issuer.parse::<http::Uri>().is_err() {
                return Err(format!("{issuer} contains a colon and is not a URL"));
            }
        }

        self.issuers = if issuers.is_empty() {
            Self::default().issuers
        } else {
            issuers
        };

        Ok(())
    }

    pub(super) fn set_audiences(&mut self, value: &str) -> Result<(), String> {
        self.audiences = list(value)?;
        Ok(())
    }

    pub(super) fn set_jwks_uri(&mut self, value: &str) -> Result<(), &'static str> {
        if !value.is_empty()
            && !value
                .parse::<http::Uri>()
                .is_ok_and(|url| url.scheme_str() == Some("https"))
        {
            return Err("must be a URL that starts with https://");
        }

        value.clone_into(&mut self.jwks_uri);
        Ok(())
    }
}

fn list(value: &str) -> Result<Vec<String>, String> {
    let mut items = Vec::new();

    for item in value
        .split(',')
        .map(|item| item.trim().to_owned())
        .filter(|item| !item.is_empty())
    {
        if items.contains(&item) {
            return Err(format!("{item} is listed twice"));
        }

        items.push(item);
    }

    Ok(items)
}
