//! Tables of requests and expected answers for behaviour that involves the whole
//! server. Each table runs against a new in-memory server.
//!
//! A step reads like `GET /api/v1/nodes/n answers 200 where /kind is "Node" and /spec/taints is absent`. The administrator
//! sends the request, unless the step starts like `as ada GET`.

use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups, users};
use apiserver::{ApiServer, ApiServerConfig};
use axum::body::Body;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use json_tree::Value;
use raft_store::{Env, Store, StoreOptions};
use tower::Service as _;

struct ExpectedAnswer<'a> {
    user: &'a str,
    method: &'a str,
    path: &'a str,
    body: &'a str,
    code: u16,
    places: Vec<(&'a str, &'a str)>,
}

impl<'a> ExpectedAnswer<'a> {
    fn parse(line: &'a str) -> Self {
        let (request, answer) = line.split_once(" answers ").expect("a request and an answer");

        let (user, request) = match request.strip_prefix("as ") {
            Some(rest) => rest.split_once(' ').expect("a user and a request"),
            None => (users::ADMIN, request),
        };

        let mut words = request.trim().splitn(3, ' ');
        let method = words.next().expect("a method");
        let path = words.next().expect("a path");
        let (code, places) = answer.split_once(" where ").unwrap_or((answer, ""));
        let code = code.parse().expect("a status code");

        let places = places
            .split_terminator(" and ")
            .map(|place| place.split_once(" is ").expect("a JSON pointer and a value"))
            .collect();

        Self {
            user,
            method,
            path,
            body: words.next().unwrap_or_default(),
            code,
            places,
        }
    }

    fn request(&self) -> Request<Body> {
        let media = if self.method == "PATCH" {
            "application/merge-patch+json"
        } else {
            "application/json"
        };

        Request::builder()
            .method(self.method)
            .uri(self.path)
            .header("content-type", media)
            .body(Body::from(self.body.to_owned()))
            .expect("a request")
    }
}

async fn ask(api: &ApiServer, step: &ExpectedAnswer<'_>) -> (u16, Value) {
    let group = match step.user {
        users::ADMIN => groups::MASTERS,
        user if user.starts_with("system:node:") => "system:nodes",
        _ => "none",
    };

    let mut client = api.local(UserInfo::authenticated(step.user, &[group]), "table/1");

    let answer: Response<Body> = match client.call(step.request()).await {
        Ok(answer) => answer,
        Err(never) => match never {},
    };

    let code = answer.status().as_u16();
    let bytes = answer.into_body().collect().await.expect("a body").to_bytes();
    (code, serde_json::from_slice(&bytes).unwrap_or(Value::Null))
}

fn check(steps: &str) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime");

    runtime.block_on(async {
        let store = Store::open(StoreOptions::in_memory(), Env::system())
            .await
            .expect("a store");

        let api = ApiServer::new(
            ApiServerConfig::new(ServiceAccountSigner::generate()),
            store.clone(),
        );

        api.bootstrap().await;

        for line in steps.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let step = ExpectedAnswer::parse(line);
            let (code, body) = ask(&api, &step).await;
            assert_eq!(code, step.code, "{line}\n{body}");

            for (place, wanted) in &step.places {
                let got = body
                    .pointer(place)
                    .map_or_else(|| "absent".to_owned(), Value::to_string);

                assert_eq!(got, *wanted, "{line}\n{place} in {body}");
            }
        }

        api.stop();
        store.shutdown().await;
    });
}

#[test]
fn an_empty_list_is_read_back_as_null() {
    check(
        r#"
        POST /apis/rbac.authorization.k8s.io/v1/namespaces/default/roles {"metadata":{"name":"r"},"rules":[]} answers 201 where /rules is null
        POST /apis/rbac.authorization.k8s.io/v1/namespaces/default/roles?dryRun=All {"metadata":{"name":"d"},"rules":[]} answers 201 where /rules is null
        GET /apis/rbac.authorization.k8s.io/v1/namespaces/default/roles/r answers 200 where /rules is null
        "#,
    );
}

#[test]
// A dry run needs no signing key, and generating one takes a while.
fn reviews_and_token_requests_name_the_requester() {
    check(
        r#"
        POST /apis/authentication.k8s.io/v1/tokenreviews {"spec":{"token":"x"}} answers 201 where /metadata/managedFields/0/manager is "table"
        POST /apis/authorization.k8s.io/v1/selfsubjectrulesreviews {"spec":{"namespace":"default"}} answers 201 where /metadata/managedFields is absent and /spec is {}
        POST /api/v1/namespaces/default/serviceaccounts {"metadata":{"name":"a"}} answers 201
        POST /api/v1/namespaces/default/serviceaccounts/a/token?dryRun=All {} answers 201 where /metadata/managedFields/0/subresource is "token" and /metadata/managedFields/0/fieldsV1 is {"f:spec":{"f:expirationSeconds":{}}}
        "#,
    );
}

