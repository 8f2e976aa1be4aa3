//! The life of a certificate, against a server that keeps the newest request.

use std::convert::Infallible;

use http::{Request, Response};
use kube::client::Body;

use super::*;

/// A deleted request is null.
type Requests = Arc<Mutex<Vec<Value>>>;

fn server() -> (PodCertificates, Requests) {
    let requests = Requests::default();
    let all = requests.clone();

    let service = tower::service_fn(move |request: Request<Body>| {
        let all = all.clone();

        async move {
            let is_list = request.uri().query().is_some();
            let body = request.into_body().collect_bytes().await.unwrap();
            let mut all = all.lock();

            let answer = if let Ok(mut object) = json_tree::parse(&body) {
                object["metadata"] = json!({ "name": "req", "namespace": "n", "uid": all.len().to_string() });
                all.push(object.clone());
                object
            } else if is_list {
                json!({ "metadata": {}, "items": all.last().filter(|last| !last.is_null()).into_iter().collect::<Vec<_>>() })
            } else {
                json!({ "metadata": { "uid": "u" } })
            };

            Ok::<_, Infallible>(Response::new(Body::from(answer.to_string().into_bytes())))
        }
    });

    (
        PodCertificates::new(Client::new(kube::Client::new(service, "default"))),
        requests,
    )
}

fn hour(number: i64) -> Timestamp {
    Timestamp::from_second(3600 * number).unwrap()
}

async fn get(
    certificates: &PodCertificates,
    key_type: &str,
    now: Timestamp,
) -> Result<(String, bool), CertificateError> {
    let pod =
        json!({ "metadata": { "name": "p", "namespace": "n", "uid": "pod" }, "spec": { "containers": [] } });

    let projection =
        json!({ "signerName": "example.com/a", "keyType": key_type, "maxExpirationSeconds": 7200 });

    let pod = json_tree::from_value(pod).unwrap();
    let projection = json_tree::from_value(projection).unwrap();

    let source = CertificateSource {
        node: "one",
        pod: &pod,
        place: ("volume", 0),
        projection: &projection,
    };

    let (credentials, failure) = certificates.get(source, now).await?;
    Ok((credentials.key.clone(), failure.is_some()))
}

#[tokio::test(start_paused = true)]
async fn a_certificate_is_kept_until_its_renewal_has_succeeded() {
    let (certificates, requests) = server();
    let at = async |number| get(&certificates, "ECDSAP256", hour(number)).await;
    let count = || requests.lock().len();

    let sign = |outcome: &str, refresh| {
        let status =
            json!({ "conditions": [{ "type": outcome }], "beginRefreshAt": hour(refresh).to_string() });

        requests.lock().last_mut().unwrap()["status"] = status;
    };

    for _ in 0..2 {
        assert!(matches!(at(0).await, Err(CertificateError::Pending { .. })));
    }

    sign("Issued", 2);
    let (first, _) = at(0).await.unwrap();
    assert_eq!((at(1).await.unwrap(), count()), ((first.clone(), false), 1));
    assert_eq!((at(2).await.unwrap(), count()), ((first.clone(), true), 2));
    sign("Denied", 0);
    assert_eq!((at(3).await.unwrap(), count()), ((first.clone(), true), 2));
    requests.lock()[1] = Value::Null;
    assert_eq!((at(3).await.unwrap(), count()), ((first.clone(), true), 3));
    sign("Issued", 9);

    assert!(
        at(3)
            .await
            .is_ok_and(|(key, has_failed)| key != first && !has_failed)
    );

    certificates.forget("pod");
    assert!(certificates.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_server_accepts_the_request_for_each_type_of_key_and_no_forgery() {
    let strategy = kinds::strategy("certificates.k8s.io", "v1beta1", "podcertificaterequests").unwrap();

    for key_type in [
        "RSA3072",
        "RSA4096",
        "ECDSAP256",
        "ECDSAP384",
        "ECDSAP521",
        "ED25519",
    ] {
        let (certificates, requests) = server();
        assert!(get(&certificates, key_type, hour(0)).await.is_err());
        let mut request = requests.lock().remove(0);

        assert_eq!(
            kinds::field::summary(&strategy.validate(&request)),
            kinds::field::summary(&[]),
            "{key_type}"
        );

        let mut stub = STANDARD
            .decode(str_at(&request, "spec.stubPKCS10Request"))
            .unwrap();

        *stub.last_mut().unwrap() ^= 1;
        request["spec"]["stubPKCS10Request"] = STANDARD.encode(stub).into();

        assert!(
            kinds::field::summary(&strategy.validate(&request)).contains("invalid signature"),
            "{key_type}"
        );
    }
}
