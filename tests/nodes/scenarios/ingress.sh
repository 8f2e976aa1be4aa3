#!/bin/bash
# Ingresses and Gateways. The kinds of the Gateway API are defined without schemas here, so objects spell out their defaults.

# certify UNIT: replaces the certificate of shop.example.
certify() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout key -out crt -subj "/OU=$1/CN=shop.example" 2>/dev/null
    kubectl create secret generic shop --from-file tls.crt=crt --from-file tls.key=key --dry-run=client -o yaml | kubectl apply -f - >/dev/null
}
shop() { fetch --cacert crt --connect-to ::172.30.0.101: "$@"; }

KONTIKI_INGRESS_ACCESS_LOG=true cluster restart agent-0
shows '*default*' kubectl get serviceaccounts
site web server-0
site api agent-0
kubectl create ingress other --class other --rule 'other.example/*=web:80' >/dev/null
kubectl create ingress shop --rule 'shop.example/*=web:80' --rule 'shop.example/api*=api:80' >/dev/null
shows '172.30.0.101 172.30.0.1' field ingress/shop '.status.loadBalancer.ingress[*].ip'
shows 'web' shop shop.example
shows 'api' shop shop.example/api/
shows '*X_FORWARDED_FOR=172.30.0.254*' shop shop.example/cgi-bin/env
shows 'no rule matches*' shop other.example
shows '*IngressClassNotFound*the IngressClass other does not exist*' kubectl describe ingress other
shows 'control-plane' sh -c "kubectl get nodes --no-headers | awk '\$3 != \"<none>\" {print \$3}'"
kubectl -n kube-system create configmap coredns-custom \
    --from-literal a.override=$'rewrite name dns.example kube-dns.kube-system.svc.cluster.local\nwhoami' >/dev/null
# The policy that charts use to allow DNS.
apply networking.k8s.io/v1 NetworkPolicy dns 'spec: {podSelector: {matchLabels: {run: api}}, policyTypes: [Egress], egress: [{
    to: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}], ports: [{port: 53, protocol: UDP}]}]}'
shows '*egress-10.244*' on agent-0 nft list table ip kontiki-policy
shows '*Name:?dns.example?Address: 10.96.0.10*' kubectl exec api -- nslookup -type=a dns.example
shows '*coredns-custom: a.override: ?whoami? has no effect*' "$KONTIKI" status --kubeconfig "$KUBECONFIG"
remove networkpolicy dns
change ingress/shop '{tls: [{hosts: [shop.example], secretName: shop}]}'
shows '*cannot use the Secret default/shop*' kubectl describe ingress shop
for unit in first renewed; do
    certify $unit
    shows 'web?2' shop https://shop.example -w '%{http_version}'
done
# Entries of tls without hosts. Each site gets the certificate with its name, also after a renewal.
for name in blog wiki blog; do
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout $name.key -out $name.crt -subj /CN=site \
        -addext subjectAltName=DNS:$name.example 2>/dev/null
    kubectl create secret tls $name --cert $name.crt --key $name.key --dry-run=client -o yaml | kubectl apply -f - >/dev/null
    apply networking.k8s.io/v1 Ingress $name "spec: {tls: [{secretName: $name}], rules: [{host: $name.example,
        http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}"
    shows web fetch --cacert $name.crt --connect-to ::172.30.0.101: https://$name.example
done
remove ingress blog wiki
shows '308 https://shop.example/a' shop shop.example/a -w '%{http_code} %{redirect_url}'
shows 'no*' kubectl auth can-i get secret/shop --as system:node:agent-0 --as-group system:nodes
change ingress/shop '{defaultBackend: {service: {name: api, port: {number: 80}}}}'
shows 'api' shop other.example
shows '*kontiki_ingress_requests_total{service="default/api",code="200"}*' on agent-0 curl -s --noproxy '*' 127.0.0.1:10249/metrics
shows '*172.30.0.254*/api/*default/api*' grep 'ingress request' agent-0/kontiki.log