/// The spec of every pod in these tables.
const POD: &str = r#""spec":{"automountServiceAccountToken":false,"containers":[{"name":"c","image":"i","resources":{"requests":{"cpu":"1"}}}]"#;

fn with_pods(steps: &str) -> String {
    let accounts =
        r#"POST /api/v1/namespaces/default/serviceaccounts {"metadata":{"name":"default"}} answers 201"#;
    format!("{accounts}\n{}", steps.replace("POD", POD))
}

#[test]
fn evictions_are_admitted_and_set_a_condition() {
    check(&with_pods(
        r#"
        POST /api/v1/nodes {"metadata":{"name":"n"}} answers 201
        POST /api/v1/namespaces/default/pods {"metadata":{"name":"p"},POD,"nodeName":"other"}} answers 201
        as system:node:n POST /api/v1/namespaces/default/pods/p/eviction {"metadata":{"name":"p"}} answers 403 where /details/name is "p"
        POST /api/v1/namespaces/default/pods/p/eviction {"apiVersion":"policy/v1beta1","kind":"Eviction","metadata":{"name":"p"}} answers 201
        GET /api/v1/namespaces/default/pods/p answers 200 where /status/conditions/0/type is "DisruptionTarget" and /metadata/deletionGracePeriodSeconds is 30
        "#,
    ));
}

#[test]
fn a_resize_needs_an_existing_node_that_is_large_enough() {
    let resize = r#"{"spec":{"containers":[{"name":"c","image":"i","resources":{"requests":{"cpu":"2"}}}]}}"#;

    check(&with_pods(&format!(
        r#"
        POST /api/v1/namespaces/default/pods {{"metadata":{{"name":"p"}},POD,"nodeName":"n"}}}} answers 201
        PATCH /api/v1/namespaces/default/pods/p/resize {resize} answers 403
        POST /api/v1/nodes {{"metadata":{{"name":"n"}},"status":{{"allocatable":{{"cpu":"1500m"}}}}}} answers 201
        PATCH /api/v1/namespaces/default/pods/p/resize {resize} answers 403 where /details/causes/0/reason is "NodeCapacity"
        PATCH /api/v1/nodes/n/status {{"status":{{"allocatable":{{"cpu":"2"}}}}}} answers 200
        PATCH /api/v1/namespaces/default/pods/p/resize {resize} answers 200
        "#
    )));
}

#[test]
fn a_dry_run_checks_whether_a_node_port_is_taken_but_not_its_range() {
    check(
        r#"
        POST /api/v1/namespaces/default/services {"metadata":{"name":"a"},"spec":{"type":"NodePort","ports":[{"port":80,"nodePort":30555}]}} answers 201
        POST /api/v1/namespaces/default/services?dryRun=All {"metadata":{"name":"b"},"spec":{"type":"NodePort","ports":[{"port":80,"nodePort":30555}]}} answers 422 where /details/causes/0/field is "spec.ports[0].nodePort"
        POST /api/v1/namespaces/default/services?dryRun=All {"metadata":{"name":"b"},"spec":{"type":"NodePort","ports":[{"port":80,"nodePort":80}]}} answers 201
        "#,
    );
}

#[test]
fn events_are_selected_by_the_fields_of_both_groups() {
    check(
        r#"
        POST /apis/events.k8s.io/v1/namespaces/default/events {"metadata":{"name":"e"},"regarding":{"kind":"Pod","namespace":"default","name":"p"},"reason":"R","type":"Normal","action":"A","reportingController":"a.io/c","reportingInstance":"i","eventTime":"2020-01-01T00:00:00.000001Z"} answers 201
        GET /api/v1/namespaces/default/events?fieldSelector=involvedObject.name%3Dp,reason%3DR answers 200 where /items/0/metadata/name is "e"
        GET /apis/events.k8s.io/v1/namespaces/default/events?fieldSelector=regarding.name%3Dp answers 200 where /items/0/metadata/name is "e"
        "#,
    );
}

