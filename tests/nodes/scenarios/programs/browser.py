"""Drives Chromium through WebDriver. The browser resolves no names, so a page that needs the internet fails."""

import base64
import contextlib
import functools
import json
import os
import pathlib
import re
import subprocess
import urllib.error
import urllib.request

import wait

FLAGS = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--disable-background-networking",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
]
# The length of a view in pixels by the width of the window, however many objects the cluster has.
HEIGHTS_MAX = {390: 7000, 1280: 4000}
# Control+A, and the key that releases Control.
SELECT_ALL = "\ue009a\ue000"
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
until = functools.partial(wait.until, seconds=int(os.environ.get("PATIENCE", "150")), pause=0.2)


def run(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout.strip()


def view(page, name, *texts):
    """The page shows the texts, as text, and fits into a narrow and a wide window."""
    page.sees(*texts)
    assert page.run("return document.images.length") == 0, name
    for width, scheme in ((390, "dark"), (390, "light"), (1280, "dark"), (1280, "light")):
        page.emulate(width, scheme)
        assert page.run("return document.documentElement.scrollWidth") <= width, f"{name} is wider than {width}"
        assert page.run("return document.documentElement.scrollHeight") <= HEIGHTS_MAX[width], f"{name} is too long"
        if folder := os.environ.get("SCREENSHOTS"):
            page.photograph(f"{folder}/{name}-{width}-{scheme}.png")


def go(page, fragment):
    page.run("location.hash = arguments[0]", fragment)


def switch_edit(page):
    page.run("document.querySelector('main').append('Before the switch')")
    page.click("css selector", "#edit")
    page.sees_no("Before the switch")


class Browser:
    def __init__(self, port):
        self.url = f"http://127.0.0.1:{port}/session"
        self.entries = []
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
        until(lambda: all(map(self.run(read).__contains__, texts)),
              explain=lambda: f"wanted: {texts}\ngot: {self.run(read)}")

    def sees_no(self, text):
        until(lambda: text not in self.run("return document.body.innerText"),
              explain=lambda: f"the page still shows {text}")

    def click(self, using, value):
        self.act(using, value, "click", {"button": 0})

    def type(self, selector, text):
        self.act("css selector", selector, "value", {"text": text})

    def act(self, using, value, action, body):
        """Waits for an element, and looks for it again if the view has replaced it meanwhile."""

        def is_done():
            try:
                (element,) = self.call("/element", {"using": using, "value": value}).values()
                self.call(f"/element/{element}/{action}", body)
            except AssertionError as error:
                if not re.search("no such element|stale element", str(error)):
                    raise
                return False
            return True

        until(is_done, explain=lambda: f"no {value} in: {self.run('return document.body.innerText')}")

    def emulate(self, width, scheme):
        size = {"width": width, "height": 900, "deviceScaleFactor": 1, "mobile": False}
        media = {"features": [{"name": "prefers-color-scheme", "value": scheme}]}
        for command, parameters in (("setDeviceMetricsOverride", size), ("setEmulatedMedia", media)):
            self.call("/goog/cdp/execute", {"cmd": f"Emulation.{command}", "params": parameters})

    def download_to(self, folder):
        parameters = {"behavior": "allow", "downloadPath": folder}
        self.call("/goog/cdp/execute", {"cmd": "Browser.setDownloadBehavior", "params": parameters})

    def photograph(self, path):
        pathlib.Path(path).write_bytes(base64.b64decode(self.call("/screenshot")))

    def clipboard(self):
        parameters = {"permissions": ["clipboardReadWrite", "clipboardSanitizedWrite"]}
        self.call("/goog/cdp/execute", {"cmd": "Browser.grantPermissions", "params": parameters})
        # Only a tab with the focus may read it.
        self.call("/goog/cdp/execute", {"cmd": "Emulation.setFocusEmulationEnabled", "params": {"enabled": True}})
        return self.run("return navigator.clipboard.readText()")

    @contextlib.contextmanager
    def new_tab(self):
        """The tab has no opener, as after a click with the middle button."""
        first = self.call("/window")
        self.call("/window", {"handle": self.call("/window/new", {"type": "tab"})["handle"]})
        yield
        self.call("/window", method="DELETE")
        self.call("/window", {"handle": first})

    def log(self):
        self.entries += self.call("/se/log", {"type": "browser"})
        return self.entries

    def errors(self):
        """The errors of scripts and the violations of the content security policy."""
        return [entry for entry in self.log() if entry["source"] != "network"]

    def refusals(self):
        """The requests that the server has forbidden."""
        return [entry["message"] for entry in self.log() if "status of 403" in entry["message"]]


@contextlib.contextmanager
def started():
    with subprocess.Popen(["chromedriver", "--port=0"], stdout=subprocess.PIPE, text=True) as driver:
        try:
            ports = (re.search(r"successfully on port (\d+)", line) for line in driver.stdout)
            browser = Browser(next(filter(None, ports))[1])
            try:
                yield browser
            except AssertionError:
                for entry in browser.log()[-10:]:
                    print("browser:", entry["message"], flush=True)
                raise
            finally:
                browser.call("", method="DELETE")
        finally:
            driver.terminate()