status() { "$KONTIKI" status --kubeconfig "$KUBECONFIG"; }
kubectl annotate ingress shop nginx.ingress.kubernetes.io/auth-{type=basic,secret=users} >/dev/null
shows '*cannot be applied*' shop https://shop.example
shows '*answers 503*the Secret default/users does not exist*' kubectl describe ingress shop
shows '*degraded*Ingresses answer 503*default/shop*' status
kubectl create secret generic users --from-literal "auth=ada:$(openssl passwd -apr1 right)" >/dev/null
shows 'authentication is required' shop https://shop.example -u ada:wrong
shows 'web' shop https://shop.example -u ada:right
shows 'No resources*' kubectl -n kontiki-ingress get secrets -l kontiki.local/protection

# Another namespace gets a path of the host only after the owner has admitted it.
kubectl create namespace guest >/dev/null
kubectl -n guest create ingress moved --rule 'shop.example/old*=none:80' \
    --annotation nginx.ingress.kubernetes.io/permanent-redirect=https://new.example/ >/dev/null
shows '*belongs to another namespace*guest/moved*' status
shows '401' shop https://shop.example/old -o /dev/null -w '%{http_code}'
kubectl annotate ingress shop kontiki.local/share-hosts-with=guest >/dev/null
shows '301' shop https://shop.example/old -o /dev/null -w '%{http_code}'
remove -n guest ingress/moved

# A node that is excluded from load balancers gets no keys, and its pods reach the Ingresses through the other nodes.
excluded=node.kubernetes.io/exclude-from-external-load-balancers
as_agent() { kubectl --as system:node:agent-0 --as-group system:nodes "$@"; }
kubectl label node agent-0 $excluded=true >/dev/null
shows '*Forbidden*serves no Ingress*' as_agent -n kontiki-ingress get secrets
shows '*not allowed to modify labels*' as_agent label node agent-0 $excluded-
shows '*stopping its ingress proxy*' cat agent-0/kontiki.log
kubectl create ingress plain --rule 'plain.example/*=web:80' >/dev/null
shows 'web' kubectl exec api -- timeout 2 wget -qO- --header 'Host: plain.example' http://172.30.0.1/
remove ingress plain
kubectl label node agent-0 $excluded- >/dev/null
shows 'web' shop https://shop.example -u ada:right

# A response that is in progress when the node's process stops is completed.
kubectl exec web -- sh -c 'printf "#!/bin/sh\necho; echo begun; sleep 3; echo ended" >/w/cgi-bin/slow; chmod +x /w/cgi-bin/slow'
shop https://shop.example/cgi-bin/slow -u ada:right -N -m 60 >slow &
shows 'begun*' cat slow
cluster restart agent-0
wait $!
shows 'begun?ended' cat slow
remove ingress shop
shows 'No resources*' kubectl -n kontiki-ingress get services,secrets

group=gateway.networking.k8s.io
define() {
    local kind=$1 plural=$2 scope=$3 version=$4
    apply apiextensions.k8s.io/v1 CustomResourceDefinition "$plural.$group, annotations: {api-approved.kubernetes.io: unapproved}" \
        "spec: {group: $group, names: {kind: $kind, plural: $plural}, scope: $scope, versions: [{name: $version, served: true,
        storage: true, subresources: {status: {}}, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}"
}
define GatewayClass gatewayclasses Cluster v1
define HTTPRoute httproutes Namespaced v1
define GRPCRoute grpcroutes Namespaced v1
define ReferenceGrant referencegrants Namespaced v1beta1
define UDPRoute udproutes Namespaced v1
define Gateway gateways Namespaced v1
shows 'True' field gatewayclass/kontiki '.status.conditions[0].status'
kubectl create namespace team >/dev/null
reasons() { kubectl -n team get httproute/shop -o 'jsonpath={..reason}'; }
gateway() {
    apply $group/v1 Gateway main "spec: {gatewayClassName: kontiki, listeners: [{name: tls, port: 8443, protocol: HTTPS,
        allowedRoutes: {namespaces: {from: $1}}, tls: {certificateRefs: [{group: '', kind: Secret, name: shop}]}}]}"
}
gateway Same
apply $group/v1 HTTPRoute 'shop, namespace: team' "spec: {parentRefs: [{group: $group, kind: Gateway, name: main, namespace: default}],
    rules: [{backendRefs: [{group: '', kind: Service, name: web, namespace: default, port: 80}]}]}"
