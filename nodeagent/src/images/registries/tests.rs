//! Which names, mirrors and logins a pull tries, and which files are refused.

use std::path::Path;

use super::*;

fn parsed(text: &str) -> Result<RegistriesConfig, String> {
    RegistriesConfig::parse(text, Path::new("/nonexistent"))
}

/// The pod has the login `pod` for the registry of the image.
fn check(file: &str, image: &str, expected: &[&str]) {
    let auth = AuthConfig {
        username: "pod".to_owned(),
        ..AuthConfig::default()
    };

    let attempts = parsed(file)
        .expect("a valid file")
        .attempts(image, &[PullAuth { auth, owner: None }]);

    let describe = |PullAttempt { name, mirror, login }: PullAttempt| {
        assert_eq!(is_alias(&name), mirror.is_some());

        let name = mirror.map_or(name.clone(), |url| {
            format!("{} from mirror {url}", name.split_once('/').unwrap().1)
        });

        let login = login
            .map(|PullAuth { auth, .. }| format!(" as {} at {}", auth.username, &auth.server_address[8..]));

        name + &login.unwrap_or_default()
    };

    assert_eq!(
        attempts.into_iter().map(describe).collect::<Vec<_>>(),
        expected,
        "{file}"
    );
}

#[test]
fn each_login_is_bound_to_its_host() {
    let logins = "configs: {a.example: {auth: {username: a, password: p}}, b.example: {auth: {auth: Yjpw}}, \
                  index.docker.io: {auth: {username: hub, password: p}}}";

    check("", "r.example/x:1", &["r.example/x:1 as pod at r.example"]);
    check("# nothing", "x:1", &["x:1 as pod at registry-1.docker.io"]);

    check(
        logins,
        "x:1",
        &[
            "x:1 as pod at registry-1.docker.io",
            "x:1 as hub at registry-1.docker.io",
        ],
    );

    check(
        logins,
        "a.example:5000/x:1",
        &["a.example:5000/x:1 as pod at a.example:5000"],
    );

    let older = "auths: {a.example: {username: a, password: p}}";

    check(
        older,
        "a.example/x:1",
        &[
            "a.example/x:1 as pod at a.example",
            "a.example/x:1 as a at a.example",
        ],
    );

    let one = format!("{logins}\nmirrors: {{r.example: {{endpoint: [open.example, a.example]}}}}");

    check(
        &one,
        "r.example/x:1",
        &[
            "r.example/x:1 as a at a.example",
            "r.example/x:1 as pod at r.example",
        ],
    );

    check(
        &format!("{logins}\nmirrors: {{r.example: {{endpoint: [b.example, a.example]}}}}"),
        "r.example/x:1",
        &[
            "x:1 from mirror https://b.example/v2 as b at b.example",
            "x:1 from mirror https://a.example/v2 as a at a.example",
            "r.example/x:1 as pod at r.example",
        ],
    );
}

/// Guides for k3s recommend the same login under both names, and such a file was refused.
#[test]
fn a_file_may_have_several_names_of_dockers_registry() {
    let file = |first: &str, second: &str| {
        format!(
            "configs: {{docker.io: {{auth: {{username: {first}, password: p}}, tls: {{insecure_skip_verify: true}}}}, \
             registry-1.docker.io: {{auth: {{username: {second}, password: p}}}}, index.docker.io: }}\n\
             auths: {{docker.io: {{username: older, password: p}}}}"
        )
    };

    for image in ["x:1", "registry-1.docker.io/library/x:1"] {
        let [pod, a, b] = ["pod", "a", "b"].map(|user| format!("{image} as {user} at registry-1.docker.io"));
        check(&file("a", "a"), image, &[pod.as_str(), a.as_str()]);
        check(&file("a", "b"), image, &[pod.as_str(), b.as_str(), a.as_str()]);
    }

    assert!(
        parsed(&file("a", "b")).unwrap().hosts()[HUB]
            .tls
            .skips_verification
    );

    let mirror = |file: &str, host: &str| parsed(file).unwrap().hosts()[host].mirrors[0].0.clone();
    let both = "mirrors: {registry-1.docker.io: {endpoint: [b.example]}, docker.io: {endpoint: [a.example]}}";

    assert_eq!(
        [mirror(both, HUB), mirror(both, HUB_SERVER)],
        ["https://a.example/v2", "https://b.example/v2"]
    );

    assert_eq!(
        mirror("mirrors: {registry-1.docker.io: {endpoint: [b.example]}}", HUB),
        "https://b.example/v2"
    );
}