#[test]
fn proxies_only_connect_to_pods() {
    check(&with_pods(
        r#"
        POST /api/v1/namespaces/default/pods {"metadata":{"name":"p"},POD}} answers 201
        GET /api/v1/namespaces/default/pods/p/proxy/ answers 400 where /reason is "BadRequest"
        GET /api/v1/namespaces/default/services/none/proxy/ answers 404 where /details/kind is "services"
        POST /api/v1/namespaces/default/endpoints {"metadata":{"name":"e"}} answers 201
        GET /api/v1/namespaces/default/services/e/proxy/ answers 503
        POST /api/v1/namespaces/default/services {"metadata":{"name":"s"},"spec":{"ports":[{"port":80}]}} answers 201
        GET /api/v1/namespaces/default/services/s/proxy/ answers 404
        POST /apis/discovery.k8s.io/v1/namespaces/default/endpointslices {"metadata":{"name":"s","labels":{"kubernetes.io/service-name":"s"}},"addressType":"IPv4","endpoints":[]} answers 201
        GET /api/v1/namespaces/default/services/s/proxy/ answers 503
        GET /api/v1/namespaces/default/services/ftp:e:80/proxy/ answers 400
        "#,
    ));
}

#[test]
fn pods_must_meet_the_security_level_of_their_namespace() {
    check(&with_pods(
        r#"
        POST /api/v1/namespaces {"metadata":{"name":"x","labels":{"pod-security.kubernetes.io/enforce":"strict"}}} answers 422
        PATCH /api/v1/namespaces/default {"metadata":{"labels":{"pod-security.kubernetes.io/enforce":"baseline"}}} answers 200
        POST /api/v1/namespaces/default/pods {"metadata":{"name":"p"},POD,"hostPID":true}} answers 403 where /details/name is "p"
        POST /api/v1/namespaces/default/pods {"metadata":{"name":"p"},POD}} answers 201
        PATCH /api/v1/namespaces/default {"metadata":{"labels":{"pod-security.kubernetes.io/enforce":"restricted"}}} answers 200
        PATCH /api/v1/namespaces/default/pods/p {"metadata":{"labels":{"a":"b"}}} answers 200
        "#,
    ));
}

/// A request with an invalid option is refused as upstream does, and changes nothing.
#[test]
fn invalid_options_change_nothing() {
    let refused = [
        (
            "DELETE",
            "",
            "resourceVersion=x continue=x limit=x timeoutSeconds=x labelSelector=a%20in fieldSelector=a%3Db",
            400,
        ),
        (
            "DELETE",
            "",
            "resourceVersionMatch=Exact resourceVersion=1&resourceVersionMatch=x sendInitialEvents=true",
            422,
        ),
        (
            "DELETE",
            "",
            "continue=x&resourceVersion=1 gracePeriodSeconds=x",
            400,
        ),
        (
            "DELETE",
            "",
            "dryRun=x propagationPolicy=x propagationPolicy=Orphan&orphanDependents=true",
            422,
        ),
        ("DELETE", "", "uid=x resourceVersion=1", 409),
        ("DELETE", "/a", "gracePeriodSeconds=x gracePeriodSeconds=", 400),
        (
            "DELETE",
            "/a",
            "dryRun=x dryRun=All&dryRun=x propagationPolicy= propagationPolicy=orphan",
            422,
        ),
        ("DELETE", "/a", "uid=x resourceVersion=1 resourceVersion=x", 409),
        (
            "POST",
            "",
            "dryRun=x fieldManager=%01 fieldValidation=strict",
            422,
        ),
        (
            "PUT",
            "/a",
            "dryRun=x fieldManager=%01 fieldValidation=strict",
            422,
        ),
        (
            "PATCH",
            "/a",
            "dryRun=x fieldManager=%01 fieldValidation=strict force=false",
            422,
        ),
        (
            "GET",
            "",
            "resourceVersion=x limit=x continue=x timeoutSeconds=x labelSelector=a%20in",
            400,
        ),
        (
            "GET",
            "",
            "resourceVersionMatch=Exact sendInitialEvents=false",
            422,
        ),
        (
            "GET",
            "",
            "watch=1&timeoutSeconds=x watch=1&labelSelector=a%20in",
            400,
        ),
        (
            "GET",
            "",
            "watch=1&resourceVersion=1&sendInitialEvents=true watch=1&resourceVersionMatch=Exact",
            422,
        ),
    ];

    let maps = "/api/v1/namespaces/default/configmaps";
    let body = r#"{"metadata":{"name":"a"},"data":{"k":"new"}}"#;
    let mut steps = format!("POST {maps} {} answers 201\n", body.replace("new", "old"));

    for (method, name, queries, code) in refused {
        let body = if matches!(method, "GET" | "DELETE") {
            ""
        } else {
            body
        };

        let body = if method == "POST" {
            body.replace("\"a\"", "\"b\"")
        } else {
            body.to_owned()
        };

        for query in queries.split(' ') {
            steps += &format!("{method} {maps}{name}?{query} {body} answers {code}\n");
        }
    }

    steps +=
        &format!("GET {maps} answers 200 where /items/0/data is {{\"k\":\"old\"}} and /items/1 is absent\n");
    steps += &format!("DELETE {maps}?limit=1 answers 200 where /items/0/metadata/name is \"a\"\n");
    check(&steps);
}

