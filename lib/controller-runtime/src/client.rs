//! The verbs of the API over JSON, on top of a `kube` client that the caller provides.
//!
//! Requests are sent and errors are read by functions without type parameters, which return boxed futures.
//! Only the decoding of an answer depends on a type: everything else is compiled once, in this crate.
//!
//! Upstream: `k8s.io/client-go/dynamic`, `k8s.io/client-go/metadata`.

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Request, Response};
use json_tree::Value;
use kube::client::Body;
use kube::core::Status;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Serialize};

use crate::json;
use crate::metadata::{ListMetadata, ObjectMetadata};
use crate::resource::{ObjectPath, ResourceType, push_segment};

/// Asks for `PartialObjectMetadata` instead of the object.
pub(crate) const METADATA_ONLY: &str = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";

/// Asks for `PartialObjectMetadataList` instead of the list.
pub(crate) const METADATA_ONLY_LIST: &str =
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

/// The metadata of an object, without the rest of it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
#[allow(missing_docs, reason = "the field is named as in the API")]
pub struct PartialObject {
    pub metadata: ObjectMetadata,
}

/// A list of objects, each read as a `T`.
#[derive(Debug)]
#[allow(missing_docs, reason = "the fields are named as in the API")]
pub struct ObjectList<T> {
    pub metadata: ListMetadata,
    pub items: Vec<T>,
}

/// The format of a patch document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PatchKind {
    /// JSON merge patch, RFC 7386.
    Merge,
    /// Strategic merge patch of Kubernetes, which merges lists by their keys.
    Strategic,
}

/// Options of a delete request.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct DeleteOptions {
    /// `Background`, `Foreground` or `Orphan`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub propagation_policy: Option<&'static str>,
    /// Seconds that the object has to terminate.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub grace_period_seconds: Option<i64>,
    /// The server refuses the request unless these hold.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preconditions: Option<Preconditions>,
}

/// Conditions for a delete request.
#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Preconditions {
    /// Uid that the object must have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uid: Option<String>,
    /// Resource version that the object must have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource_version: Option<String>,
}

impl DeleteOptions {
    /// Deletes the object only if it has this uid.
    pub fn of(uid: &str) -> DeleteOptions {
        DeleteOptions {
            preconditions: Some(Preconditions {
                uid: Some(uid.to_owned()),
                resource_version: None,
            }),
            ..DeleteOptions::default()
        }
    }
}

/// The future of a request, which yields the decoded response.
pub type ResponseFuture<'a, T> = BoxFuture<'a, Result<T, kube::Error>>;

/// Sends requests to the API server.
#[derive(Clone)]
pub struct Client {
    inner: kube::Client,
}

impl Client {
    /// Uses the transport and the credentials of `inner`.
    pub fn new(inner: kube::Client) -> Client {
        Client { inner }
    }

    /// Reads one object.
    pub async fn get<T: DeserializeOwned>(
        &self,
        resource: &ResourceType,
        namespace: &str,
        name: &str,
    ) -> Result<T, kube::Error> {
        let path = resource.path(ObjectPath::namespaced(namespace, name));
        self.get_path(&path).await
    }

    /// Reads any path, for discovery.
    pub async fn get_path<T: DeserializeOwned>(&self, path: &str) -> Result<T, kube::Error> {
        decode(text(
            &self
                .bytes(request("GET", path.to_owned(), None, Vec::new()))
                .await?,
        )?)
    }