#[test]
fn rewrites_apply_to_mirrors_only() {
    let file = r#"
mirrors:
  docker.io:
    endpoint: ["localhost:5000", "https://m.example/v2/hub/", "https://registry-1.docker.io"]
    rewrite: {"^rancher/(.*)": "proxy/$1", "^rancher/(dns)$": "own/$1"}
"#;

    for (image, path) in [
        ("rancher/app:1", "proxy/app:1"),
        ("rancher/dns:1@sha256:00", "own/dns@sha256:00"),
        ("busybox:1", "library/busybox:1"),
    ] {
        let expected = [
            format!("{path} from mirror http://localhost:5000/v2"),
            format!("{path} from mirror https://m.example/v2/hub"),
            format!("{image} as pod at registry-1.docker.io"),
        ];

        check(file, image, &expected.each_ref().map(String::as_str));
    }

    // containerd must not ask the mirrors for the name that was not rewritten.
    assert!(
        parsed(file)
            .unwrap()
            .hosts()
            .keys()
            .all(|host| is_alias(&format!("{host}/")))
    );
}

#[test]
fn the_star_applies_to_registries_without_settings() {
    let file = "mirrors: {'*': {endpoint: [m.example]}, a.example: }\n\
                configs: {'*': {tls: {insecure_skip_verify: true}}, b.example: {auth: {identity_token: t}}}";

    let registries = parsed(file).unwrap();
    let hosts = registries.hosts();

    let insecure = RegistryTls {
        skips_verification: true,
        ..RegistryTls::default()
    };

    assert_eq!(
        hosts[ANY].mirrors,
        [("https://m.example/v2".to_owned(), insecure.clone())]
    );

    assert_eq!(
        hosts["a.example"],
        RegistryHost {
            tls: insecure,
            ..RegistryHost::default()
        }
    );

    assert_eq!(hosts["b.example"], RegistryHost::default());
    assert!(registries.needs_hosts("c.example/x:1"));
    assert!(!registries.needs_hosts("b.example/x:1"));
}

#[test]
fn errors_name_their_place_and_no_password() {
    for (file, part) in [
        ("- a", "the file must contain keys"),
        ("configs: {a: {auth: {password: \"hidden}}}", "not valid YAML"),
        ("configs: {a: {auth: {password: *hidden}}}", "not valid YAML"),
        (
            "mirrors: {}\n---\nconfigs: {}\n",
            "a second document begins at line 3",
        ),
        ("mirrors: {}\nconfigs: a: hidden\n", "not valid YAML near line 2"),
        ("mirrors: {a: {endpoints: [b]}}", "endpoints"),
        (
            "mirrors: {a: {endpoint: b}}",
            "mirrors[\"a\"]: endpoint must be a list",
        ),
        (
            "mirrors: {a: {endpoint: ['https://me:hidden@b']}}",
            "a login belongs below configs",
        ),
        (
            "mirrors: {a: {endpoint: ['ftp://b']}}",
            "endpoint[0]: the URL must begin",
        ),
        (
            "mirrors: {a: {endpoint: [b], rewrite: {'(': c}}}",
            "not a regular expression",
        ),
        (
            "mirrors: {a: {endpoint: [a], rewrite: {b: c}}}",
            "rewrite applies to mirrors only",
        ),
        ("mirrors: {'..': }", "expected a host"),
        ("configs: {'https://a': }", "expected a host"),
        ("configs: {'a:b': }", "expected a host"),
        ("configs: {docker.io: , docker.io: }", "docker.io"),
        (
            "configs: {'*': {auth: {username: a, password: hidden}}}",
            "every registry",
        ),
        ("configs: {a: {auth: {password: hidden}}}", "must be set together"),
        ("configs: {a: {auth: hidden}}", "auth: must contain keys"),
        (
            "configs: {a: {auth: {username: a, password: 123}}}",
            "write it in quotes",
        ),
        ("configs: {a: {auth: {auth: 'hidden!'}}}", "must be base64"),
        (
            "configs: {a: {tls: {ca_file: ca.pem}}}",
            "cannot read /nonexistent/ca.pem",
        ),
        ("configs: {a: {tls: {ca_file: /dev/null}}}", "no such PEM block"),
        (
            "configs: {a: {tls: {insecure_skip_verify: 1}}, b: 1}",
            "true or false; configs[\"b\"]",
        ),
    ] {
        let error = parsed(file).err().expect(file);

        assert!(
            error.contains(part) && !error.contains("hidden"),
            "{file}: {error}"
        );
    }
}
