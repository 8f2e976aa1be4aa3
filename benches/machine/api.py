"""A client for the namespace default. It is light, because it shares the cores with what is measured."""

import http.client
import json
import ssl
import threading
import time
from collections.abc import Callable
from typing import Any

Object = dict[str, Any]
CORE = "/api/v1/namespaces/default"
WAIT_SECONDS_MAX = 900


class Api:
    """Uses the keys that tests/upstream/swap/parts.sh has left in the current folder, and follows the pods."""

    def __init__(self, url: str) -> None:
        self.address = url.removeprefix("https://")
        self.context = ssl.create_default_context(cafile="ca.crt")
        self.context.load_cert_chain("admin.crt", "admin.key")
        self.pods: dict[str, Object] = {}
        # When each pod was first seen Ready, and when it was gone.
        self.ready_at: dict[str, float] = {}
        self.gone_at: dict[str, float] = {}
        self.changed = threading.Condition()
        threading.Thread(target=self.follow, args=(self.send("GET", f"{CORE}/pods?watch=1"),), daemon=True).start()

    def send(self, method: str, path: str, body: Object | None = None) -> http.client.HTTPResponse:
        connection = http.client.HTTPSConnection(self.address, context=self.context)
        connection.request(method, path, json.dumps(body) if body else None, {"Content-Type": "application/json"})
        response = connection.getresponse()
        if response.status >= 300:
            raise RuntimeError(f"{method} {path}: {response.read().decode()}")
        return response

    def follow(self, events: http.client.HTTPResponse) -> None:
        for event in map(json.loads, events):
            pod, name = event["object"], event["object"]["metadata"]["name"]
            conditions = {one["type"]: one["status"] for one in pod["status"].get("conditions", [])}
            with self.changed:
                self.pods[name] = pod
                if event["type"] == "DELETED":
                    del self.pods[name]
                    self.gone_at[name] = time.monotonic()
                elif conditions.get("Ready") == "True":
                    self.ready_at.setdefault(name, time.monotonic())
                self.changed.notify_all()

    def wait(self, condition: Callable[[], bool]) -> None:
        with self.changed:
            if not self.changed.wait_for(condition, WAIT_SECONDS_MAX):
                raise TimeoutError([pod["status"] for pod in self.pods.values()][-3:])
