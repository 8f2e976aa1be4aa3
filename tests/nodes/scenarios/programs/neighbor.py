"""A tenant with the role edit runs a test suite, which deletes many claims at once.

As a program, it checks that ten times the claims cost about ten times the reads of volumes.
"""

import json
import re

from operators import PATIENCE, run
from wait import until

# Volumes that are directories cost the least.
CLASS = """---
{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: directories},
 provisioner: kontiki.local/directory, parameters: {fsType: directory}, volumeBindingMode: WaitForFirstConsumer}"""
# The node reads a volume to set it aside and to see that it is gone, and one after each change of the Node object.
# With those of the servers, a claim costs about seven.
READS_PER_CLAIM_MAX = 12


def reads_of_volumes() -> int:
    metrics = run('kubectl', 'get', '--raw', '/metrics')
    pattern = r'^apiserver_request_total\{.*resource="persistentvolumes".*verb="GET".* (\d+)$'
    return sum(map(int, re.findall(pattern, metrics, re.MULTILINE)))


def manifests(claims: int) -> str:
    names = [f'c{number}' for number in range(claims)]
    size = {'requests': {'storage': '1Mi'}}
    spec = {'storageClassName': 'directories', 'accessModes': ['ReadWriteOnce'], 'resources': size}
    items = [{'kind': 'PersistentVolumeClaim', 'metadata': {'name': name}, 'spec': spec} for name in names]

    mounts = [{'name': name, 'mountPath': f'/v/{name}'} for name in names]
    pod = {
        'restartPolicy': 'Never',
        'nodeSelector': {'kubernetes.io/hostname': 'server-0'},
        'volumes': [{'name': name, 'persistentVolumeClaim': {'claimName': name}} for name in names],
        'containers': [{'name': 'c', 'image': 'busybox:1.36', 'command': ['true'], 'volumeMounts': mounts}],
    }
    items.append({'kind': 'Pod', 'metadata': {'name': 'suite'}, 'spec': pod})
    return '\n'.join(json.dumps({'apiVersion': 'v1', **item}) for item in items)


def delete_claims(namespace: str, claims: int) -> int:
    """Uses the claims in a new namespace, and returns the reads of volumes during their deletion."""
    run('kubectl', 'apply', '-f', '-', stdin=CLASS)
    run('kubectl', 'create', 'namespace', namespace)
    run('kubectl', '-n', namespace, 'create', 'rolebinding', 'edit', '--clusterrole', 'edit', '--user', 'neighbor')

    tenant = ('kubectl', '-n', namespace, '--as', 'neighbor')
    run(*tenant, 'create', '-f', '-', stdin=manifests(claims))
    run(*tenant, 'wait', 'pod/suite', '--for=jsonpath={.status.phase}=Succeeded', f'--timeout={PATIENCE}s')
    run(*tenant, 'delete', 'pod/suite')

    before = reads_of_volumes()
    run(*tenant, 'delete', '--raw', f'/api/v1/namespaces/{namespace}/persistentvolumeclaims')
    until(lambda: f'{namespace}/' not in run('kubectl', 'get', 'pv'), PATIENCE, lambda: 'the volumes stay', 3)
    return reads_of_volumes() - before


def main() -> None:
    for claims in 10, 100:
        reads = delete_claims(f'suite-{claims}', claims)
        print(f'the deletion of {claims} claims causes {reads} reads of volumes')
        assert claims <= reads <= READS_PER_CLAIM_MAX * claims


if __name__ == '__main__':
    main()