    /// Sends a document to a path that is no resource.
    pub fn post_path(&self, path: &str, document: &Value) -> ResponseFuture<'_, ()> {
        self.done(request("POST", path.to_owned(), None, encode(document)))
    }

    /// Lists a collection.
    pub async fn list<T: DeserializeOwned>(
        &self,
        resource: &ResourceType,
        namespace: &str,
        query: &[(&str, &str)],
    ) -> Result<ObjectList<T>, kube::Error> {
        let path = with_query(resource.path(ObjectPath::collection_in(namespace)), query);
        decode_list(text(&self.bytes(request("GET", path, None, Vec::new())).await?)?)
    }

    /// Reads the metadata of one object.
    pub fn get_metadata(
        &self,
        resource: &ResourceType,
        namespace: &str,
        name: &str,
    ) -> ResponseFuture<'_, PartialObject> {
        self.metadata(request(
            "GET",
            resource.path(ObjectPath::namespaced(namespace, name)),
            Some(METADATA_ONLY),
            Vec::new(),
        ))
    }

    /// Lists the metadata of a collection.
    pub fn list_metadata(
        &self,
        resource: &ResourceType,
        namespace: &str,
    ) -> ResponseFuture<'_, ObjectList<PartialObject>> {
        let path = resource.path(ObjectPath::collection_in(namespace));
        let answer = self.bytes(request("GET", path, Some(METADATA_ONLY_LIST), Vec::new()));
        Box::pin(async move { decode_list(text(&answer.await?)?) })
    }

    /// Creates an object, or a subresource object such as a binding, and returns the metadata that the server
    /// gave it.
    pub fn create(
        &self,
        resource: &ResourceType,
        object_path: ObjectPath<'_>,
        object: &Value,
    ) -> ResponseFuture<'_, PartialObject> {
        self.metadata(write("POST", resource, object_path, object))
    }

    /// Like [`Client::create`], for a caller that needs no response.
    pub fn submit(
        &self,
        resource: &ResourceType,
        object_path: ObjectPath<'_>,
        object: &Value,
    ) -> ResponseFuture<'_, ()> {
        // For a whole event, the server would convert it from the stored version and keep the result in its cache.
        let accept = object_path.subresource.is_empty().then_some(METADATA_ONLY);

        self.done(request(
            "POST",
            resource.path(object_path),
            accept,
            encode(object),
        ))
    }

    /// Creates an object or a review and returns it as the server answers it.
    pub fn create_whole(
        &self,
        resource: &ResourceType,
        object_path: ObjectPath<'_>,
        object: &Value,
    ) -> ResponseFuture<'_, Value> {
        self.tree(write("POST", resource, object_path, object))
    }

    /// Replaces an object or one of its subresources and returns the new metadata.
    pub fn update(
        &self,
        resource: &ResourceType,
        object_path: ObjectPath<'_>,
        object: &Value,
    ) -> ResponseFuture<'_, PartialObject> {
        self.metadata(write("PUT", resource, object_path, object))
    }

    /// Replaces an object or one of its subresources and returns the new object.
    pub fn update_whole(
        &self,
        resource: &ResourceType,
        object_path: ObjectPath<'_>,
        object: &Value,
    ) -> ResponseFuture<'_, Value> {
        self.tree(write("PUT", resource, object_path, object))
    }

    /// Patches an object or one of its subresources and returns the new metadata.
    pub fn patch(
        &self,
        resource: &ResourceType,
        object_path: ObjectPath<'_>,
        kind: PatchKind,
        patch: &Value,
    ) -> ResponseFuture<'_, PartialObject> {
        let content_type = match kind {
            PatchKind::Merge => "application/merge-patch+json",
            PatchKind::Strategic => "application/strategic-merge-patch+json",
        };

        self.metadata(patch_request(resource.path(object_path), content_type, patch))
    }

    /// Applies the fields that `manager` wants in an object, and takes them over from other managers.
    pub fn apply(
        &self,
        resource: &ResourceType,
        object_path: ObjectPath<'_>,
        manager: &str,
        object: &Value,
    ) -> ResponseFuture<'_, PartialObject> {
        let query = [("fieldManager", manager), ("force", "true")];
        let path = with_query(resource.path(object_path), &query);
        self.metadata(patch_request(path, "application/apply-patch+yaml", object))
    }

    /// Deletes one object.
    pub fn delete(
        &self,
        resource: &ResourceType,
        namespace: &str,
        name: &str,
        options: &DeleteOptions,
    ) -> ResponseFuture<'_, ()> {
        let path = resource.path(ObjectPath::namespaced(namespace, name));
        self.done(request("DELETE", path, None, encode(&typed(options))))
    }

    /// Deletes every object of a collection.
    pub fn delete_collection(
        &self,
        resource: &ResourceType,
        namespace: &str,
        options: &DeleteOptions,
    ) -> ResponseFuture<'_, ()> {
        let path = resource.path(ObjectPath::collection_in(namespace));
        self.done(request("DELETE", path, None, encode(&typed(options))))
    }

    fn done(&self, request: Request<Vec<u8>>) -> ResponseFuture<'_, ()> {
        let answer = self.bytes(request);
        Box::pin(async move { answer.await.map(drop) })
    }

    /// What follows the metadata in the response is not read.
    fn metadata(&self, request: Request<Vec<u8>>) -> ResponseFuture<'_, PartialObject> {
        let answer = self.bytes(request);

        Box::pin(async move {
            let answer = answer.await?;
            let whole = text(&answer)?;

            match json::from_field(whole, &["metadata"]).map(json::first) {
                Some(Ok((metadata, _))) => Ok(PartialObject { metadata }),
                _ => decode(whole),
            }
        })
    }

    fn tree(&self, request: Request<Vec<u8>>) -> ResponseFuture<'_, Value> {
        let answer = self.bytes(request);
        Box::pin(async move { decode(text(&answer.await?)?) })
    }

    /// Sends a request and returns the body of the answer.
    fn bytes(&self, request: Request<Vec<u8>>) -> ResponseFuture<'_, Bytes> {
        Box::pin(async move { self.send(request).await?.into_body().collect_bytes().await })
    }

    /// Sends a request, and returns the response unless it reports a failure. Every request comes through here.
    pub(crate) async fn send(&self, request: Request<Vec<u8>>) -> Result<Response<Body>, kube::Error> {
        let response = self.inner.send(request.map(Body::from)).await?;
        let code = response.status();

        if !code.is_client_error() && !code.is_server_error() {
            return Ok(response);
        }

        let body = response.into_body().collect_bytes().await?;
        let text = String::from_utf8_lossy(&body);

        // A proxy, and a server for a path that it does not have, respond with plain text.
        let plain = |_| Status::failure(text.trim(), "Failed to parse error data").with_code(code.as_u16());

        Err(kube::Error::Api(
            serde_json::from_str(&text).unwrap_or_else(plain).boxed(),
        ))
    }
}

