//! What one Ingress imposes on the others of its host, as in ingress-nginx.

use json_tree::json;

use super::cluster::*;

const BASIC: &str = "auth-type=basic; auth-secret=users";
const ROOT: &str = "x.example/ to web";

async fn with_open_site() -> IngressFixture {
    let mut cluster = IngressFixture::start().await;
    cluster.secret("a/users", &[("auth", "ada:{PLAIN}right")]);
    cluster.ingress("a/open", ROOT, "");
    cluster
}

#[tokio::test]
async fn the_patterns_of_one_ingress_make_patterns_of_all_paths() {
    let mut cluster = with_open_site().await;
    cluster.ingress(
        "a/private",
        "x.example/(admin|metrics) to web, x.example/team to web",
        BASIC,
    );
    cluster.ingress("a/versions", "x.example/v[0-9]+ to next", "");

    cluster
        .check(&[("/metrics", "401"), ("/TEAM", "200"), ("/v2", "from a/web")])
        .await;

    cluster.ingress("a/open", "x.example/.* to web", "use-regex=true");

    cluster
        .check(&[
            ("/metrics", "401"),
            ("/TEAM", "401"),
            ("/v2", "from a/next"),
            ("/shop", "200"),
        ])
        .await;
}

#[tokio::test]
async fn a_host_without_paths_is_redirected_or_restricted() {
    let mut cluster = with_open_site().await;
    cluster.ingress("a/any", "/ to web", "");

    for (annotations, response) in [
        (
            "permanent-redirect=https://x.example/",
            "301 and https://x.example/",
        ),
        (BASIC, "404"),
        ("", "200"),
    ] {
        let mut bare = ingress("a/old", "", annotations);
        bare["spec"]["rules"] = json!([{"host": "old.example"}]);
        cluster.apply(&bare);
        cluster.check(&[("old.example/a", response)]).await;
    }
}

#[tokio::test]
async fn a_server_snippet_closes_its_host_but_not_that_of_another_namespace() {
    let mut cluster = with_open_site().await;
    cluster.ingress("b/intruder", "x.example/b to web", "server-snippet=deny all");
    cluster.check(&[("/", "200")]).await;

    cluster.ingress("a/guard", "x.example/a to web", "server-snippet=deny all");
    cluster.check(&[("/", "503")]).await;
    expect(
        &cluster.warnings("a/open"),
        "server-snippet of the Ingress a/guard",
        "",
    );
}

#[tokio::test]
async fn an_alias_is_closed_and_its_host_served() {
    let mut cluster = with_open_site().await;
    cluster.ingress("a/any", "*.example/ to web", "");
    cluster.ingress("a/open", ROOT, "server-alias=www.example, ~^shop");
    cluster
        .check(&[("/", "200"), ("www.example/", "503"), ("y.example/", "200")])
        .await;
}

#[tokio::test]
async fn of_two_rules_for_one_path_no_restriction_is_lost() {
    let mut cluster = with_open_site().await;
    cluster.ingress("a/younger", ROOT, BASIC);
    cluster.check(&[("/", "401")]).await;

    cluster.ingress("a/open", ROOT, "limit-rps=100");
    cluster.check(&[("/", "503")]).await;
}

#[tokio::test]
async fn a_protected_path_of_another_class_does_not_fall_to_a_wider_rule() {
    let mut cluster = with_open_site().await;
    let mut foreign = ingress("a/internal", "x.example/admin to web, x.example/ to web", BASIC);
    foreign["spec"]["ingressClassName"] = json!("internal");
    cluster.apply(&foreign);
    cluster.check(&[("/admin", "503"), ("/", "200")]).await;

    foreign["spec"]["ingressClassName"] = json!("kontiki");
    cluster.apply(&foreign);
    cluster.check(&[("/admin", "401")]).await;
}

#[tokio::test]
async fn connections_are_not_passed_by_the_password_of_a_neighbour() {
    let mut cluster = with_open_site().await;
    cluster.ingress("a/open", "x.example/ to secure", "ssl-passthrough=true");
    cluster.ingress("a/private", "x.example/admin to secure", BASIC);

    expect(
        &cluster.warnings("a/open"),
        "answers 503, because ssl-passthrough",
        "",
    );
    expect(&cluster.get_secure("x.example", None, "/admin").await, "401", "");
}

#[tokio::test]
async fn the_verification_of_backends_covers_the_host() {
    let mut cluster = with_open_site().await;
    let verified = "backend-protocol=HTTPS; proxy-ssl-secret=tls; proxy-ssl-verify=on; proxy-ssl-name";
    cluster.ingress("a/open", "x.example/ to secure", "backend-protocol=HTTPS");

    cluster.ingress(
        "a/first",
        "x.example/a to secure",
        &format!("{verified}=backend.example"),
    );
    cluster.check(&[("/", "200 and certified=true")]).await;

    cluster.ingress(
        "a/first",
        "x.example/a to secure",
        &format!("{verified}=other.example"),
    );
    cluster.check(&[("/", "502")]).await;
}
