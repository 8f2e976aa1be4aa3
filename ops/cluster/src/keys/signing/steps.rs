//! Carries out `kontiki cert rotate-ca` and `rotate-token-key`. Each step is one write with a precondition, so a command can be
//! interrupted, repeated, and run on two servers at once.

use std::time::Duration;

use access::pki::{
    IssuedCertificate, KeyGeneration, KeyLineage, PeerCertificates, RotationPhase, SigningLineages,
};
use access::tokens::TokenSigningKey;
use apiserver::credentials::{self, CertificateRecord};
use command::failure::{Failure, FailureCode, FailureContext};
use controller_runtime::ResourceType;
use jiff::Timestamp;
use k8s::k8s_openapi::api::core::v1::Secret;
use raft_store::MemberInfo;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::dependents::{self, RotationDependent, RotationFacts};
use super::publish::FRONT_PROXY;
use super::record::{NAMESPACE, RotationRecord, unavailable};
use super::{RotationSubject, SIGHTINGS_EVERY, SigningKeys, SigningRotator};

/// How long a running server may take to confirm a step.
const CONFIRMED_MAX: Duration = Duration::from_secs(10);
const LOOK_PAUSE: Duration = Duration::from_millis(50);
/// Number of parties that a refusal names.
const NAMED_MAX: usize = 20;

/// What a command asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RotationAction {
    /// Report the phase, the trusted generations and their dependents, without taking a step.
    Status,
    /// Let all servers trust a new generation.
    Trust,
    /// The same, and let it sign.
    Switch,
    /// Drop a new generation that has not signed.
    Abort,
    /// Retire the old generation.
    Finish,
    /// The same, although parties other than servers need it.
    Force,
}

/// The answer to a command.
#[derive(Debug, Serialize, Deserialize)]
pub struct RotationStatus {
    /// The step that the rotation has reached.
    pub phase: RotationPhase,
    /// The names of the trusted generations. The first one signs.
    pub trusted: Vec<String>,
    /// The parties that hold up the next step.
    pub dependents: Vec<RotationDependent>,
    /// The certificates of users that the new CA has signed. The holder of a stolen kubeconfig may have requested one.
    #[serde(default)]
    pub issued: Vec<CertificateRecord>,
}

impl SigningRotator {
    pub(in crate::keys) async fn answer(
        &self,
        subject: RotationSubject,
        action: RotationAction,
    ) -> Result<RotationStatus, Failure> {
        match action {
            RotationAction::Status => {}
            RotationAction::Trust => self.trust(subject).await?,
            RotationAction::Switch => {
                self.trust(subject).await?;

                self.step(subject, RotationPhase::Trusted, true, |state| {
                    state.change(subject, KeyLineage::switch)
                })
                .await?;

                self.confirmed(subject).await?;
            }
            RotationAction::Abort => self.abort(subject).await?,
            RotationAction::Finish | RotationAction::Force => {
                self.finish(subject, action == RotationAction::Force).await?
            }
        }

        let (record, state) = self.current().await?;
        let mut dependents = self.lagging(subject, &record, &state);
        dependents.extend(self.dependents(subject, &record, &state).await?);
        let lineage = state.lineage(subject);

        let is_ending = lineage.phase() == RotationPhase::Switched
            || matches!(action, RotationAction::Finish | RotationAction::Force);

        let issued = if subject == RotationSubject::Authority && is_ending {
            self.issued_by(&lineage.signing.name())
        } else {
            Vec::new()
        };

        Ok(RotationStatus {
            issued,
            phase: lineage.phase(),
            trusted: lineage.trusted().map(KeyGeneration::name).collect(),
            dependents,
        })
    }

    /// The valid certificates that an authority has signed on request, except those with which nodes have renewed their own.
    fn issued_by(&self, authority: &str) -> Vec<CertificateRecord> {
        let view = self.store.view();
        let now = Timestamp::now();

        let is_requested = |record: &CertificateRecord| {
            let requester = record
                .issuance
                .as_ref()
                .and_then(|issuance| issuance.requester.as_ref());
            requester.is_some_and(|requester| {
                *requester != record.certificate.user || !requester.starts_with("system:node:")
            })
        };

        credentials::certificates(&view)
            .filter(|record| record.certificate.authority == authority && now < record.certificate.expires)
            .filter(|record| is_requested(record) && !credentials::is_revoked(&view, &record.certificate))
            .collect()
    }

    async fn trust(&self, subject: RotationSubject) -> Result<(), Failure> {
        let (_, state) = self.current().await?;

        if state.lineage(subject).phase() == RotationPhase::Single {
            let creating = tasks::spawn_blocking(move || state.successors(subject, Timestamp::now()));
            let successors = creating.await.step("cannot create a key")??;

            let introduce = |state: &mut SigningKeys| {
                let mut successors = successors.iter().cloned();

                state.change(subject, |lineage| {
                    successors
                        .next()
                        .into_iter()
                        .for_each(|next| lineage.introduce(next))
                });
            };

            self.step(subject, RotationPhase::Single, false, introduce)
                .await?;
        }

        self.confirmed(subject).await
    }

