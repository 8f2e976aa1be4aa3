//! Which differences between the files of two servers are differences of their rules.

use std::path::Path;
use std::sync::Arc;

use access::tokens::ServiceAccountSigner;
use apiserver::{
    ApiServerConfig, AuthorizationWebhooks, ExternalAuthenticators, RuleDigests, ServerRules, TokenWebhook,
    read_admission, read_authentication, read_authorizers, read_token_file,
};

/// `DIR` stands for the folder of the files.
const FILES: [(&str, &str); 7] = [
    ("tokens", "one,ann,1\ntwo,bob,2\n"),
    (
        "authentication",
        "{apiVersion: apiserver.config.k8s.io/v1, kind: AuthenticationConfiguration, anonymous: {enabled: false},
          jwt: [{issuer: {url: 'https://issuer.example', audiences: [api]}, claimMappings: {username: {claim: sub, prefix: 'sso:'}}}]}",
    ),
    (
        "authorization",
        "{apiVersion: apiserver.config.k8s.io/v1, kind: AuthorizationConfiguration, authorizers: [{type: RBAC, name: roles},
          {type: Webhook, name: policy, webhook: {timeout: 3s, failurePolicy: Deny, subjectAccessReviewVersion: v1,
            matchConditionSubjectAccessReviewVersion: v1, matchConditions: [{expression: \"request.user == 'eve'\"}],
            connectionInfo: {type: KubeConfigFile, kubeConfigFile: DIR/policy}}}]}",
    ),
    (
        "policy",
        "{current-context: a, contexts: [{name: a, context: {cluster: a, user: a}}], users: [{name: a, user: {token: own}}],
          clusters: [{name: a, cluster: {server: 'http://127.0.0.1:1/authorize'}}]}",
    ),
    (
        "reviewer",
        "{current-context: a, contexts: [{name: a, context: {cluster: a}}],
          clusters: [{name: a, cluster: {server: 'http://127.0.0.1:1/review'}}]}",
    ),
    (
        "admission",
        "{apiVersion: apiserver.config.k8s.io/v1, kind: AdmissionConfiguration, plugins: [{name: MutatingAdmissionWebhook,
          configuration: {kind: WebhookAdmissionConfiguration, staticManifestsDir: DIR}}]}",
    ),
    (
        "hook.yaml",
        "{apiVersion: admissionregistration.k8s.io/v1, kind: MutatingWebhookConfiguration, metadata: {name: a.static.k8s.io}}",
    ),
];

/// The rules of a server in whose files one text is replaced.
fn digests(old: &str, new: &str) -> RuleDigests {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = |name: &str| folder.path().join(name);
    assert!(FILES.iter().any(|(_, text)| text.contains(old)), "{old}");

    for (name, text) in FILES {
        let text = text.replace(old, new);
        std::fs::write(
            path(name),
            text.replace("DIR", folder.path().to_str().expect("valid files")),
        )
        .expect("valid files");
    }

    ServerRules::of(&config(folder.path())).digests()
}

fn config(folder: &Path) -> ApiServerConfig {
    let authentication = read_authentication(&folder.join("authentication")).expect("valid files");
    let authorizers = read_authorizers(&folder.join("authorization")).expect("valid files");

    let reviewer = TokenWebhook {
        kubeconfig: folder.join("reviewer"),
        version: "v1".to_owned(),
        cache_ttl: std::time::Duration::ZERO,
    };

    let remotes = ExternalAuthenticators::new(&authentication.jwt, Some(&reviewer)).expect("valid files");
    let mut config = ApiServerConfig::new(ServiceAccountSigner::generate());
    config.anonymous = authentication.anonymous.expect("valid files");
    config.remotes = remotes.with_file(read_token_file(&folder.join("tokens")).expect("valid files"));
    config.authorizers = authorizers.modes;
    config.authorization_webhooks =
        Arc::new(AuthorizationWebhooks::new(authorizers.webhooks).expect("valid files"));
    config.admission_manifests = read_admission(&folder.join("admission"))
        .expect("valid files")
        .manifests;
    config
}

#[test]
fn only_what_decides_a_request_is_a_difference() {
    let first = digests("ann", "ann");

    for (old, new, flags) in [
        ("one,ann,1\ntwo,bob,2\n", "two, bob, 2\r\n\r\none,ann,1", ""),
        ("token: own", "token: other", ""),
        ("timeout: 3s", "timeout: 5s", ""),
        ("name: roles", "name: rbac", ""),
        ("{apiVersion", "# A comment.\n{apiVersion", ""),
        ("two,", "three,", "--token-auth-file"),
        ("bob,2", "bob,2,system:masters", "--token-auth-file"),
        ("enabled: false", "enabled: true", "--anonymous-auth"),
        ("sso:", "oidc:", "--authentication-config"),
        ("/review", "/other", "--authentication-token-webhook-config-file"),
        ("/authorize", "/other", "--authorization-config"),
        ("Deny", "NoOpinion", "--authorization-config"),
        ("'eve'", "'joe'", "--authorization-config"),
        ("type: RBAC", "type: AlwaysAllow", "--authorization-config"),
        ("a.static", "b.static", "--admission-control-config-file"),
    ] {
        assert_eq!(first.differences(&digests(old, new)).join(" "), flags, "{new}");
    }

    let plain = ApiServerConfig::new(ServiceAccountSigner::generate());
    assert_eq!(ServerRules::of(&plain).digests(), RuleDigests::default());
    assert_eq!(RuleDigests::default().differences(&first).len(), 6);
}