shows 'NotAllowedByListeners RefNotPermitted' reasons
gateway All
shows '*no valid backend' shop https://shop.example:8443
apply $group/v1beta1 ReferenceGrant team "spec: {from: [{group: $group, kind: HTTPRoute, namespace: team}], to: [{group: '', kind: Service}]}"
shows 'web' shop https://shop.example:8443
shows 'Accepted ResolvedRefs' reasons
shows 'True True 1' field gateway/main '.status.conditions[*].status} {..attachedRoutes'
# A kind that is defined later takes effect.
define BackendTLSPolicy backendtlspolicies Namespaced v1
apply $group/v1 BackendTLSPolicy web "spec: {targetRefs: [{group: '', kind: Service, name: web}],
    validation: {hostname: web.example, caCertificateRefs: [{group: '', kind: ConfigMap, name: authority}]}}"
shows 'NoValidCACertificate InvalidCACertificateRef' field backendtlspolicy/web '..reason'
shows '*no valid backend' shop https://shop.example:8443
kubectl create configmap authority --from-file ca.crt=crt >/dev/null
shows 'Accepted ResolvedRefs' field backendtlspolicy/web '..reason'

# A Gateway whose class is deleted loses its addresses, and its route its parent.
remove gatewayclass kontiki
shows 'NoLongerServed NoLongerServed ' field gateway/main '.status.conditions[*].reason} {.status.addresses'
shows '' reasons
shows '*NoLongerServed*Gateway/main*GatewayClass kontiki does not exist*' kubectl events --for gateway/main
shows '*NoLongerServed*HTTPRoute/shop*' kubectl -n team events
apply $group/v1 GatewayClass kontiki 'spec: {controllerName: kontiki.local/ingress}'
shows 'True True 1' field gateway/main '.status.conditions[*].status} {..attachedRoutes'
kubectl create ingress last --rule 'last.example/*=web:80' >/dev/null
shows '172.30.0.*' field ingress/last '.status.loadBalancer.ingress[*].ip'

# A second Gateway shares port 80 of the nodes with the Ingress, and has a UDP port of its own.
apply $group/v1 Gateway second "spec: {gatewayClassName: kontiki,
    listeners: [{name: web, port: 80, protocol: HTTP}, {name: echo, port: 7, protocol: UDP}]}"
parents="parentRefs: [{group: $group, kind: Gateway, name: second}]"
apply $group/v1 HTTPRoute moved "spec: {$parents, hostnames: [moved.example],
    rules: [{backendRefs: [{group: '', kind: Service, name: api, port: 80}]}]}"
shows 'api' shop moved.example
shows 'web' shop last.example
apply v1 Service echo 'spec: {ports: [{port: 7, protocol: UDP}]}'
apply discovery.k8s.io/v1 EndpointSlice 'echo, labels: {kubernetes.io/service-name: echo}' \
    "addressType: IPv4, ports: [{name: '', port: 7007, protocol: UDP}], endpoints: [{addresses: [172.30.0.254]}]"
apply $group/v1 UDPRoute echo "spec: {$parents, rules: [{backendRefs: [{group: '', kind: Service, name: echo, port: 7}]}]}"
shows 'returned' outside python3 -c 'import socket
client, server = [socket.socket(type=socket.SOCK_DGRAM) for _ in range(2)]
server.bind(("172.30.0.254", 7007))
client.connect(("172.30.0.101", 7))
client.settimeout(3)
server.settimeout(3)
client.send(b"returned")
server.sendto(*server.recvfrom(64))
print(client.recv(64).decode())'

# The server waits ten seconds for a request that does not end. `stop` gave up at the same moment.
exec {body}> >(kubectl create --raw /api/v1/namespaces/default/configmaps -f - -v=8 >slow.log 2>&1)
echo '{' >&"$body"
shows '*POST*' cat slow.log
"$KONTIKI" local stop "${FOLDER##*/}" >/dev/null
exec {body}>&-
"$KONTIKI" local start "${FOLDER##*/}" --disable ingress >/dev/null
shows 'No resources*' kubectl -n kontiki-ingress get services,ingressclasses
shows '' field ingress/last .status.loadBalancer.ingress
shows '' reasons
shows '*gateway default/main is no longer served*--disable ingress*' status
shows '*ingress default/last is no longer served*--disable ingress*' status
