"""Keeps what was issued and revoked, and asks the servers whom they accept. It knows nothing about their records."""

import dataclasses
import enum
import http.client

import wait
from servers import CONFIGMAPS, SECONDS_MAX, Identity

# A read that also a server without a leader answers.
PROBE = f'{CONFIGMAPS}?resourceVersion=0&limit=1'


class Fault(Exception):
    """A server has broken the guarantee."""


class State(enum.Enum):
    VALID = 'every connected server must accept it'
    REVOKED = 'no server may accept it'
    PENDING = 'revoked, but not yet on the server that is away'
    RETIRED = 'its CA is not trusted any more, unless a restore brings that back'


@dataclasses.dataclass(eq=False)
class Credential:
    # How it was made: created, signed, copied or session.
    kind: str
    user: str
    identity: Identity
    # The id of its certificate. A session has that of its sign-in.
    certificate: str
    state: State = State.VALID
    # Its open watches, by server.
    watches: dict = dataclasses.field(default_factory=dict)

    def __str__(self):
        return f'{self.kind} {self.certificate} of {self.user}'


class Judge:
    def __init__(self):
        self.credentials = []
        self.refusals = 0
        self.ended_watches = 0

    def having(self, *states):
        return [credential for credential in self.credentials if credential.state in states]

    def check_refused(self, credentials, servers):
        for server in servers:
            for credential in credentials:
                response = server.begin(credential.identity, 'GET', PROBE)
                # A 403 would show that the server knows the user.
                if response and response.status not in (401, 503):
                    raise Fault(f'{server.name} answers {response.status} to the revoked credential {credential}')
                self.refusals += bool(response)

    def check_watches_ended(self, credential, later):
        """`later` is the name of an object that was created after the acknowledgement."""
        while credential.watches:
            server, watch = credential.watches.popitem()
            try:
                while event := watch.readline():
                    if later.encode() in event:
                        raise Fault(f'{server.name} sends a later change to the watch of {credential}')
            except TimeoutError:
                raise Fault(f'{server.name} keeps the watch of {credential} open') from None
            except (OSError, http.client.HTTPException):
                pass
            self.ended_watches += 1

    def check_valid(self, servers):
        """Without this check, servers that refuse every client would pass."""
        for server in servers:
            for credential in self.having(State.VALID):
                if server not in credential.watches:
                    credential.watches[server] = watch(server, credential)

    def forget_watches(self, servers):
        """The next check opens new ones."""
        for credential in self.credentials:
            for server in servers:
                credential.watches.pop(server, None)


def watch(server, credential):
    def attempt():
        response = server.begin(credential.identity, 'GET', f'{CONFIGMAPS}?watch=1&timeoutSeconds=3600')
        if response and response.status == 401:
            raise Fault(f'{server.name} refuses the valid credential {credential}')
        return response and response.status == 200 and response

    return wait.until(attempt, SECONDS_MAX, lambda: f'{server.name} accepts {credential}\n{server.log()}')
