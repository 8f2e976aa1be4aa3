//! Measures an object that is expensive to decode, validate and compare: a Deployment with three containers. It is
//! paused and has no replicas, so its controller only updates the status. That update is part of the result.

use http::Method;

use super::ServerUnderTest;
use super::writes::{CLIENTS, JSON, STRATEGIC, row};
use crate::client::EncodedRequest;
use crate::objects::{self, NAMESPACE};
use crate::table::ResultTable;

/// Number of requests of a row.
const OPERATIONS: usize = 2000;

/// Creates Deployments, reads them, replaces some of them and patches their status.
pub(super) async fn deployments(subject: &ServerUnderTest, table: &mut ResultTable) -> anyhow::Result<()> {
    let path = format!("/apis/apps/v1/namespaces/{NAMESPACE}/deployments");
    let count = subject.scaled(OPERATIONS);

    for clients in CLIENTS {
        let calls = (0..count)
            .map(|index| objects::deployment(&format!("web-{clients}-{index:05}"), 0))
            .map(|body| EncodedRequest::with_body(Method::POST, &path, JSON, body));

        row(subject, table, "create_deployment", clients, calls.collect()).await?;
    }

    subject.settle().await?;

    for clients in CLIENTS {
        let calls = (0..count).map(|index| EncodedRequest::get(format!("{path}/web-1-{index:05}")));
        row(subject, table, "get_deployment", clients, calls.collect()).await?;
    }

    for clients in CLIENTS {
        let calls = (0..count).map(|index| {
            let name = format!("web-1-{index:05}");

            EncodedRequest::with_body(
                Method::PUT,
                format!("{path}/{name}"),
                JSON,
                objects::deployment(&name, clients),
            )
        });

        row(subject, table, "update_deployment_put", clients, calls.collect()).await?;
    }

    for clients in CLIENTS {
        let calls = (0..count).map(|index| {
            let path = format!("{path}/web-1-{index:05}/status");

            EncodedRequest::with_body(
                Method::PATCH,
                path,
                STRATEGIC,
                objects::deployment_status_patch(clients),
            )
        });

        row(
            subject,
            table,
            "patch_deployment_status",
            clients,
            calls.collect(),
        )
        .await?;
    }

    Ok(())
}
