#!/bin/bash
# Certificates from Pebble for three servers: one order for each, the refusals, and the loss of the leader.
# tests/nodes/docs/stories/acme.md has the renewal.

# beside PROGRAM ARGUMENT…: starts a program in the network of the hosts.
beside() { nsenter "--net=/run/netns/kontiki-${FOLDER##*/}" "$@" >>"$1.log" 2>&1 & }
# Pebble reuses every authorization that it can. A rejected nonce could add an order.
start_pebble() {
    PEBBLE_VA_NOSLEEP=1 PEBBLE_AUTHZREUSE=100 PEBBLE_WFE_NONCEREJECT=0 beside pebble -config pebble.json -dnsserver 127.0.0.1:8053
    pebble=$!
    shows '' fetch -f --cacert crt -o root https://172.30.0.254:15000/roots/0
}
# secure NAME HOST [FLAG…]: creates an Ingress that asks for the Secret NAME.
secure() { shows '*@(created|already exists)' kubectl create ingress "$1" --rule "$2/*=web:80,tls=$1" --annotation kontiki.local/acme=true "${@:3}"; }
warns() { shows "*$2*" kubectl events --for "ingress/$1" "${@:3}"; }
visit() { fetch --cacert root --connect-to ::172.30.0.2: "$@"; }
orders() { grep -c 'Added order' pebble.log; }

openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout key -out crt -subj /CN=pebble \
    -addext subjectAltName=IP:172.30.0.254 -addext basicConstraints=CA:FALSE 2>/dev/null
echo '{"pebble": {"listenAddress": "172.30.0.254:14000", "managementListenAddress": "172.30.0.254:15000", "httpPort": 80,
    "certificate": "crt", "privateKey": "key"}}' >pebble.json
beside pebble-challtestsrv -dns01 127.0.0.1:8053 -management 127.0.0.1:8055 -http01 '' -https01 '' -tlsalpn01 '' \
    -defaultIPv4 172.30.0.2 -defaultIPv6 ''
start_pebble
shows '*default*' kubectl get serviceaccounts
site web server-1
site solver server-1

secure shop shop.example --annotation nginx.ingress.kubernetes.io/force-ssl-redirect=true
warns shop 'the cluster has no authority'
"$KONTIKI" config set acme=https://172.30.0.254:14000/dir --kubeconfig "$KUBECONFIG" >/dev/null
warns shop 'CertificateFailed*invalid peer certificate'
kubectl -n kube-system create configmap acme-authority --from-file ca.crt=crt >/dev/null
shows 'web' visit https://shop.example
shows '*NotFound*' kubectl -n kontiki-ingress get secret acme-challenges

# An Ingress like the one that cert-manager creates for a challenge.
runs solver
kubectl exec solver -- sh -c 'mkdir -p /w/.well-known/acme-challenge; echo solved >/w/.well-known/acme-challenge/token'
kubectl create ingress solver --rule 'shop.example/.well-known/acme-challenge/token=solver:80' >/dev/null
shows 'solved' visit http://shop.example/.well-known/acme-challenge/token

kubectl create namespace team >/dev/null
secure second shop.example -n team
warns second 'the host shop.example belongs to another namespace' -n team
kubectl create secret tls own --cert crt --key key >/dev/null
secure own own.example
warns own 'Kontiki has not stored its content'
shows "$(base64 -w0 crt)" field secret/own '.data.tls\.crt'
kubectl -n team create quota none --hard secrets=0 >/dev/null
secure limited limited.example -n team
warns limited 'it cannot be created*quota' -n team
remove -n team ingress/limited quota/none
shows '1' orders

# The next leader has the account and the certificate.
leader=$(admin member list | grep -w leader | grep -o 'server-[0-9]')
crash "$leader"
shows '*deleted*' kubectl delete secret own
shows 'web' visit https://own.example
shows '2' orders
shows '1' grep -c 'accounts in memory' pebble.log

# A host moves to another machine. The namespace that names it next gains nothing from the earlier validation.
fetch -d '{"host": "shop.example", "addresses": ["172.30.0.254"]}' 127.0.0.1:8055/add-a
remove ingress shop solver
warns second 'the authority cannot validate shop.example*connection refused' -n team
kubectl -n team label ingress second changed=true >/dev/null
warns second 'CertificateDelayed*the last order has failed' -n team
shows 'No resources*' kubectl -n team get secrets
remove -n team ingress second

# The authority has lost the account.
kill "$pebble"
wait "$pebble" || true
start_pebble
secure later later.example
warns later 'accountDoesNotExist'
secure last last.example
shows 'web' visit https://last.example