pub(crate) fn text(bytes: &[u8]) -> Result<&str, kube::Error> {
    str::from_utf8(bytes).map_err(|error| kube::Error::SerdeError(serde_json::Error::custom(error)))
}

/// Decodes an object from JSON. Use it for large types also outside of requests: each other way to decode a type compiles its
/// decoder again.
pub fn decode<T: DeserializeOwned>(text: &str) -> Result<T, kube::Error> {
    json::object(text)
        .map(|(object, _)| object)
        .map_err(kube::Error::SerdeError)
}

fn decode_list<T: DeserializeOwned>(text: &str) -> Result<ObjectList<T>, kube::Error> {
    let mut items = Vec::new();

    let metadata = json::list(text, &mut |text| {
        let (item, length) = json::object(text)?;
        items.push(item);
        Ok(length)
    });

    Ok(ObjectList {
        metadata: metadata.map_err(kube::Error::SerdeError)?,
        items,
    })
}

/// Appends a query string to a path.
pub(crate) fn with_query(mut path: String, query: &[(&str, &str)]) -> String {
    for (index, (name, value)) in query.iter().enumerate() {
        path.push(if index == 0 { '?' } else { '&' });
        path.push_str(name);
        path.push('=');
        push_segment(&mut path, value);
    }

    path
}

pub(crate) fn request(
    method: &str,
    path: String,
    accept: Option<&'static str>,
    body: Vec<u8>,
) -> Request<Vec<u8>> {
    const JSON: HeaderValue = HeaderValue::from_static("application/json");
    let mut request = Request::new(body);
    *request.method_mut() = Method::from_bytes(method.as_bytes()).expect("a method");
    *request.uri_mut() = path.try_into().expect("an escaped path is well-formed");

    request.headers_mut().insert(
        http::header::ACCEPT,
        accept.map_or(JSON, HeaderValue::from_static),
    );

    if !request.body().is_empty() {
        request.headers_mut().insert(http::header::CONTENT_TYPE, JSON);
    }

    request
}

fn write(
    method: &str,
    resource: &ResourceType,
    object_path: ObjectPath<'_>,
    object: &Value,
) -> Request<Vec<u8>> {
    request(method, resource.path(object_path), None, encode(object))
}

fn patch_request(path: String, content_type: &'static str, patch: &Value) -> Request<Vec<u8>> {
    let mut request = request("PATCH", path, None, encode(patch));
    let value = HeaderValue::from_static(content_type);
    request.headers_mut().insert(http::header::CONTENT_TYPE, value);
    request
}

fn typed(options: &DeleteOptions) -> Value {
    let mut value = json_tree::to_value(options).expect("options are plain data");
    value["apiVersion"] = "v1".into();
    value["kind"] = "DeleteOptions".into();
    value
}

fn encode(value: &Value) -> Vec<u8> {
    let mut text = Vec::with_capacity(1024);
    value.write(&mut text);
    text
}