#[test]
fn invalid_options_of_subresources_are_refused() {
    check(&with_pods(
        r#"
        POST /api/v1/nodes {"metadata":{"name":"n"}} answers 201
        POST /api/v1/namespaces/default/pods {"metadata":{"name":"p"},POD,"nodeName":"n"}} answers 201
        GET /api/v1/namespaces/default/pods/p/log?tailLines=x answers 400
        GET /api/v1/namespaces/default/pods/p/log?tailLines=-1 answers 422
        GET /api/v1/namespaces/default/pods/p/log?sinceTime=yesterday answers 400
        GET /api/v1/namespaces/default/pods/p/log?stream=x answers 422
        POST /api/v1/namespaces/default/pods/p/portforward?ports=80,x answers 400
        POST /api/v1/namespaces/default/pods/p/portforward?ports=65536 answers 400
        POST /api/v1/namespaces/default/pods/p/eviction?dryRun=x {"metadata":{"name":"p"}} answers 422
        POST /api/v1/namespaces/default/pods/p/binding?dryRun=x {"metadata":{"name":"p"},"target":{"name":"n"}} answers 422
        POST /api/v1/namespaces/default/serviceaccounts/default/token?dryRun=x {} answers 422
        PATCH /api/v1/namespaces/default/pods/p/status?dryRun=x {} answers 422
        GET /api/v1/namespaces/default/pods/p answers 200 where /metadata/deletionTimestamp is absent
        "#,
    ));
}

#[test]
fn client_managed_fields_keep_the_known_parts() {
    check(
        r#"
        POST /api/v1/namespaces/default/configmaps {"metadata":{"name":"a"},"data":{"x":"1","y":"2"}} answers 201
        PATCH /api/v1/namespaces/default/configmaps/a {"metadata":{"managedFields":[{"manager":"m","operation":"Update","apiVersion":"v1","fieldsType":"FieldsV1","fieldsV1":{"f:data":{"f:x":{},"q:oops":{}}}}]}} answers 200 where /metadata/managedFields/0/manager is "m" and /metadata/managedFields/0/fieldsV1 is {"f:data":{"f:x":{}}}
        "#,
    );
}

#[test]
fn the_revision_of_a_new_object_is_checked_last_and_not_in_dry_runs() {
    check(
        r#"
        POST /api/v1/namespaces/default/configmaps {"metadata":{"name":"A_","resourceVersion":"5"}} answers 422
        POST /api/v1/namespaces/none/configmaps {"metadata":{"name":"a","resourceVersion":"5"}} answers 404
        POST /api/v1/namespaces/default/configmaps?dryRun=All {"metadata":{"name":"a","resourceVersion":"5"}} answers 201
        POST /api/v1/namespaces/default/configmaps {"metadata":{"name":"a","resourceVersion":"5"}} answers 500
        POST /api/v1/namespaces/default/configmaps {"metadata":{"name":"a","resourceVersion":"x"}} answers 201
        POST /api/v1/namespaces/default/configmaps {"metadata":{"name":"a","resourceVersion":"5"}} answers 500
        POST /api/v1/namespaces/default/configmaps?dryRun=All {"metadata":{"name":"a","resourceVersion":"5"}} answers 409
        "#,
    );
}

#[test]
fn pods_get_the_zone_of_their_node() {
    check(&with_pods(
        r#"
        POST /api/v1/nodes {"metadata":{"name":"n","labels":{"topology.kubernetes.io/zone":"z","other":"x"}}} answers 201
        POST /api/v1/namespaces/default/pods {"metadata":{"name":"a"},POD,"nodeName":"n"}} answers 201 where /metadata/labels is {"topology.kubernetes.io/zone":"z"}
        POST /api/v1/namespaces/default/pods {"metadata":{"name":"b","labels":{"topology.kubernetes.io/zone":"own"}},POD}} answers 201
        POST /api/v1/namespaces/default/pods/b/binding {"metadata":{"name":"b"},"target":{"name":"n"}} answers 201
        GET /api/v1/namespaces/default/pods/b answers 200 where /metadata/labels is {"topology.kubernetes.io/zone":"z"}
        "#,
    ));
}