    async fn abort(&self, subject: RotationSubject) -> Result<(), Failure> {
        self.step(subject, RotationPhase::Trusted, false, |state| {
            state.change(subject, KeyLineage::abort)
        })
        .await?;

        if self.current().await?.1.lineage(subject).phase() != RotationPhase::Switched {
            return Ok(());
        }

        let noun = subject.noun();
        let command = subject.command();

        Err(
            Failure::new(FailureCode::Conflict, "the rotation cannot be aborted")
                .why(format!("the new {noun} already signs"))
                .fix(format!("both stay trusted until you run: {command} --finish")),
        )
    }

    async fn finish(&self, subject: RotationSubject, is_forced: bool) -> Result<(), Failure> {
        // The servers record what they have just seen, which includes the sender of this command.
        tokio::time::sleep(2 * SIGHTINGS_EVERY).await;
        let (record, state) = self.current().await?;
        let noun = subject.noun();
        let command = subject.command();

        if state.lineage(subject).phase() == RotationPhase::Trusted {
            return Err(
                Failure::new(FailureCode::Conflict, format!("the old {noun} still signs"))
                    .fix(format!("let the new one sign first: {command}")),
            );
        }

        if state.lineage(subject).phase() == RotationPhase::Switched {
            let mut found = self.lagging(subject, &record, &state);

            let fix = match found.is_empty() {
                true => "repeat the command when they have switched; --force locks them out",
                false => {
                    "repeat the command when they have switched; --force does not apply to servers and witnesses"
                }
            };

            if !is_forced {
                found.extend(self.dependents(subject, &record, &state).await?);
            }

            if !found.is_empty() {
                let what = format!("the old {noun} is still needed, and stays trusted");

                return Err(Failure::new(FailureCode::Conflict, what)
                    .why(named(subject, &found))
                    .fix(fix));
            }

            self.step(subject, RotationPhase::Switched, true, |state| {
                state.change(subject, KeyLineage::finish)
            })
            .await?;
        }

        self.confirmed(subject).await
    }

    /// Changes the state if it is in the phase `from`. With `needs_all`, all servers must have confirmed that state.
    async fn step(
        &self,
        subject: RotationSubject,
        from: RotationPhase,
        needs_all: bool,
        change: impl Fn(&mut SigningKeys),
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + CONFIRMED_MAX;

        loop {
            let (record, mut state) = self.current().await?;

            if state.lineage(subject).phase() != from {
                return Ok(());
            }

            let lagging = if needs_all {
                self.lagging(subject, &record, &state)
            } else {
                Vec::new()
            };

            change(&mut state);

            if lagging.is_empty() && record.write(&self.client, &state, &self.keyring).await? {
                tracing::info!(?subject, phase = ?state.lineage(subject).phase(), "took a step of a rotation");
                return Ok(());
            }

            pause(subject, deadline, &lagging).await?;
        }
    }

    /// Waits until all servers use the recorded state.
    async fn confirmed(&self, subject: RotationSubject) -> Result<(), Failure> {
        let deadline = Instant::now() + CONFIRMED_MAX;

        loop {
            let (record, state) = self.current().await?;
            let lagging = self.lagging(subject, &record, &state);

            if lagging.is_empty() {
                return Ok(());
            }

            pause(subject, deadline, &lagging).await?;
        }
    }

    async fn current(&self) -> Result<(RotationRecord, SigningKeys), Failure> {
        let record = RotationRecord::read(&self.client).await?;

        if let Some(state) = self.latest(&record)? {
            return Ok((record, state));
        }

        record.check_absent()?;

        self.signer
            .wait()
            .await
            .step("there is no key that signs tokens")?;

        let secrets = ResourceType::of::<Secret>();
        let secret = self.client.get::<Secret>(&secrets, NAMESPACE, FRONT_PROXY).await;

        let front_proxy = secret
            .ok()
            .and_then(|secret| secret.data)
            .and_then(|data| IssuedCertificate::from_pem(&data.get("tls.crt")?.0, &data.get("tls.key")?.0));

        let front_proxy = front_proxy.ok_or_else(|| {
            Failure::new(
                FailureCode::Conflict,
                format!("cannot use the Secret {NAMESPACE}/{FRONT_PROXY}"),
            )
            .fix(format!(
                "restore it: kontiki undelete secret {FRONT_PROXY} -n {NAMESPACE}"
            ))
        })?;

        let succession =
            SigningLineages::first(&self.pki, &front_proxy).step("cannot read the present keys")?;

        Ok((
            record,
            SigningKeys {
                succession,
                peers: self.own_peers()?,
            },
        ))
    }

