//! 64 clients of several tenants that send the worst writes. They are administrators, so that they reach every handler.

use anyhow::Result;
use serde_json::{Value, json};

use super::clients::{Input, JSON, Load, OverloadClient};
use super::cluster::{OverloadedCluster, binding, create};

const CLIENTS: usize = 64;
/// Number of namespaces that the clients belong to. The server shares its memory among them.
const TENANTS: usize = 8;
const YAML: &str = "application/yaml";
const REVIEWS: &str = "POST /apis/authentication.k8s.io/v1/selfsubjectreviews";
const TRANSACTIONS: &str = "POST /kontiki/v1/transactions?dryRun=All&namespace=OWN";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// Beside other roles, the largest requests may always be the ones that have to make room. With `rehearses`, each input is therefore
/// first sent alone. `./x test overload` also plays the writers without the others, and then each must be handled under load.
pub async fn prepare(cluster: &OverloadedCluster, rehearses: bool) -> Result<Load> {
    let mut admin = cluster.admin().await?;
    let mut load = Load::new("writers", &[200, 201, 400, 413, 422, 429, 504]);
    let anything = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    create(&mut admin, DEFINITIONS, &definition("things", &anything)).await?;
    let large = json!({"apiVersion": "example.net/v1", "kind": "Thing", "metadata": {"name": "large"}, "x": vec![json!({"": 0}); 30_000]});

    for tenant in 0..TENANTS {
        let name = format!("tenant-{tenant}");
        let token = cluster.tenant(&name, "edit").await?;

        create(
            &mut admin,
            "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
            &binding(&name, "cluster-admin"),
        )
        .await?;

        create(
            &mut admin,
            &format!("/apis/example.net/v1/namespaces/{name}/things"),
            &large,
        )
        .await?;

        let mut inputs = inputs(&name);
        inputs.rotate_left(tenant);
        let client = OverloadClient::of_api(cluster, vec![token]).without_pauses();

        if rehearses && tenant == 0 {
            load.rehearse(&client, &inputs).await?;
        }

        load.repeat(CLIENTS / TENANTS, &client, inputs);
    }

    Ok(load)
}

/// The worst writes for a tenant.
pub fn inputs(namespace: &str) -> Vec<Input> {
    let tiny = |count| format!("[{}0]", r#"{"":0},"#.repeat(count));

    let object = |version: &str, kind: &str, rest: &str| {
        format!(r#"{{"apiVersion":"{version}","kind":"{kind}","metadata":{{"name":"a"}},"x":{rest}}}"#)
    };

    let item = |count| {
        format!(
            r#"{{"items":[{{"create":{}}}]}}"#,
            object("v1", "ConfigMap", &tiny(count))
        )
    };

    let level = |at: usize| {
        format!(
            "a{at}: &a{at} {}*a{} {}\n",
            "{a: ".repeat(100),
            at - 1,
            "}".repeat(100)
        )
    };

    let copies = r#",{"op":"copy","from":"/x","path":"/x/-"}"#.repeat(30);
    let rule = format!("[1]{}.size()>0", ".map(a,{a:a})".repeat(28));

    let typed = definition(
        "types",
        &json!({"type": "object", "x-kubernetes-validations": [{"rule": rule}]}),
    );

    let pod = |count| {
        format!(
            r#"{{"metadata":{{"name":"a"}},"spec":{{"containers":[{}{{}}]}}}}"#,
            "{},".repeat(count)
        )
    };

    let pods = "POST /api/v1/namespaces/OWN/pods?dryRun=All";
    let map = "PATCH /api/v1/namespaces/OWN/configmaps/one";
    let things = "POST /apis/example.net/v1/namespaces/OWN/things?dryRun=All";
    let large = "PATCH /apis/example.net/v1/namespaces/OWN/things/large?dryRun=All";

    let inputs = [
        (
            "aliases of a text",
            REVIEWS,
            YAML,
            format!("a: &a {}\nb: [{}]", "x".repeat(50_000), "*a,".repeat(50_000)),
        ),
        (
            "depth through aliases",
            REVIEWS,
            YAML,
            format!("a0: &a0 x\n{}", (1..100).map(level).collect::<String>()),
        ),
        (
            "repeated keys",
            REVIEWS,
            JSON,
            format!(
                r#"{{"{}":{{{}"a":1}}}}"#,
                "x".repeat(50_000),
                r#""a":1,"#.repeat(50_000)
            ),
        ),
        (
            "copies",
            map,
            "application/json-patch+json",
            format!(r#"[{{"op":"add","path":"/x","value":[{{"":0}}]}}{copies}]"#),
        ),
        ("transaction of 15 MiB", TRANSACTIONS, JSON, item(2_300_000)),
        ("item of tiny values", TRANSACTIONS, JSON, item(85_000)),
        (
            "doubling type",
            "POST /apis/apiextensions.k8s.io/v1/customresourcedefinitions?dryRun=All",
            JSON,
            typed.to_string(),
        ),
        ("8,000 containers", pods, JSON, pod(8000)),
        ("3 MiB of containers", pods, JSON, pod(1_000_000)),
        (
            "3 MiB of tiny values",
            REVIEWS,
            JSON,
            format!(r#"{{"x":{}}}"#, tiny(449_000)),
        ),
        (
            "valid tiny values",
            things,
            JSON,
            object("example.net/v1", "Thing", &tiny(85_000)),
        ),
        (
            "patch of a large object",
            large,
            "application/merge-patch+json",
            r#"{"y":1}"#.to_owned(),
        ),
    ];

    let input = |(name, line, media, body): (_, &str, _, String)| {
        Input::new(name, &line.replace("OWN", namespace)).with_body(media, body)
    };

    inputs.into_iter().map(input).collect()
}

fn definition(plural: &str, schema: &Value) -> Value {
    let kind = plural[..1].to_uppercase() + &plural[1..plural.len() - 1];

    json!({"metadata": {"name": format!("{plural}.example.net")}, "spec": {
        "group": "example.net", "scope": "Namespaced", "names": {"plural": plural, "kind": kind},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
    }})
}
