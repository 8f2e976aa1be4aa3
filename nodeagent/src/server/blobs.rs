//! Lets the servers read and write the blobs of images. They decide which user and which node may do what.
//!
//! No role permits these requests. The proxy of the API for nodes presents the certificate of the servers too, but never passes on
//! their header.

use api_objects::datasets::SERVER_HEADER;
use api_objects::images::{ImageBlob, PushRequest, is_digest};
use axum::body::Body;
use axum::extract::{Path, Request, State};
use axum::response::{IntoResponse, Response};
use futures::{StreamExt as _, TryStreamExt as _};
use http::{StatusCode, header};

use super::extract::RunningAgent;
use super::identity::AuthenticatedClient;
use super::query::AgentQuery;
use super::reply::HttpRefusal;
use crate::images::{BlobStream, ContentStoreError};

/// Size of a list of the blobs of an image.
const LIST_BYTES_MAX: usize = 128 << 10;

impl From<ContentStoreError> for HttpRefusal {
    fn from(error: ContentStoreError) -> Self {
        let status = match error {
            ContentStoreError::Runtime(_) => StatusCode::INTERNAL_SERVER_ERROR,
            ContentStoreError::Missing(_) => StatusCode::NOT_FOUND,
            ContentStoreError::Mismatch(_) | ContentStoreError::Invalid { .. } => StatusCode::BAD_REQUEST,
            ContentStoreError::Transfer(_) => StatusCode::REQUEST_TIMEOUT,
            ContentStoreError::NoRoom(_) => StatusCode::INSUFFICIENT_STORAGE,
        };

        HttpRefusal::new(status, error.to_string())
    }
}

pub async fn serve(
    State(agent): State<RunningAgent>,
    Path(endpoint): Path<String>,
    query: AgentQuery,
    request: Request,
) -> Result<Response, HttpRefusal> {
    let is_server = request
        .extensions()
        .get::<AuthenticatedClient>()
        .is_some_and(AuthenticatedClient::is_server);

    let node = request
        .headers()
        .get(SERVER_HEADER)
        .and_then(|name| name.to_str().ok());

    let peers = agent.context.images.peers.as_ref();

    let Some(peers) = peers.filter(|_| is_server && node == Some(&agent.context.options.node_name)) else {
        return Err(HttpRefusal::new(
            StatusCode::FORBIDDEN,
            "only the servers of the cluster use the blobs of this node",
        ));
    };

    let keeper = &peers.keeper;
    let (parts, body) = request.into_parts();

    let invalid =
        |name: &str| HttpRefusal::bad_request(format!("the parameter {name} is missing or invalid"));

    let text = |name: &str| query.get(name).ok_or_else(|| invalid(name));

    let digest = |name: &str| {
        query
            .get(name)
            .filter(|text| is_digest(text))
            .ok_or_else(|| invalid(name))
    };

    let number = |name: &str| text(name)?.parse::<u64>().map_err(|_| invalid(name));

    let blob = || {
        Ok::<_, HttpRefusal>(ImageBlob {
            digest: digest("digest")?.to_owned(),
            size: number("size")?,
        })
    };

    match (parts.method.as_str(), endpoint.as_str()) {
        ("GET", "uploads") => return Ok(json(&keeper.uploads(text("uploader")?).await?)),
        ("PUT", "uploads") => {
            keeper
                .upload((text("uploader")?, number("limit")?), &blob()?, chunks(body))
                .await?
        }
        ("DELETE", "uploads") => keeper.end_uploads(text("uploader")?, &blobs(body).await?).await?,
        ("GET", "room") => keeper.check_room(number("size")?).await?,
        ("POST", "keep") => return Ok(json(&keeper.keep(digest("image")?, &blobs(body).await?).await?)),
        ("PUT", "blob") => keeper.receive(&blob()?, chunks(body)).await?,
        ("GET", "blob") => {
            let (size, chunks) = keeper.read(digest("digest")?, query.get("image")).await?;
            return Ok(([(header::CONTENT_LENGTH, size)], Body::from_stream(chunks)).into_response());
        }
        _ => return Err(HttpRefusal::not_found("404 page not found\n")),
    }

    Ok(StatusCode::OK.into_response())
}

fn chunks(body: Body) -> BlobStream {
    body.into_data_stream()
        .map_err(|error| ContentStoreError::Transfer(error.to_string()))
        .boxed()
}

async fn blobs(body: Body) -> Result<Vec<ImageBlob>, HttpRefusal> {
    let bytes = axum::body::to_bytes(body, LIST_BYTES_MAX).await;

    let list = bytes
        .ok()
        .and_then(|bytes| serde_json::from_slice::<PushRequest>(&bytes).ok());

    list.map(|list| list.blobs)
        .ok_or_else(|| HttpRefusal::bad_request("the body is no list of blobs"))
}

fn json(value: &impl serde::Serialize) -> Response {
    let text = serde_json::to_string(value).expect("lists of texts and numbers can be encoded");
    ([(header::CONTENT_TYPE, "application/json")], text).into_response()
}