    /// The servers that have not confirmed a state. One of a version without rotations never does. A witness counts only for the
    /// authorities.
    fn lagging(
        &self,
        subject: RotationSubject,
        record: &RotationRecord,
        state: &SigningKeys,
    ) -> Vec<RotationDependent> {
        let is_lagging = |member: &MemberInfo| {
            state.succession.serial > 0
                && (subject == RotationSubject::Authority || !member.is_witness)
                && !record
                    .confirmation(member.id)
                    .is_some_and(|known| known.is_for(state))
        };

        let dependent = |member: MemberInfo| {
            let node = record.confirmation(member.id).and_then(|known| known.node);

            RotationDependent {
                name: format!(
                    "{} {} at {}",
                    if member.is_witness { "witness" } else { "server" },
                    node.unwrap_or_else(|| member.id.to_string()),
                    member.address
                ),
                why: "it has not taken the last step; start, upgrade or remove it, or see its log".to_owned(),
            }
        };

        self.store
            .members()
            .into_iter()
            .filter(is_lagging)
            .map(dependent)
            .collect()
    }

    /// The parties other than servers that need the old generation.
    async fn dependents(
        &self,
        subject: RotationSubject,
        record: &RotationRecord,
        state: &SigningKeys,
    ) -> Result<Vec<RotationDependent>, Failure> {
        let lineage = state.lineage(subject);
        let now = Timestamp::now();

        if lineage.phase() != RotationPhase::Switched {
            return Ok(Vec::new());
        }

        let confirmations: Vec<_> = self
            .store
            .servers()
            .iter()
            .filter_map(|member| record.confirmation(member.id))
            .collect();

        let facts = RotationFacts {
            lineage,
            tokens_since: confirmations
                .iter()
                .map(|known| known.tokens_since)
                .max()
                .unwrap_or(now),
            server_nodes: confirmations.into_iter().filter_map(|known| known.node).collect(),
            clients: record.clients(subject),
            now,
        };

        let found = match subject {
            RotationSubject::Authority => dependents::of_authority(&self.client, &facts).await,
            RotationSubject::TokenKey => dependents::of_token_key(&self.client, &facts).await,
        };

        found.map_err(|error| unavailable(&error))
    }
}

impl SigningKeys {
    /// Takes a step in each lineage of a subject.
    fn change(&mut self, subject: RotationSubject, change: impl FnMut(&mut KeyLineage)) {
        let SigningLineages {
            serial,
            tokens_serial,
            cluster,
            front_proxy,
            tokens,
        } = &mut self.succession;

        *serial += 1;

        let lineages = match subject {
            RotationSubject::Authority => vec![cluster, front_proxy, &mut self.peers],
            RotationSubject::TokenKey => {
                *tokens_serial = *serial;
                vec![tokens]
            }
        };

        lineages.into_iter().for_each(change);
    }

    /// A new generation for each lineage, in the order of [`Self::change`]. It blocks.
    fn successors(&self, subject: RotationSubject, now: Timestamp) -> Result<Vec<KeyGeneration>, Failure> {
        if subject == RotationSubject::TokenKey {
            return Ok(vec![
                TokenSigningKey::generate()
                    .and_then(|key| key.generation())
                    .step("cannot create a key")?,
            ]);
        }

        let SigningLineages {
            serial,
            cluster,
            front_proxy,
            ..
        } = &self.succession;

        let suffix = format!("{}-{}", now.strftime("%Y%m%d"), serial + 1);

        let created = [
            cluster.signing.successor(&format!("kubernetes-{suffix}"), now),
            front_proxy
                .signing
                .successor(&format!("{FRONT_PROXY}-{suffix}"), now),
            PeerCertificates::successor(&self.peers, now),
        ];

        created
            .into_iter()
            .collect::<Result<_, _>>()
            .step("cannot create a CA")
    }
}

async fn pause(
    subject: RotationSubject,
    deadline: Instant,
    lagging: &[RotationDependent],
) -> Result<(), Failure> {
    if Instant::now() < deadline {
        tokio::time::sleep(LOOK_PAUSE).await;
        return Ok(());
    }

    let why = if lagging.is_empty() {
        "its ConfigMap keeps changing".to_owned()
    } else {
        named(subject, lagging)
    };

    Err(Failure::new(
        FailureCode::Conflict,
        "the rotation has stopped; the cluster continues to work",
    )
    .why(why)
    .fix(format!(
        "repeat the command; `{} --status` shows how far it is",
        subject.command()
    )))
}

fn named(subject: RotationSubject, all: &[RotationDependent]) -> String {
    let mut lines: Vec<_> = all
        .iter()
        .take(NAMED_MAX)
        .map(|one| format!("{}: {}", one.name, one.why))
        .collect();

    if all.len() > NAMED_MAX {
        lines.push(format!(
            "and {} more, see: {} --status",
            all.len() - NAMED_MAX,
            subject.command()
        ));
    }

    lines.join("\n")
}
