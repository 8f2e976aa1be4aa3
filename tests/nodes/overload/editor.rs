//! An editor of one namespace, who makes 1,000 accounts and sends each request as another one. The accounts may also review tokens.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use http::Method;
use http_body_util::BodyExt as _;
use serde_json::{Map, Value, json};

use super::clients::{Input, JSON, Load, NO_CONNECTION, OverloadClient, READING, ResponseCounts};
use super::cluster::{OverloadedCluster, binding, create, issue_token, named};
use super::writers;

const NAMESPACE: &str = "factory";
const MAPS: &str = "/api/v1/namespaces/factory/configmaps";
const ACCOUNTS: usize = 1000;
/// The tokens are issued over so many connections.
const CONNECTIONS: usize = 4;
const EXPECTED: [u16; 9] = [NO_CONNECTION, 200, 201, 400, 413, 422, 429, 503, 504];

pub async fn prepare(cluster: &OverloadedCluster, is_full: bool) -> Result<Load> {
    let token = cluster.tenant(NAMESPACE, "edit").await?;
    let reviewing = binding(NAMESPACE, "system:auth-delegator");

    create(
        &mut cluster.admin().await?,
        "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
        &reviewing,
    )
    .await?;

    let (tokens, first) = tokio::try_join!(
        accounts(cluster, &token),
        write_histories(cluster, &token, is_full)
    )?;

    let client = OverloadClient::of_api(cluster, tokens);
    let mut load = Load::new("editor", &EXPECTED);
    let mut writes = writers::inputs(NAMESPACE);
    writes.retain(|input| !input.path().contains("example.net") && !input.path().contains("apiextensions"));
    let get = |name, rest: &str| Input::new(name, &format!("GET {MAPS}{rest}"));

    let revert = format!(
        "POST /kontiki/v1/revert?dryRun=All&resource=configmaps&namespace={NAMESPACE}&name=wide&to=rev:{first}"
    );

    let reports = vec![
        get("versions of a wide object", "/wide?history=versions"),
        get("blame of a wide object", "/wide?history=blame"),
        get(
            "diff of a wide object",
            &format!("/wide?history=diff&from=rev:{first}"),
        ),
        get("blame of a long list", "/long?history=blame"),
        Input::new("revert of a wide object", &revert),
    ];

    if is_full {
        load.rehearse(&client, &[&writes[..], &reports].concat()).await?;
        load.unread_after = READING;
    }

    load.repeat(8, &client, writes);
    load.repeat(10, &client, reports.clone());
    load.repeat(5, &client.impatient(), reports);

    let review = |name, token: &str| {
        let body = json!({"spec": {"token": token}}).to_string();
        Input::new(name, "POST /apis/authentication.k8s.io/v1/tokenreviews").with_body(JSON, body)
    };

    let forged = format!("{token}{}", "A".repeat(100_000));

    load.repeat(
        4,
        &client,
        vec![
            review("review of a token", &token),
            review("review of a forged token", &forged),
        ],
    );

    for _ in 0..4 {
        load.add(sign_in_for_ever(client.clone(), load.tally.clone()));
    }

    let watches = if is_full { ACCOUNTS / 250 } else { 1 };
    load.hold_streams([watches, 250], &client, &get("unread watch", "?watch=true"));
    Ok(load)
}

async fn accounts(cluster: &OverloadedCluster, token: &str) -> Result<Vec<String>> {
    let item = |number| json!({"create": {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": format!("robot-{number}")}}});
    let path = format!("/kontiki/v1/transactions?namespace={NAMESPACE}");
    let all = json!({"items": Value::from_iter((0..ACCOUNTS).map(item))});

    let (status, _) = cluster
        .connect(token)
        .await?
        .fetch(Method::POST, &path, Some(&all))
        .await?;

    ensure!(status.is_success(), "the accounts get {status}");

    let some = async |first: usize| {
        let mut api = cluster.connect(token).await?;
        let mut tokens = Vec::new();

        for number in (first..ACCOUNTS).step_by(CONNECTIONS) {
            tokens.push(issue_token(&mut api, NAMESPACE, &format!("robot-{number}")).await?);
        }

        anyhow::Ok(tokens)
    };

    Ok(try_join_all((0..CONNECTIONS).map(some)).await?.concat())
}

/// Writes `long` with many finalizers, and `wide` with other keys in each version. Returns the first revision of `wide`.
async fn write_histories(cluster: &OverloadedCluster, token: &str, is_full: bool) -> Result<String> {
    let [finalizers, versions, keys] = if is_full {
        [100_000, 40, 30_000]
    } else {
        [20_000, 5, 10_000]
    };

    let mut api = cluster.connect(token).await?;
    let finalizers: Vec<String> = (0..finalizers).map(|number| format!("a.b/{number}")).collect();

    create(
        &mut api,
        MAPS,
        &json!({"metadata": {"name": "long", "finalizers": finalizers}}),
    )
    .await?;

    let first = create(&mut api, MAPS, &named("wide")).await?;

    for version in 0..versions {
        let data: Map<String, Value> = (0..keys)
            .map(|key| (format!("{version}.{key}"), json!("")))
            .collect();

        let wide = json!({"metadata": {"name": "wide", "managedFields": [{}]}, "data": data});

        let (status, _) = api
            .fetch(Method::PUT, &format!("{MAPS}/wide"), Some(&wide))
            .await?;

        ensure!(status == 200, "a wide version gets {status}");
    }

    Ok(first["metadata"]["resourceVersion"]
        .as_str()
        .context("a revision")?
        .to_owned())
}

async fn sign_in_for_ever(client: OverloadClient, tally: ResponseCounts) {
    loop {
        // The server may close a connection of this party.
        let _ = sign_in(&client, &tally).await;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Begins sessions of the web page on one connection, until it breaks.
async fn sign_in(client: &OverloadClient, tally: &ResponseCounts) -> Result<()> {
    let mut sender = client.connect(None).await?;

    loop {
        let response = client
            .send(&mut sender, &Input::new("code", "POST /kontiki/v1/sign-in"))
            .await?;

        tally.count("code", response.status().as_u16());
        let answer: Value = serde_json::from_slice(&response.collect().await?.to_bytes())?;

        let session = Input::new("session", "POST /ui/session")
            .with_header("kontiki-code", answer["code"].as_str().context("refused")?);

        let response = client.send(&mut sender, &session).await?;
        tally.count("session", response.status().as_u16());
        response.collect().await?;
    }
}
