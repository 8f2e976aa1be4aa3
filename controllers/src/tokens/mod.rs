//! Manages the Secrets with tokens of service accounts: writes the token into a new Secret, deletes Secrets
//! of deleted accounts, and removes tokens that were not used for a long time ([`cleaner`]).
//!
//! The signing key is outside of this crate, behind the trait [`TokenGenerator`].
//!
//! Upstream: `pkg/controller/serviceaccount`.

mod cleaner;
mod plan;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use controller_runtime::{
    Action, Cache, Client, DeleteOptions, ObjectKey, ObjectPath, ObjectView, Reconcile, WatchSource,
    WorkQueue, failure,
};
use parking_lot::{Mutex, MutexGuard};

use self::plan::{Secret, ServiceAccount, TokenAction};
use crate::views::WithTree;
use crate::{ControllerContext, resources};

/// Signs the tokens of service accounts.
pub trait TokenGenerator: fmt::Debug + Send + Sync {
    /// Returns the token for a Secret of an account, given by name and uid. `None` if there is no key yet.
    /// The same arguments give the same token, so one that replaces a revoked token has an `id`.
    fn token(&self, namespace: &str, account: (&str, &str), secret: &str, id: &str) -> Option<String>;

    /// Whether the key that signed a token was replaced and is not trusted any more.
    fn is_retired(&self, _token: &str) -> bool {
        false
    }
}

const WORKERS: usize = 5;

/// The caches that controller and cleaner share.
#[derive(Clone, Default)]
struct TokenCaches {
    secrets: Cache<WithTree<Secret>>,
    accounts: Cache<WithTree<ServiceAccount>>,
}

impl TokenCaches {
    async fn synced(&self) {
        self.secrets.synced().await;
        self.accounts.synced().await;
    }
}

/// The deleted Secrets that their account may still list.
type DeletedSecrets = Mutex<BTreeMap<ObjectKey, Arc<WithTree<Secret>>>>;

fn lock(deleted: &DeletedSecrets) -> MutexGuard<'_, BTreeMap<ObjectKey, Arc<WithTree<Secret>>>> {
    deleted.lock()
}

struct TokenController {
    deleted: Arc<DeletedSecrets>,
    client: Client,
    caches: TokenCaches,
    signer: Arc<dyn TokenGenerator>,
    root_ca: String,
}

pub(crate) fn start(context: &mut ControllerContext<'_>, signer: Arc<dyn TokenGenerator>, root_ca: String) {
    let queue = WorkQueue::new();
    let caches = TokenCaches::default();
    let deleted = Arc::<DeletedSecrets>::default();
    let changed = queue.clone();
    let gone = Arc::clone(&deleted);

    caches.secrets.on_change(move |change| {
        let key = change.latest().metadata().key();

        match change.new {
            None => lock(&gone).insert(key.clone(), Arc::clone(change.latest())),
            Some(_) => lock(&gone).remove(&key),
        };

        changed.add(key);
    });

    let touched = queue.clone();
    let secrets = caches.secrets.clone();

    caches.accounts.on_change(move |change| {
        let metadata = change.latest().metadata();
        let of_account = secrets.in_namespace(&metadata.namespace).into_iter();
        let secrets = of_account.filter(|secret| secret.account() == metadata.name);
        secrets.for_each(|secret| touched.add(secret.metadata().key()));
    });

    cleaner::start(context, &caches);

    let controller = Arc::new(TokenController {
        deleted,
        client: context.reader.clone(),
        caches: caches.clone(),
        signer,
        root_ca,
    });

    context.work(
        controller,
        queue,
        WORKERS,
        vec![caches.secrets.synced(), caches.accounts.synced()],
    );

    let selector = format!("type={}", plan::TYPE);

    context.follow(
        &caches.secrets,
        WatchSource::all(&resources::SECRETS).fields(&selector),
    );

    context.follow(&caches.accounts, WatchSource::all(&resources::SERVICE_ACCOUNTS));
}

impl Reconcile for TokenController {
    fn name(&self) -> &'static str {
        "serviceaccount-token"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(secret) = self.caches.secrets.get(key) else {
            self.unlist(key).await?;
            lock(&self.deleted).remove(key);
            return Ok(Action::AwaitChange);
        };

