"""A cloud with the part of Hetzner's API that its cloud-controller-manager uses for nodes and TCP load balancers.

Each line of the file `machines` has the number, the name and the address of one machine. A load balancer relays its
connections to its targets in turn. The arguments are the address of the API and that of all load balancers.
"""

import contextlib
import itertools
import json
import socket
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

API_ADDRESS, BALANCER_ADDRESS = sys.argv[1:]
LOCATION = {"id": 1, "name": "fsn1"}
BALANCER_TYPE = {"id": 1, "name": "lb11", "max_targets": 25}
FINISHED = {"action": {"id": 1, "status": "success"}}

Record = dict[str, Any]

balancers: list[Record] = []


def servers() -> list[Record]:
    return [
        {
            "id": int(number),
            "name": name,
            "status": "running",
            "server_type": {"name": "cx23"},
            "location": LOCATION,
            "public_net": {"ipv4": {"ip": address}},
        }
        for number, name, address in map(str.split, Path("machines").read_text().splitlines())
    ]


def is_selected(record: Record, query: dict[str, str]) -> bool:
    label, _, value = query.get("label_selector", "").partition("=")
    return query.get("name", record["name"]) == record["name"] and (not label or record["labels"].get(label) == value)


def read(path: list[str], query: dict[str, str]) -> Record | None:
    kind, *number = path
    known = {
        "servers": servers(),
        "locations": [LOCATION],
        "load_balancer_types": [BALANCER_TYPE],
        "load_balancers": balancers,
    }
    if number:
        return next(({kind.removesuffix("s"): one} for one in known[kind] if one["id"] == int(number[0])), None)
    return {kind: [one for one in known[kind] if is_selected(one, query)]}


def write(path: list[str], given: Record) -> Record | None:
    match path:
        case ["load_balancers"]:
            balancer = {
                "id": len(balancers) + 1,
                "name": given["name"],
                "labels": given["labels"],
                "load_balancer_type": BALANCER_TYPE,
                "public_net": {"enabled": True, "ipv4": {"ip": BALANCER_ADDRESS}},
                "services": [],
                "targets": [],
            }
            balancers.append(balancer)
            return FINISHED | {"load_balancer": balancer}
        case ["load_balancers", number, "actions", action]:
            return act(balancers[int(number) - 1], action, given)
    return None


def act(balancer: Record, action: str, given: Record) -> Record | None:
    match action:
        case "add_target":
            # The manager's workers for nodes and for Services may both add one, and a server is a target only once.
            if all(target["server"] != given["server"] for target in balancer["targets"]):
                balancer["targets"].append(given)
        case "remove_target":
            balancer["targets"] = [target for target in balancer["targets"] if target["server"] != given["server"]]
        case "add_service":
            listener = socket.create_server((BALANCER_ADDRESS, given["listen_port"]))
            balancer["services"].append(given)
            threading.Thread(target=relay, args=(listener, balancer, given), daemon=True).start()
        case "update_service":
            next(one for one in balancer["services"] if one["listen_port"] == given["listen_port"]).update(given)
        case _:
            return None
    return FINISHED


def relay(listener: socket.socket, balancer: Record, service: Record) -> None:
    for turn in itertools.count():
        client, _ = listener.accept()
        targets = [target["server"]["id"] for target in balancer["targets"]]
        addresses = [server["public_net"]["ipv4"]["ip"] for server in servers() if server["id"] in targets]
        if not addresses:
            client.close()
            continue
        target = (addresses[turn % len(addresses)], service["destination_port"])
        threading.Thread(target=connect, args=(client, target), daemon=True).start()


def connect(client: socket.socket, target: tuple[str, int]) -> None:
    with contextlib.suppress(OSError), client, socket.create_connection(target, timeout=30) as node:
        threading.Thread(target=copy, args=(client, node), daemon=True).start()
        copy(node, client)


def copy(source: socket.socket, destination: socket.socket) -> None:
    with contextlib.suppress(OSError):
        while data := source.recv(4096):
            destination.sendall(data)


class Api(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        url = urlsplit(self.path)
        self.answer(read(url.path.split("/")[2:], dict(parse_qsl(url.query))))

    def do_POST(self) -> None:
        given = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.answer(write(self.path.split("/")[2:], given))

    def answer(self, found: Record | None) -> None:
        self.send_response(200 if found else 404)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(found or {"error": {"code": "not_found", "message": self.path}}).encode())


ThreadingHTTPServer((API_ADDRESS, 8000), Api).serve_forever()
