"""A user of the web page: visitor.py MARKUP. With SCREENSHOTS, each view is saved to that folder in four forms."""

import json
import os
import subprocess
import sys

import browser
import repairs
import team
from browser import go, run, switch_edit, view

KONTIKI, MARKUP = os.environ["KONTIKI"], sys.argv[1]
BUNDLE_BYTES_MAX = 300_000
FETCH = """return fetch(arguments[1], {method: arguments[0],
    headers: {authorization: `Bearer ${JSON.parse(sessionStorage.session).token}`}}).then((answer) => answer.status)"""
SOCKET = """return import('./api.js').then((api) => new Promise((resolve) => {
    const socket = api.socket('/api/v1/namespaces/shop/pods/writer/exec?stdout=true&command=true', 'v5.channel.k8s.io');
    socket.onopen = socket.onerror = ({type}) => resolve(type) }))"""
SCALES = "return [...document.querySelectorAll('.scale')].map((scale) => scale.innerText.split('\\n'))"
TOPS = "return ['#findings', '.tiles'].map((part) => document.querySelector(part).getBoundingClientRect().top)"
ESCAPE = "\ue00c"


def same_findings(page):
    """The page has the findings of the command, in its order. The command adds its flags to the next steps."""
    shown = """return [...document.querySelectorAll('.findings li')]
        .map((item) => ['.mark', 'strong', '.advice'].map((part) => item.querySelector(part).textContent))"""

    def both():
        findings = json.loads(run(KONTIKI, "status", "-ojson"))["findings"]
        return page.run(shown), [[finding[key] for key in ("severity", "name", "fix")] for finding in findings]

    def are_equal():
        rows, wanted = both()
        return len(rows) == len(wanted) > 0 and all(
            row[:2] == other[:2] and other[2].startswith(row[2]) for row, other in zip(rows, wanted, strict=True))

    browser.until(are_equal, explain=both)


def read(page):
    view(page, "overview", "The cluster is healthy", "3 of 3 answer", "kontiki backup schedule", "Insufficient cpu")
    page.sees("1 pod keeps failing", "shop/crashing", "CrashLoopBackOff", "server-2")
    same_findings(page)
    page.emulate(390, "light")
    findings, tiles = page.run(TOPS)
    assert findings < tiles
    page.emulate(1280, "light")
    page.click("link text", "Workloads")
    page.sees("All namespaces", "shop/web")
    go(page, "workloads?namespace=shop&pod=crashing")
    view(page, "workloads", "Deployment web", "1 of 1 ready", "exited with code 3", MARKUP, "Unschedulable")
    go(page, "workloads?namespace=shop&pod=unmounted")
    page.sees("Pod unmounted", '"absent" not found')
    page.click("link text", "Store")
    view(page, "store", "No difference in the state hash", "Disk sync", "Space by namespace", "99 % free")
    page.click("link text", "Clients")
    view(page, "clients", "kubernetes-admin", "/api/v1/")
    go(page, "timeline?namespace=shop")
    view(page, "timeline", "configmaps shop/settings", MARKUP, "Warnings in this range")


def daily(page):
    go(page, "workloads?namespace=shop&pod=huge")
    view(page, "reasons", "Reason for each node", "server-2", "cpu: 999 cores requested")
    go(page, "workloads?namespace=shop&pod=writer")
    view(page, "pod", "busybox:1.36", "cores used", "iB used")
    page.sees("request 0.05 cores, no limit", "request 16 MiB, limit 64 MiB")
    page.click("xpath", "//option[.='fill']")
    view(page, "log", "Log of fill", "x" * 600)
    sizes = "const log = document.querySelector('#log'); return [log.scrollWidth, log.clientWidth]"
    content, width = page.run(sizes)
    assert content == width > 1000, (content, width)
    page.click("link text", "Network")
    view(page, "network", "shop.example/ → web:80 1 of 1 ready", "no such Service", "no such port", "matches app=idle")
    go(page, "network?namespace=kube-system")
    page.sees("kube-system/kube-dns", "built into each node")
    go(page, "network?namespace=kontiki-ingress")
    page.sees("kontiki-ingress/ingress", "built into each node")
    go(page, "claims?namespace=shop")
    view(page, "claims", "shop/data", "2.0 MiB of 10 MiB", "writer", "Last backup", "server-")
    page.click("link text", "Nodes")
    view(page, "nodes", "server-2", " cores of ", "iB of ")
    page.click("link text", "server-1")
    view(page, "node", "Node server-1", "MemoryPressure", "Pods")
    go(page, "terminal?namespace=shop&pod=writer")
    page.sees("Switch on Edit first")
    assert page.run(SOCKET) == "error"


