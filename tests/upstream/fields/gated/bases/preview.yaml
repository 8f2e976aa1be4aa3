# The kinds and fields that need a gate. The certificate and the signatures are those of a key that no longer exists.
apiVersion: certificates.k8s.io/v1beta1
kind: ClusterTrustBundle
metadata: {name: "example.com:signer:bundle"}
spec:
  signerName: example.com/signer
  trustBundle: |
    -----BEGIN CERTIFICATE-----
    MIIBODCB66ADAgECAhRRd32pQ0dovKJyQdI2umz57oeN6TAFBgMrZXAwETEPMA0G
    A1UEAwwGZmllbGRzMCAXDTI3MDEwMjE3MDczM1oYDzIxMjYxMjA5MTcwNzMzWjAR
    MQ8wDQYDVQQDDAZmaWVsZHMwKjAFBgMrZXADIQBwYHPKvl0cZB6Rrs2Doe95EU0p
    4JcxOcME+vfzaPIhTKNTMFEwHQYDVR0OBBYEFBlrZkAGu2QPev4Q5LIOqyQMHhVq
    MB8GA1UdIwQYMBaAFBlrZkAGu2QPev4Q5LIOqyQMHhVqMA8GA1UdEwEB/wQFMAMB
    Af8wBQYDK2VwA0EAWfvocKsYwqbKk6R9nT56IH+QqhDChp6AKoxsYj2aolLjKyrB
    T7GHqKgaC1fTbwtm2uosfRdTQ1Y1x2/Cb9GOBQ==
    -----END CERTIFICATE-----
---
apiVersion: certificates.k8s.io/v1beta1
kind: PodCertificateRequest
metadata: {name: stub, namespace: fields}
spec:
  {signerName: example.com/signer, podName: bound, podUID: p, serviceAccountName: default, serviceAccountUID: s, nodeName: node,
   nodeUID: u, maxExpirationSeconds: 7200, unverifiedUserAnnotations: {example.com/a: b},
   stubPKCS10Request: MH8wMwIBADAAMCowBQYDK2VwAyEAcGBzyr5dHGQeka7Ng6HveRFNKeCXMTnDBPr382jyIUygADAFBgMrZXADQQAa389WxLz1YZ3r1VfOT52CM3oIGD6GLaRfaBFXcw4rJDY0MznM7O7QQ9Ow8Nuri7YBVC/6dp4SqkV0QvlyHUUI}
status:
  conditions: [{type: Denied, status: "True", reason: Unknown, message: refused, lastTransitionTime: "2026-01-01T00:00:00Z"}]
---
apiVersion: certificates.k8s.io/v1beta1
kind: PodCertificateRequest
metadata: {name: proof, namespace: fields}
spec:
  {signerName: kubernetes.io/signer, podName: bound, podUID: p, serviceAccountName: default, serviceAccountUID: s, nodeName: node,
   nodeUID: u, pkixPublicKey: MCowBQYDK2VwAyEAcGBzyr5dHGQeka7Ng6HveRFNKeCXMTnDBPr382jyIUw=,
   proofOfPossession: SqJsQeJ4Xj+vkrrRQm+YaMUHFvo6CU1RWmt8Ts5FRa0RqcQpfgxiqdgqKTTXmEvGRSUW1CkP+0pNuzFyBLf6Dw==}
status: {}
---
apiVersion: resource.k8s.io/v1beta2
kind: DeviceTaintRule
metadata: {name: rule}
spec:
  deviceSelector: {driver: example.com, pool: rack/one, device: card}
  taint: {key: example.com/hot, value: very, effect: NoExecute, timeAdded: "2026-01-01T00:00:00Z"}
status:
  conditions: [{type: Seen, status: "True", reason: Seen, message: seen, lastTransitionTime: "2026-01-01T00:00:00Z"}]
---
apiVersion: storagemigration.k8s.io/v1beta1
kind: StorageVersionMigration
metadata: {name: migration}
spec: {resource: {group: example.com, resource: widgets}}
status:
  resourceVersion: "7"
  conditions: [{type: Running, status: "True", reason: Runs, message: runs, lastTransitionTime: "2026-01-01T00:00:00Z"}]
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: zero, namespace: fields}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: worker}
  minReplicas: 0
  maxReplicas: 3
  metrics: [{type: External, external: {metric: {name: queued}, target: {type: Value, value: "5"}}}]
---
apiVersion: v1
kind: PodTemplate
metadata: {name: certified, namespace: fields}
template:
  spec:
    containers: [{name: a, image: i}]
    volumes:
    - name: identity
      projected:
        sources:
        - clusterTrustBundle: {name: "example.com:signer:bundle", path: one.pem, optional: true}
        - clusterTrustBundle: {signerName: example.com/signer, labelSelector: {matchLabels: {a: b}}, path: all.pem}
        - podCertificate: {signerName: example.com/signer, keyType: ED25519, maxExpirationSeconds: 7200, keyPath: key.pem,
            certificateChainPath: chain.pem, credentialBundlePath: both.pem, userAnnotations: {example.com/a: b}}
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata: {name: waits.example.com}
spec: {preventPodSchedulingIfMissing: true}
