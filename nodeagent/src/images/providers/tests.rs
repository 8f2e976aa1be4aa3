//! The provider is `sh`. It appends its request to the file `requests`, and prints the file `answer`.

use jiff::SignedDuration;

use super::*;

const V1: &str = "credentialprovider.kubelet.k8s.io/v1";

struct Rig(tempfile::TempDir, CredentialProviders);

fn configured(folder: &Path, changes: &Value) -> Result<CredentialProviders, String> {
    let mut provider = json!({
        "name": "sh", "apiVersion": V1, "matchImages": ["*.example"], "defaultCacheDuration": "10m",
        "args": ["-c", "cat >> $FOLDER/requests; cat $FOLDER/answer"], "env": [{"name": "FOLDER", "value": folder}],
    });

    provider
        .as_object_mut()
        .unwrap()
        .extend(changes.as_object().unwrap().clone());

    let file = json!({"apiVersion": "kubelet.config.k8s.io/v1", "kind": "CredentialProviderConfig", "providers": [provider]});
    std::fs::write(folder.join("a.json"), file.to_string()).unwrap();
    CredentialProviders::read(folder, Path::new("/bin"))
}

fn token(cache: &str) -> Value {
    json!({"tokenAttributes": {"serviceAccountTokenAudience": "a", "requireServiceAccount": true, "cacheType": cache}})
}

impl Rig {
    fn new(provider: &Value, changes: &Value) -> Self {
        let folder = tempfile::tempdir().unwrap();

        let mut answer = json!({"apiVersion": V1, "kind": "CredentialProviderResponse", "cacheKeyType": "Image",
            "auth": {"*.example": {"username": "u", "password": "hidden"}, "other.test": {"username": "x"}}});

        answer
            .as_object_mut()
            .unwrap()
            .extend(changes.as_object().unwrap().clone());

        std::fs::write(folder.path().join("answer"), answer.to_string()).unwrap();
        let providers = configured(folder.path(), provider).expect("a valid file");
        Self(folder, providers)
    }

    /// `who` is the uid of an account and a token.
    async fn ask(
        &self,
        repository: &str,
        who: Option<(&str, &str)>,
        minute: i64,
    ) -> Result<Vec<PullAuth>, String> {
        let account = who.map(|(uid, token)| ProviderAccount {
            id: SecretId {
                uid: uid.to_owned(),
                ..SecretId::default()
            },
            token: token.to_owned(),
            annotations: Map::new(),
        });

        let now = Timestamp::UNIX_EPOCH + SignedDuration::from_mins(minute);
        self.1.provide(&self.1.all[0], repository, account, now).await
    }

    fn runs(&self) -> usize {
        std::fs::read_to_string(self.0.path().join("requests"))
            .unwrap()
            .lines()
            .count()
    }
}

#[tokio::test]
async fn answers_are_kept_for_their_images_and_their_time() {
    for (answer, runs) in [
        (json!({}), [1, 1, 2, 3, 4]),
        (json!({"cacheKeyType": "Registry"}), [1, 1, 1, 2, 3]),
        (
            json!({"cacheKeyType": "Global", "cacheDuration": "1h"}),
            [1, 1, 1, 1, 1],
        ),
        (json!({"cacheDuration": "0s"}), [1, 2, 3, 4, 5]),
    ] {
        let rig = Rig::new(&json!({}), &answer);

        let asked = [
            ("a.example/x", 0),
            ("a.example/x", 0),
            ("a.example/y", 9),
            ("b.example/x", 9),
            ("a.example/x", 10),
        ];

        for ((repository, minute), runs) in asked.into_iter().zip(runs) {
            let logins = rig.ask(repository, None, minute).await.expect("an answer");

            let [PullAuth { auth, owner: None }] = logins.as_slice() else {
                panic!("one login for all pods")
            };

            assert_eq!(
                (&*auth.username, &auth.server_address[8..]),
                ("u", registry(repository))
            );

            assert_eq!(rig.runs(), runs, "{answer} for {repository} at {minute}");
        }
    }
}

#[tokio::test]
async fn an_answer_for_one_account_is_not_given_to_another() {
    for (cache, runs) in [("ServiceAccount", [1, 1, 2]), ("Token", [1, 2, 3])] {
        let rig = Rig::new(&token(cache), &json!({"cacheKeyType": "Global"}));

        for (who, runs) in [("a", "1"), ("a", "2"), ("b", "3")].into_iter().zip(runs) {
            let logins = rig.ask("a.example/x", Some(who), 0).await.expect("an answer");
            assert_eq!(logins[0].owner.as_ref().expect("an owner").source.uid, who.0);
            assert_eq!(rig.runs(), runs, "{cache} for {who:?}");
        }

        let echoed = rig.ask("a.example/x", Some(("c", "hidden")), 0).await;
        assert_eq!(echoed.is_ok(), cache == "Token");
    }
}

#[tokio::test]
async fn wrong_answers_are_errors_without_a_password() {
    for (provider, answer, part) in [
        (
            json!({}),
            json!({"apiVersion": "v1"}),
            "not a CredentialProviderResponse",
        ),
        (
            json!({}),
            json!({"auth": "hidden"}),
            "not a CredentialProviderResponse",
        ),
        (json!({}), json!({"cacheKeyType": "Pod"}), "cacheKeyType must be"),
        (
            json!({"args": ["-c", "echo denied >&2; exit 3"]}),
            json!({}),
            "exit status: 3: denied",
        ),
        (json!({"args": ["-c", "yes"]}), json!({}), ""),
    ] {
        let error = Rig::new(&provider, &answer)
            .ask("a.example/x", None, 0)
            .await
            .err()
            .expect(part);

        assert!(error.contains(part) && !error.contains("hidden"), "{error}");
    }
}

#[test]
fn wrong_configurations_are_refused() {
    let folder = tempfile::tempdir().unwrap();

    for (changes, part) in [
        (json!({"name": "../bin/sh"}), "name must be"),
        (json!({"name": "missing"}), "no executable file /bin/missing"),
        (json!({"matchImages": []}), "matchImages must be"),
        (json!({"matchImage": []}), "matchImages"),
        (json!({"apiVersion": "v1"}), "apiVersion must be"),
        (json!({"defaultCacheDuration": "-1s"}), "must be a duration"),
        (token("Pod"), "unknown variant"),
    ] {
        let error = configured(folder.path(), &changes).err().expect(part);
        assert!(error.contains(part), "{error}");
    }

    configured(folder.path(), &json!({})).expect("a valid file");
    std::fs::copy(folder.path().join("a.json"), folder.path().join("b.yaml")).unwrap();

    assert!(
        configured(folder.path(), &json!({}))
            .err()
            .unwrap()
            .contains("two providers")
    );
}

#[test]
fn a_pod_keeps_its_account_while_the_server_is_away() {
    let known = ServiceAccountCache::default();
    let account = json!({"metadata": {"uid": "1", "annotations": {}}});
    let away = |pod| or_last(&known, pod, Err("away".into())).ok();
    assert!(or_last(&known, "p", Ok(Some(account.clone()))).is_ok());
    assert_eq!((away("p"), away("other")), (Some(account), None));
    assert!(or_last(&known, "p", Ok(None)).is_err() && away("p").is_none());
}
