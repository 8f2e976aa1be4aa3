"""The steps that a seed chooses from. At most one server is away at a time, so the others have a quorum."""

import hashlib
import json
import os
import re
import ssl
import subprocess
import time

import wait
from judge import Credential, Fault, Judge, State
from servers import CONFIGMAPS, SECONDS_MAX, Identity, Server, pem_of, succeeded

ADMINISTRATOR = 'kubernetes-admin'
USERS = ('ann', 'bob')
RBAC = 'rbac.authorization.k8s.io'
BINDINGS = f'/apis/{RBAC}/v1/namespaces/default/rolebindings'
# The revisions of another history are a billion away.
HISTORY_LENGTH_MAX = 1_000_000

GRANTS = ('create', 'sign_with_key', 'copy_kubeconfig', 'sign_in')
REVOCATIONS = ('revoke_certificate', 'revoke_user', 'revoke_administrator', 'sign_out', 'unbind_and_create')
FAULTS = ('cut_off', 'stop')
CHANGES = ('restart', 'restart_all', 'restore_namespace', 'restore_cluster', 'rotate_ca')


class Story:
    def __init__(self, hosts, folder, random):
        self.servers = [Server(f'server-{number}', host, folder) for number, host in enumerate(hosts)]
        self.folder = folder
        self.random = random
        self.judge = Judge()
        # The server that is stopped or cut off.
        self.away = None
        # The revisions that a restore may choose, and how many of them are from before the last rotation.
        self.moments = []
        self.moments_before_rotation = 0

    def begin(self):
        self.form_cluster()
        first = self.servers[0]
        binding = {
            'metadata': {'name': 'signed'},
            'subjects': [{'kind': 'Group', 'name': 'signed'}],
            'roleRef': {'apiGroup': RBAC, 'kind': 'ClusterRole', 'name': 'view'},
        }
        first.must(first.administrator()[1], 'POST', BINDINGS, binding)
        first.as_root('backup', 'schedule', f'{self.folder}/backups', '--volumes-every=never', '--server', first.url)
        wait.until(self.archived_revisions, SECONDS_MAX, first.log, pause=1)
        self.mark()

    def end(self):
        for server in self.servers:
            server.kill()
            server.host.set_cable('up')

    def play(self, step):
        getattr(self, step)()
        running = [server for server in self.servers if server.process]
        if step in (*CHANGES, 'come_back'):
            self.judge.check_refused(self.judge.having(State.REVOKED), running)
        self.judge.check_valid(self.connected())

    # Grants

    def create(self, user=None):
        user = user or self.random.choice(USERS)
        ended = self.any_server().as_administrator('kubeconfig', 'create', user, '--role=view', '--namespace=default')
        return self.add('created', user, pem_of(succeeded(ended)))

    def sign_with_key(self):
        """The cluster has no record of such a certificate."""
        # Its date has whole seconds, and must be later than that of the last revocation.
        time.sleep(1)
        user = self.random.choice(USERS)
        pki = f'{self.any_server().data}/server/pki'
        command = (
            'openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - '
            f'-CA {pki}/ca.crt -CAkey {pki}/ca.key -subj /O=signed/CN={user} '
            '-addext basicConstraints=CA:FALSE -addext extendedKeyUsage=clientAuth'
        )
        pem = subprocess.run(command.split(), check=True, capture_output=True, text=True).stdout
        return self.add('signed', user, pem)

    def copy_kubeconfig(self):
        return self.add('copied', ADMINISTRATOR, self.any_server().administrator()[0])

    def sign_in(self):
        holder = self.any_certificate()
        code = self.any_server().must(holder.identity, 'POST', '/kontiki/v1/sign-in', {})['code']
        token = self.any_server().must(Identity(), 'POST', '/ui/session', headers={'kontiki-code': code})['token']
        session = Credential('session', holder.user, Identity(token=token), holder.certificate)
        self.judge.credentials.append(session)
        return session

    # Revocations

    def revoke_certificate(self):
        target = self.any_certificate()
        self.revoke(target.certificate, target.user, lambda other: other.certificate == target.certificate)

    def revoke_user(self):
        user = self.any_valid(lambda credential: credential.user in USERS, self.create).user
        self.revoke(user, user, lambda other: other.user == user)

    def revoke_administrator(self):
        self.any_valid(lambda credential: credential.user == ADMINISTRATOR, self.copy_kubeconfig)
        self.revoke(ADMINISTRATOR, ADMINISTRATOR, lambda other: other.user == ADMINISTRATOR)

    def sign_out(self):
        session = self.any_valid(lambda credential: credential.kind == 'session', self.sign_in)
        self.any_server().must(session.identity, 'DELETE', '/kontiki/v1/session')
        # A sign-out does not wait long for a server that is away.
        self.acknowledge(lambda other: other is session, is_complete=not self.away)

    def unbind_and_create(self):
        """The role of a new kubeconfig must not go to the earlier ones that have lost it."""
        user = self.any_valid(lambda credential: credential.kind == 'created', self.create).user
        valid = self.judge.having(State.VALID)
        earlier = {one.certificate for one in valid if one.kind == 'created' and one.user == user}
        server = self.any_server()
        server.must(server.administrator()[1], 'DELETE', f'{BINDINGS}/kontiki:user:{user}=view')
        self.create(user)
        self.acknowledge(lambda other: other.certificate in earlier, is_complete=True)

    def revoke(self, subject, user, is_affected):
        ended = self.any_server().as_administrator('kubeconfig', 'revoke', subject)
        # The command fails if the server that is away may still accept the administrator.
        is_unconfirmed = self.away and user == ADMINISTRATOR and 'has not confirmed' in ended.stderr
        if not is_unconfirmed:
            succeeded(ended)
        self.acknowledge(is_affected, is_complete=ended.returncode == 0)

    def acknowledge(self, is_affected, is_complete):
        """Checks a revocation at once. One that is not complete holds only on the connected servers."""
        affected = [one for one in self.judge.credentials if is_affected(one) and one.state != State.REVOKED]
        for credential in affected:
            credential.state = State.REVOKED if is_complete else State.PENDING
            if not is_complete:
                credential.watches.pop(self.away, None)
        # The server that is away comes first, because time works in its favour.
        bound = [self.away] if self.away and self.away.process and is_complete else []
        self.judge.check_refused(affected, bound + self.connected())
        later = self.mark()
        for credential in affected:
            self.judge.check_watches_ended(credential, later)

    # Faults

    def cut_off(self):
        self.come_back()
        server = self.any_server()
        server.host.set_cable('down')
        self.leave(server)

    def stop(self):
        self.come_back()
        server = self.any_server()
        server.kill()
        self.leave(server)

    def leave(self, server):
        self.away = server
        # An election may end the watches on the other servers too.
        self.judge.forget_watches(self.connected())
        for other in self.connected():
            other.administrator()

    def come_back(self):
        server = self.away
        if not server:
            return
        server.host.set_cable('up')
        if not server.process:
            server.start()
        self.judge.forget_watches([server])
        self.check_until_ready(server)
        self.away = None
        for other in self.servers:
            other.administrator()
        for credential in self.judge.having(State.PENDING):
            credential.state = State.REVOKED

    # Changes

    def restart(self):
        """Also restarts a server while it is cut off."""
        server = self.away or self.any_server()
        server.kill()
        server.start()
        self.judge.forget_watches(self.servers)
        if server is self.away:
            self.come_back()
        else:
            self.check_until_ready(server)

    def restart_all(self):
        self.come_back()
        for server in self.servers:
            server.kill()
        self.judge.forget_watches(self.servers)
        alone, *others = self.random.sample(self.servers, len(self.servers))
        # Without a leader, it has only what its own disk says.
        alone.start()
        if wait.until(lambda: alone.begin(Identity(), 'GET', '/livez'), 5, pause=0.25):
            self.judge.check_refused(self.judge.having(State.REVOKED), [alone])
        for server in others:
            server.start()
        for server in self.servers:
            self.check_until_ready(server)

    def restore_namespace(self):
        self.come_back()
        moments = [moment for moment in self.moments if self.moments[-1] - moment < HISTORY_LENGTH_MAX]
        server = self.any_server()
        server.as_root('restore', '-n', 'default', f'--at=rev:{self.random.choice(moments)}', '--server', server.url)

    def restore_cluster(self):
        """All disks are lost after the archive has caught up."""
        self.come_back()
        chosen = self.random.randrange(len(self.moments))
        backups = self.wait_for_archive()
        first = self.servers[0]
        keys = f'keys-{len(self.moments)}'
        first.as_root('backup', 'export-keys', keys)
        for server in self.servers:
            server.lose_disk()
        first.as_root('restore', '--cluster', '--from', backups, '--keys', keys, f'--at=rev:{self.moments[chosen]}')
        self.judge.forget_watches(self.servers)
        if chosen < self.moments_before_rotation:
            self.retire()
        self.form_cluster()
        self.mark()

    def rotate_ca(self):
        self.come_back()
        server = self.any_server()
        server.as_root('cert', 'rotate-ca', '--server', server.url)
        self.judge.check_refused(self.judge.having(State.REVOKED), self.servers)
        # This certificate has the new CA, and must stay revoked without the old one.
        target = self.create()
        self.revoke(target.certificate, target.user, lambda other: other is target)
        server.as_root('cert', 'rotate-ca', '--finish', '--force', '--server', server.url)
        self.retire()

    # Support

    def form_cluster(self):
        first = self.servers[0]
        for server in self.servers:
            server.start(None if server is first else first)
            self.check_until_ready(server)

    def check_until_ready(self, server):
        """A server must not accept a revoked credential while it catches up either."""
        recent = self.judge.having(State.REVOKED)[-2:]

        def is_ready():
            if server.process.poll() is not None:
                raise Fault(f'{server.name} has exited\n{server.log()}')
            self.judge.check_refused(recent, [server])
            response = server.begin(Identity(), 'GET', '/readyz')
            return response and response.status == 200

        wait.until(is_ready, SECONDS_MAX, server.log, pause=0.25)
        server.administrator()

    def retire(self):
        for credential in self.judge.having(State.VALID):
            credential.state = State.RETIRED
            credential.watches.clear()
        self.moments_before_rotation = len(self.moments)

    def mark(self):
        """Creates an object, whose revision becomes a moment for restores. Returns its name."""
        server = self.any_server()
        created = server.must(server.administrator()[1], 'POST', CONFIGMAPS, {'metadata': {'generateName': 'mark-'}})
        self.moments.append(int(created['metadata']['resourceVersion']))
        return created['metadata']['name']

    def wait_for_archive(self):
        """Returns the folder of the backups once they have all that was acknowledged."""
        self.mark()
        latest = self.moments[-1]

        def is_covered():
            return any(0 <= revision - latest < HISTORY_LENGTH_MAX for revision in self.archived_revisions())

        wait.until(is_covered, SECONDS_MAX, self.servers[0].log, pause=1)
        return 'backups'

    def archived_revisions(self):
        listed = self.servers[0].run('backup', 'list', 'backups', '-o', 'json')
        backups = json.loads(listed.stdout) if listed.returncode == 0 else []
        return [backup['until']['revision'] for backup in backups if backup.get('until')]

    def connected(self):
        return [server for server in self.servers if server is not self.away]

    def any_server(self):
        return self.random.choice(self.connected())

    def any_certificate(self):
        return self.any_valid(lambda credential: credential.kind != 'session', self.create)

    def any_valid(self, is_wanted, make):
        """Chooses a valid credential, and makes one if there is none."""
        found = [credential for credential in self.judge.having(State.VALID) if is_wanted(credential)]
        credential = self.random.choice(found) if found else make()
        self.judge.check_valid(self.connected())
        return credential

    def add(self, kind, user, pem):
        file = os.path.join(self.folder, f'credential-{len(self.judge.credentials)}.pem')
        with open(file, 'w') as opened:
            opened.write(pem)
        credential = Credential(kind, user, Identity(file), certificate_id(pem))
        self.judge.credentials.append(credential)
        return credential


def certificate_id(pem):
    """The start of the digest of the signed part, which is the first element of the certificate."""
    der = ssl.PEM_cert_to_DER_cert(re.search('-----BEGIN CERTIFICATE.*?END CERTIFICATE-----', pem, re.DOTALL)[0])
    length_bytes = der[5] & 0x7F
    end = 6 + length_bytes + int.from_bytes(der[6 : 6 + length_bytes], 'big')
    return hashlib.sha256(der[4:end]).hexdigest()[:16]
