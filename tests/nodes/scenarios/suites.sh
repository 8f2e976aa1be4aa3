#!/bin/bash
# The conformance suites of the Gateway API and of Ingress controllers, unmodified. SUITE=gateway or SUITE=ingress selects one.
# PROJECTS contains:
#   gateway-api/conformance.test, echo-basic, coredns, crds/     the experimental channel, which has retries
#   ingress-conformance/conformance.test, echoserver, features/

# image NAME PROGRAM [USER]: loads an image that contains only this program.
image() {
    install -D "$PROJECTS/$2" image/program
    python3 "$REPOSITORY/examples/images/mkimage.py" image.tar "example.com/$1:1" image --entrypoint /program --user "${3:-65532}"
    cluster image load image.tar
}

# The cluster has no registry.
apply admissionregistration.k8s.io/v1 MutatingAdmissionPolicy images "spec: {reinvocationPolicy: Never, failurePolicy: Fail,
  matchConstraints: {resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [pods]}]},
  mutations: [{patchType: JSONPatch, jsonPatch: {expression: \"[JSONPatch{op: 'replace', path: '/spec/containers/0/image',
    value: 'example.com/' + (object.spec.containers[0].name == 'coredns' ? 'coredns' : request.namespace.split('-')[0]) + ':1'}]\"}}]}"
apply admissionregistration.k8s.io/v1 MutatingAdmissionPolicyBinding images 'spec: {policyName: images}'

# The Gateways of the suite have the same ports and hosts, so each needs an address of its own.
kubectl -n kube-system create configmap load-balancer --from-literal addresses=172.30.0.190-172.30.0.250
sed 's|server: .*|server: https://172.30.0.1:6443|' kubeconfig >inside
suite() { outside env -i -C "$PROJECTS/$1" "KUBECONFIG=$FOLDER/inside" ./conformance.test "${@:2}"; }

if [ "${SUITE:-ingress}" = ingress ]; then
    image ingress ingress-conformance/echoserver
    suite ingress-conformance --ingress-class kontiki --no-colors --wait-time-for-ingress-status 30s &
    ingress=$!
fi

if [ "${SUITE:-gateway}" = gateway ]; then
    image gateway gateway-api/echo-basic
    image coredns gateway-api/coredns 0
    kubectl apply --server-side -f "$PROJECTS/gateway-api/crds"
    shows 'True' field gatewayclass/kontiki '.status.conditions[0].status'

    # The suite tests the features that the GatewayClass publishes.
    suite gateway-api -test.v -test.run 'TestConformance$' --gateway-class kontiki \
        --conformance-profiles GATEWAY-HTTP,GATEWAY-GRPC,GATEWAY-TLS,GATEWAY-TCP,GATEWAY-UDP \
        --usable-address 172.30.0.250 --unusable-address 192.0.2.1 --report-output "$FOLDER/report.yaml" \
        --organization kontiki --project kontiki --url https://example.com --version 0 --contact none
    cat report.yaml
fi

[ -z "${ingress:-}" ] || wait "$ingress"
