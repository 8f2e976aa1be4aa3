"""Drives Chromium through WebDriver. The browser resolves no names, so a page that needs the internet fails."""

import base64
import contextlib
import json
import os
import pathlib
import re
import subprocess
import time
import urllib.error
import urllib.request

FLAGS = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
]
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def until(holds, explain):
    end = time.monotonic() + int(os.environ.get("PATIENCE", "150"))
    while not holds():
        assert time.monotonic() < end, explain()
        time.sleep(0.2)


class Browser:
    def __init__(self, port):
        self.url = f"http://127.0.0.1:{port}/session"
        options = {"acceptInsecureCerts": True, "goog:chromeOptions": {"args": FLAGS}}
        options["goog:loggingPrefs"] = {"browser": "ALL"}
        self.url += "/" + self.call("", {"capabilities": {"alwaysMatch": options}})["sessionId"]

    def call(self, path, body=None, method=None):
        request = urllib.request.Request(self.url + path, body and json.dumps(body).encode(), method=method)
        try:
            return json.load(OPENER.open(request, timeout=150))["value"]
        except urllib.error.HTTPError as error:
            raise AssertionError(f"{path}: {json.load(error)['value']['message']}") from None

    def run(self, script, *arguments):
        return self.call("/execute/sync", {"script": script, "args": arguments})

    def open(self, url):
        self.call("/url", {"url": url})

    def sees(self, *texts):
        """Waits until the page shows all of these texts."""
        read = "return document.body.innerText"
        until(lambda: all(map(self.run(read).__contains__, texts)), lambda: f"wanted: {texts}\ngot: {self.run(read)}")

    def click(self, using, value):
        (element,) = self.call("/element", {"using": using, "value": value}).values()
        self.call(f"/element/{element}/click", {"button": 0})

    def emulate(self, width, scheme):
        size = {"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": False}
        media = {"features": [{"name": "prefers-color-scheme", "value": scheme}]}
        for command, parameters in (("setDeviceMetricsOverride", size), ("setEmulatedMedia", media)):
            self.call("/goog/cdp/execute", {"cmd": f"Emulation.{command}", "params": parameters})

    def photograph(self, path):
        pathlib.Path(path).write_bytes(base64.b64decode(self.call("/screenshot")))

    def errors(self):
        """The errors of scripts and the violations of the content security policy."""
        return [entry for entry in self.call("/se/log", {"type": "browser"}) if entry["source"] != "network"]


@contextlib.contextmanager
def started():
    with subprocess.Popen(["chromedriver", "--port=0"], stdout=subprocess.PIPE, text=True) as driver:
        try:
            ports = (re.search(r"successfully on port (\d+)", line) for line in driver.stdout)
            browser = Browser(next(filter(None, ports))[1])
            try:
                yield browser
            finally:
                browser.call("", method="DELETE")
        finally:
            driver.terminate()