        let account = self
            .caches
            .accounts
            .get(&ObjectKey::new(key.namespace.clone(), secret.account()));

        match plan::plan(&secret, account.as_deref(), &self.root_ca) {
            TokenAction::Nothing if self.is_retired(&secret) => self.fill(&secret, account.as_deref()).await,
            TokenAction::Nothing => Ok(Action::AwaitChange),
            TokenAction::CheckAccount => self.check_account(&secret).await,
            TokenAction::Fill => self.fill(&secret, account.as_deref()).await,
        }
    }
}

impl TokenController {
    /// Removes the name of a deleted Secret from its account. A later Secret with this name would otherwise count as
    /// created automatically, and be cleaned up.
    async fn unlist(&self, key: &ObjectKey) -> Result<(), kube::Error> {
        let Some(secret) = lock(&self.deleted).get(key).cloned() else {
            return Ok(());
        };

        let account = self
            .caches
            .accounts
            .get(&ObjectKey::new(key.namespace.clone(), secret.account()));

        let Some(account) = account.filter(|account| secret.is_of(account) && account.lists(&key.name))
        else {
            return Ok(());
        };

        match self
            .client
            .get_metadata(&resources::SECRETS, &key.namespace, &key.name)
            .await
        {
            Err(error) if failure::is_not_found(&error) => {}
            answer => return answer.map(drop),
        }

        let mut tree = account.tree.clone();

        if let Some(listed) = tree["secrets"].as_array_mut() {
            listed.retain(|reference| reference["name"] != key.name);
        }

        let path = ObjectPath::namespaced(&key.namespace, secret.account());

        match self
            .client
            .update(&resources::SERVICE_ACCOUNTS, path, &tree)
            .await
        {
            Err(error) if !failure::is_not_found(&error) => Err(error),
            _ => Ok(()),
        }
    }

    fn is_retired(&self, secret: &Secret) -> bool {
        secret.token().is_some_and(|token| self.signer.is_retired(&token))
    }

    /// Deletes the Secret if its account does not exist. The server is asked, because the cache may lag
    /// behind.
    async fn check_account(&self, secret: &WithTree<Secret>) -> Result<Action, kube::Error> {
        let metadata = secret.metadata();

        let read: Result<WithTree<ServiceAccount>, _> = self
            .client
            .get(
                &resources::SERVICE_ACCOUNTS,
                &metadata.namespace,
                secret.account(),
            )
            .await;

        match read {
            Ok(account) if secret.is_of(&account) => self.fill(secret, Some(&account)).await,
            Err(error) if !failure::is_not_found(&error) => Err(error),
            _ => {
                let options = DeleteOptions::of(&metadata.uid);

                let deleted = self
                    .client
                    .delete(&resources::SECRETS, &metadata.namespace, &metadata.name, &options)
                    .await;

                ignore_outdated(deleted)
            }
        }
    }

    async fn fill(
        &self,
        secret: &WithTree<Secret>,
        account: Option<&WithTree<ServiceAccount>>,
    ) -> Result<Action, kube::Error> {
        let Some(account) = account else {
            return Ok(Action::AwaitChange);
        };

        let metadata = secret.metadata();
        let named = (account.metadata().name.as_str(), account.metadata().uid.as_str());

        let token = || {
            self.signer
                .token(&metadata.namespace, named, &metadata.name, secret.token_id())
        };

        // The servers refuse the token of a retired key, so no client loses anything with it.
        let emptied = self
            .is_retired(secret)
            .then(|| plan::without_token(secret))
            .flatten();

        let Some(filled) = plan::filled(emptied.as_ref().unwrap_or(secret), account, &self.root_ca, token)
        else {
            return Ok(Action::Retry);
        };

        let path = metadata.path();

        ignore_outdated(
            self.client
                .update(&resources::SECRETS, path, &filled)
                .await
                .map(drop),
        )
    }
}

/// Ignores failures because another client changed or deleted the object. That change queues the key again.
fn ignore_outdated(answer: Result<(), kube::Error>) -> Result<Action, kube::Error> {
    match answer {
        Err(error)
            if !failure::is_overtaken(&error)
                && !failure::is_not_found(&error)
                && !failure::is_conflict(&error) =>
        {
            Err(error)
        }
        _ => Ok(Action::AwaitChange),
    }
}
