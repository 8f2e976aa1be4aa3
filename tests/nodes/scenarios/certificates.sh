#!/bin/bash
# With the preview, a pod that is not root mounts its own certificate and the CAs of a signer. openssl is the signer.
# `devices.sh` plays this on its cluster.

"$KONTIKI" config set preview=1.37 >/dev/null
shows '*kubernetes.io:kube-apiserver-serving:*' kubectl get clustertrustbundles.v1.certificates.k8s.io
shows '*"apiVersion":"metrics.k8s.io/v1"*server-0*' kubectl get --raw /apis/metrics.k8s.io/v1/nodes
openssl req -x509 -newkey ed25519 -nodes -subj /CN=signer -keyout signer.key -out signer.pem 2>/dev/null
escaped() { awk '{printf "%s\\n", $0}' "$1"; }
apply certificates.k8s.io/v1 ClusterTrustBundle '"test.io:pods:one"' "spec: {signerName: test.io/pods, trustBundle: \"$(escaped signer.pem)\"}"

time_of() { date -u -d "$(openssl x509 -in pod.pem -noout "-$1" | cut -d = -f 2) ${2:-}" +%FT%TZ; }
# sign [TIME FROM THE START TO THE RENEWAL] [AGE IN SECONDS]: answers the only request. The pod must then have that certificate
# with its key.
sign() {
    shows '*certified*Pending*' kubectl get podcertificaterequests
    request=$(kubectl get podcertificaterequests -o name)
    field "$request" .spec.stubPKCS10Request | base64 -d |
        ${2:+faketime -f "-$2"} openssl x509 -req -inform der -subj /CN=pod -days 1 -CA signer.pem -CAkey signer.key -out pod.pem 2>/dev/null
    kubectl patch "$request" --subresource status --type merge -p "status: {certificateChain: \"$(escaped pod.pem)\",
      notBefore: '$(time_of startdate)', beginRefreshAt: '$(time_of startdate "${1:-1 hour}")', notAfter: '$(time_of enddate)',
      conditions: [{type: Issued, status: 'True', reason: Signed, message: '', lastTransitionTime: '$(time_of startdate)'}]}" >/dev/null
    shows "*$(cat pod.pem signer.pem)" kubectl exec certified -- cat /id/own.pem /id/ca.pem
    test "$(kubectl exec certified -- cat /id/own.pem | openssl pkey -pubout)" = "$(openssl x509 -in pod.pem -noout -pubkey)"
}

pod certified 'volumeMounts: [{name: id, mountPath: /id}]' 'securityContext: {runAsUser: 1000},
  volumes: [{name: id, projected: {sources: [
    {podCertificate: {signerName: test.io/pods, keyType: ED25519, maxExpirationSeconds: 90000, credentialBundlePath: own.pem}},
    {clusterTrustBundle: {signerName: test.io/pods, labelSelector: {}, path: ca.pem}}]}}]'
shows '*the signer test.io/pods has not answered*' kubectl events --for pod/certified

# The renewal. The server lets it begin no earlier than ten minutes after the start of a certificate, which may be five
# minutes ago.
if [ -n "${KONTIKI_FULL:-}" ]; then
    sign '10 minutes' 240
    first_key=$(openssl x509 -in pod.pem -noout -pubkey)
    remove "$request"
    PATIENCE=600 shows '*certified*Pending*' kubectl get podcertificaterequests
    asked_at=$(field podcertificaterequests '.items[0].metadata.creationTimestamp')
    [[ ! $asked_at < $(time_of startdate '10 minutes') ]]
    shows "*$(cat pod.pem)" kubectl exec certified -- cat /id/own.pem
fi

sign
test "$(openssl x509 -in pod.pem -noout -pubkey)" != "${first_key:-}"
shows '600 1000' kubectl exec certified -- stat -L -c '%a %u' /id/own.pem
remove "$request"

# is_certified_again: after a restart of the agent, the pod keeps its files until the signer has answered a new request.
is_certified_again() {
    shows "*$(cat pod.pem)" kubectl exec certified -- cat /id/own.pem
    sign
    shows '0' field pod/certified '.status.containerStatuses[0].restartCount'
    remove pod certified
    shows 'No resources*' kubectl get podcertificaterequests
}
