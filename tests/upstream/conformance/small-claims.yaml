# The tests of StatefulSets claim about 200 GiB at once, and write a few bytes. A node needs room for the whole size of its volumes.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: small-claims}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE], resources: [persistentvolumeclaims]}]
  matchConditions: [{name: of-statefulsets, expression: "request.namespace.startsWith('statefulset-')"}]
  reinvocationPolicy: Never
  mutations:
  - patchType: JSONPatch
    jsonPatch: {expression: "[JSONPatch{op: 'replace', path: '/spec/resources/requests/storage', value: '16Mi'}]"}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: small-claims}
spec: {policyName: small-claims}