def revert(page):
    go(page, "timeline?namespace=shop&resource=deployments.apps&name=web")
    page.sees("Not shown:", "automatic writes")
    repairs.press(page, "Revert")
    view(page, "revert", "also takes back later changes", "metadata.annotations.note", MARKUP)
    note = ["kubectl", "get", "deployment/web", "-o", "jsonpath={.metadata.annotations.note}"]
    assert run(*note) == MARKUP
    repairs.confirm(page, "deployments.apps shop/web was reverted")
    assert run(*note) == ""


def terminal(page):
    assert page.run(SOCKET) == "open"
    go(page, "workloads?namespace=shop&pod=writer")
    page.click("link text", "Terminal")
    page.click("css selector", "#connect")
    page.sees("/ #")
    page.type("textarea", "vi /data/note\n")
    page.sees("/data/note 1/1")
    page.type("textarea", f"i{MARKUP}{ESCAPE}")
    page.sees("- /data/note [Modified]")
    page.type("textarea", ":wq\n")
    page.sees_no("[Modified]")
    page.sees("/ #")
    page.type("textarea", "ls --color /; cat /data/note; echo rows $(stty size)\n")
    view(page, "terminal", MARKUP, "rows 30 1")
    page.type("textarea", "exit\n")
    page.sees("The shell has ended")


def undelete(page):
    go(page, "timeline?namespace=shop")
    page.click("link text", "configmaps shop/settings")
    page.sees("This object is deleted", "data.mode")
    repairs.press(page, "Undelete", "1 object would come back", "Switch on Edit first")
    assert repairs.is_disabled(page, "#confirm")
    page.click("css selector", "#cancel")
    assert page.run(FETCH, "DELETE", "/api/v1/namespaces/shop/pods/huge") == 403
    switch_edit(page)
    repairs.press(page, "Undelete", "1 object would come back")
    repairs.confirm(page, "1 object came back")
    assert run("kubectl", "get", "configmap", "settings", "-o", "jsonpath={.data.mode}") == MARKUP
    page.sees_no("This object is deleted")
    view(page, "object", "Last writer of each field", MARKUP)


def without_quorum(page):
    for host in ("server-1", "server-2"):
        run(KONTIKI, "local", "kill", host, "--name", os.path.basename(os.environ["FOLDER"]))
    ready = ["kubectl", "get", "--raw", "/readyz"]
    browser.until(lambda: subprocess.run(ready, capture_output=True).returncode,
                  explain=lambda: "the server stays ready")
    page.open(run(KONTIKI, "ui"))
    view(page, "outage", "has no quorum", "The cluster is unavailable", "unreachable", "kontiki recover")
    shown = page.run("return document.body.innerText")
    assert "member remove" not in shown and "leader" not in shown, shown
    go(page, "workloads?namespace=shop")
    page.sees("Deployment web")
    go(page, "timeline?namespace=shop")
    page.sees("configmaps shop/settings")
    go(page, "objects")
    page.sees("shop/crashing")


team.prepare()
with browser.started() as page:
    link = run(KONTIKI, "ui")
    page.open(link)
    read(page)
    files = "performance.getEntriesByType('resource').filter(({name}) => name.includes('/ui/'))"
    assert 0 < page.run(f"return {files}.reduce((sum, file) => sum + file.decodedBodySize, 0)") < BUNDLE_BYTES_MAX
    daily(page)
    repairs.without_edit(page)
    undelete(page)
    revert(page)
    terminal(page)
    go(page, "overview")
    view(page, "graphs", "The cluster is", "99 % below", "used ")
    scales = page.run(SCALES)
    assert len(scales) == 6 and all(len(set(labels)) == 3 and labels[2] == "0" for labels in scales), scales
    repairs.work(page)
    page.click("css selector", "#sign-out")
    page.sees("Sign in")
    page.open(link)
    page.sees("This link was used before")
    team.work(page)
    without_quorum(page)
    assert page.errors() == []
