//! The requests for an account and for one certificate.
//!
//! All namespaces share the account, and an authority remembers for weeks that an account has validated a host. A namespace
//! could then get a certificate for a host that has moved elsewhere. No authorization is therefore used twice.

use std::collections::BTreeSet;
use std::time::Duration;

use controller_runtime::{Client, failure};
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, NewAccount, NewOrder, Order, OrderStatus,
    RetryPolicy,
};
use netproxy::challenges::AcmeChallenge;

use crate::certificate::PemKeyPair;
use crate::solver;
use crate::transport::{AcmeTransport, causes};

/// Other orders wait during this time.
const ORDER_MAX: Duration = Duration::from_secs(300);
const CLEANUP_MAX: Duration = Duration::from_secs(30);
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));

#[derive(Debug, thiserror::Error)]
pub enum AcmeOrderError {
    #[error("{:.600}", causes(.0))]
    Authority(#[from] instant_acme::Error),
    #[error("cannot pass the challenges to the nodes: {}", failure::message(.0))]
    Solver(#[from] Box<kube::Error>),
    #[error(
        "the authority cannot validate {host:.253}, which must lead to port 80 of the Ingress: {detail:.500}"
    )]
    Validation { host: String, detail: String },
    #[error("the authority does not offer the challenge HTTP-01")]
    NoChallenge,
    #[error("the authority has reused the validation of an earlier order")]
    Reused,
    #[error("the authority has declared the order invalid without a reason")]
    Invalid,
    #[error("the authority has not completed the order in time")]
    Timeout,
}

impl AcmeOrderError {
    pub fn is_unknown_account(&self) -> bool {
        matches!(self, Self::Authority(instant_acme::Error::Api(problem))
            if problem.r#type.as_deref() == Some("urn:ietf:params:acme:error:accountDoesNotExist"))
    }
}

/// Opens the account with these credentials. Without any, it registers one and sets them.
pub async fn account(
    transport: &AcmeTransport,
    directory: &str,
    credentials: &mut Option<String>,
) -> Result<Account, instant_acme::Error> {
    let builder = Account::builder_with_http(Box::new(transport.clone()));

    if let Some(credentials) = credentials {
        return builder.from_credentials(serde_json::from_str(credentials)?).await;
    }

    let new = NewAccount {
        contact: &[],
        terms_of_service_agreed: true,
        only_return_existing: false,
    };

    let (account, created) = builder.create(&new, directory.to_owned(), None).await?;
    *credentials = Some(serde_json::to_string(&created)?);
    Ok(account)
}

/// Orders a certificate with a new key.
pub async fn certificate(
    client: &Client,
    account: &Account,
    hosts: &BTreeSet<String>,
) -> Result<PemKeyPair, AcmeOrderError> {
    let identifiers: Vec<_> = hosts.iter().cloned().map(Identifier::Dns).collect();
    let mut order = account.new_order(&NewOrder::new(&identifiers)).await?;

    let completing = async {
        solver::publish(client, &challenges(&mut order).await?)
            .await
            .map_err(Box::new)?;

        validate(&mut order).await?;
        let key = order.finalize().await?;

        Ok(PemKeyPair {
            chain: order.poll_certificate(&POLLING).await?,
            key,
        })
    };

    let outcome = tokio::time::timeout(ORDER_MAX, completing)
        .await
        .unwrap_or(Err(AcmeOrderError::Timeout));

    solver::withdraw(client).await;

    // The next order refuses and deactivates an authorization that remains.
    let _ = tokio::time::timeout(CLEANUP_MAX, deactivate(&mut order)).await;
    outcome
}

async fn challenges(order: &mut Order) -> Result<Vec<AcmeChallenge>, AcmeOrderError> {
    let mut open = Vec::new();
    let mut authorizations = order.authorizations();

    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status == AuthorizationStatus::Valid {
            return Err(AcmeOrderError::Reused);
        }

        let challenge = authorization
            .challenge(ChallengeType::Http01)
            .ok_or(AcmeOrderError::NoChallenge)?;

        open.push(AcmeChallenge {
            host: challenge.identifier().to_string(),
            token: challenge.token.clone(),
            answer: challenge.key_authorization().as_str().to_owned(),
        });
    }

    Ok(open)
}

async fn validate(order: &mut Order) -> Result<(), AcmeOrderError> {
    let mut authorizations = order.authorizations();

    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        authorization
            .challenge(ChallengeType::Http01)
            .ok_or(AcmeOrderError::NoChallenge)?
            .set_ready()
            .await?;
    }

    let failure = match order.poll_ready(&POLLING).await {
        Ok(OrderStatus::Ready) => return Ok(()),
        Ok(_) => AcmeOrderError::Invalid,
        Err(error) => error.into(),
    };

    // Only the challenge says which host has failed, and why.
    let mut authorizations = order.authorizations();

    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        let state = authorization.refresh().await?;

        if let Some(detail) = state
            .challenges
            .iter()
            .find_map(|challenge| challenge.error.as_ref()?.detail.clone())
        {
            return Err(AcmeOrderError::Validation {
                host: state.identifier().to_string(),
                detail,
            });
        }
    }

    Err(failure)
}

async fn deactivate(order: &mut Order) {
    let mut authorizations = order.authorizations();

    while let Some(Ok(mut authorization)) = authorizations.next().await {
        if let Err(error) = authorization.deactivate().await {
            tracing::debug!(%error, "failed to deactivate an ACME authorization");
        }
    }
}
