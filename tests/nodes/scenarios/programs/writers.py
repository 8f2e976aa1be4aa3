"""Writes and watches ConfigMaps at each server until the file `stop` exists: writers.py CA_FILE TOKEN SERVER…

Fails if a request has failed, if a server lacks an acknowledged write, or if a watch has missed or repeated one.
"""

import http.client
import itertools
import json
import ssl
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

PATH = '/api/v1/namespaces/load/configmaps'
WRITERS_PER_SERVER = 4
# The ConfigMap that tells the watches that the writers have ended.
LAST = 'last'

ca_file, token, *servers = sys.argv[1:]
tls = ssl.create_default_context(cafile=ca_file)
headers = {'Authorization': f'Bearer {token}', 'Content-Type': 'application/json'}


def connect(server):
    return http.client.HTTPSConnection(server, 6443, timeout=120, context=tls)


def create(connection, name):
    connection.request('POST', PATH, json.dumps({'metadata': {'name': name, 'labels': {'load': ''}}}), headers)
    response = connection.getresponse()
    body = response.read()
    assert response.status == 201, f'{connection.host} answers {name} with {body}'


def write(server, writer):
    """Returns the seconds that each write took. Half of the writers make a TLS handshake for each request."""
    connection, seconds = connect(server), {}
    for number in itertools.takewhile(lambda _: not Path('stop').exists(), itertools.count()):
        name, began = f'w{writer}-{number}', time.monotonic()
        create(connection, name)
        seconds[name] = time.monotonic() - began
        if writer % 2:
            connection.close()
    return seconds


def watch(server):
    connection, names = connect(server), []
    connection.request('GET', f'{PATH}?labelSelector=load&watch=true', headers=headers)
    for line in connection.getresponse():
        name = json.loads(line)['object']['metadata']['name']
        if name == LAST:
            return names
        names.append(name)
    raise AssertionError(f'the watch at {server} has ended after {len(names)} events')


def stored(server):
    connection = connect(server)
    connection.request('GET', f'{PATH}?labelSelector=load', headers=headers)
    return {item['metadata']['name'] for item in json.load(connection.getresponse())['items']}


with ThreadPoolExecutor(len(servers) * (WRITERS_PER_SERVER + 1)) as pool:
    watches = [pool.submit(watch, server) for server in servers]
    places = [server for server in servers for _ in range(WRITERS_PER_SERVER)]
    writers = [pool.submit(write, server, writer) for writer, server in enumerate(places)]
    try:
        written = {name: seconds for writer in writers for name, seconds in writer.result().items()}
    finally:
        Path('stop').touch()
        create(connect(servers[0]), LAST)

for server, watched in zip(servers, watches, strict=True):
    assert stored(server) == {*written, LAST}, f'{server} has other objects than were written'
    assert sorted(watched.result()) == sorted(written), f'the watch at {server} has other events than were written'
print(f'{len(written)} writes, of which the slowest took {max(written.values()):.2f} s')
