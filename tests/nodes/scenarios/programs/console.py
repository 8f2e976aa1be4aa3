"""The web page on `kontiki dev`, with many objects and with OpenID Connect: console.py PODS, a multiple of 50."""

import contextlib
import functools
import json
import os
import random
import subprocess
import sys
import tempfile

import browser
import cluster
import daily
import issuer
import repairs
from browser import go, run, view

KONTIKI, PODS = os.environ["KONTIKI"], int(sys.argv[1])
NODES = 50
MARKUP = "<img src=x onerror=alert(1)>"
# What a program writes, and the lines of a screen of 4 by 3 characters afterwards.
SCREENS = {
    "abcde": "abcd|e|",
    "abcd\r\ne": "abcd|e|",
    "a\r\nb\r\nc\r\nd": "b|c|d",
    "abc\b\b\x1b[P\x1b[2@": "a  c||",
    "abcdefghi\x1b[2;2H\x1b[J": "abcd|e|",
    "a\r\nb\r\nc\x1b[1;2r\x1bM": "|a|c",
    "a\x1b[?1049hxyz\x1b[?1049lb": "ab||",
    "\x1b]0;title\x07a\x1b]52;c;eA==\x1b\\b\x1b[38;5;9mc\x1b[>4;2m": "abc||",
    "\x1b[99999999999@\x1b[99999999999L\x1b[999;999Hx": "||   x",
}
AMOUNTS = {"1,024": 1024, "2.5 MiB": 5 << 19, "3 min ago": 180, "3h5m": 11100, "0.25 cores": 0.25, "10.0.0.1": None}
SORTED = "return [document.querySelector('[aria-sort]')?.ariaSort, document.querySelector('td')?.innerText]"
# The next step of a finding, and the parts of it that get a copy button.
ADVICE = {
    "kubectl get a,b && kubectl get c": ["kubectl get a,b && kubectl get c"],
    "see: kontiki status; on its host: sudo kontiki check, or wait": ["kontiki status", "sudo kontiki check"],
    r"kubectl get 'a; b: helm c'\''d'": [r"kubectl get 'a; b: helm c'\''d'"],
    "read the output of `kontiki dev`": [],
}
COMMANDS = """return import('./command.js')
    .then(({advice}) => [...advice(arguments[0]).querySelectorAll('.command')].map((one) => one.textContent))"""
# Returns the random trees that an update of the tree before them does not produce.
WRONG_UPDATES = """return Promise.all([import('./dom.js'), import('./show.js')]).then(([{h}, {show}]) => {
    const built = (tree) => (tree.map ? h(tree[0], tree[1], tree[2].map(built)) : tree);
    const box = h('div');
    return arguments[0].filter((trees) => {
        show(box, trees.map(built));
        return !box.isEqualNode(h('div', {}, trees.map(built)));
    }) })"""
DRAW = """return import('./screen.js').then(({Screen}) => {
    const screen = new Screen(4, 3, () => {});
    for (const character of arguments[0]) screen.write(character);
    return screen.rows.map((row) => row.map(({text}) => text).join('').trimEnd()).join('|') })"""


@contextlib.contextmanager
def server(*flags):
    with cluster.dev("--kubeconfig=config", "--authentication-config=authentication.json", *flags):
        ready = ["kubectl", "get", "--kubeconfig=config", "--raw=/ui/oidc"]
        ask = functools.partial(subprocess.run, ready, capture_output=True)
        browser.until(lambda: not ask().returncode, explain=ask)
        yield run(KONTIKI, "-q", "ui")


def create(version, kind, objects, namespace="shop"):
    head = {"apiVersion": version, "kind": kind}
    items = [{"create": head | {"metadata": {"name": name}} | fields} for name, fields in objects.items()]
    path = f"/kontiki/v1/transactions?namespace={namespace}"
    run("kubectl", "create", "--raw", path, "-f-", input=json.dumps({"items": items}))


def fill():
    create("v1", "Namespace", {"shop": {}})
    version = {"name": "v1", "served": True, "storage": True}
    properties = {"note": {"type": "string"}, "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version["schema"] = {"openAPIV3Schema": {"type": "object", "properties": properties}}
    version["additionalPrinterColumns"] = [{"name": "Note", "type": "string", "jsonPath": ".note"}]
    names = {"plural": "widgets", "kind": "Widget"}
    spec = {"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version]}
    create("apiextensions.k8s.io/v1", "CustomResourceDefinition", {"widgets.example.com": {"spec": spec}})
    node = {"spec": {"taints": [{"key": "reserved", "effect": "NoSchedule"}]}}
    node["status"] = {"capacity": {"cpu": "1500m", "memory": "16Gi", "pods": "110"}}
    create("v1", "Node", {f"node-{number:02}": node for number in range(NODES)})

    def deployment(name, replicas, **pod):
        labels = {"app": "web", "part": name}
        pod |= {"containers": [{"name": "main", "image": "web"}]}
        pod |= {"tolerations": [{"operator": "Exists", "effect": "NoExecute"}]}
        template = {"metadata": {"labels": labels}, "spec": pod}
        return name, {"spec": {"replicas": replicas, "selector": {"matchLabels": labels}, "template": template}}

    placed = [deployment(f"web-{number:02}", PODS // NODES, nodeName=f"node-{number:02}") for number in range(NODES)]
    create("apps/v1", "Deployment", dict([*placed, deployment("waiting", 1)]))
    run("kubectl", "wait", "--for=condition=Established", "crd/widgets.example.com", "--timeout=150s")
    for namespace in ("default", "shop"):
        create("example.com/v1", "Widget", {"web-widget": {"note": MARKUP}}, namespace)
    create("v1", "Secret", {"key": {"data": {"word": "Zmlyc3Q="}}})

    def remaining():
        return json.loads(run("kubectl", "get", "--raw=/api/v1/pods?limit=1"))["metadata"].get("remainingItemCount")

    browser.until(lambda: remaining() == PODS, explain=remaining)


def sorting(page):
    """The order covers the objects of all pages."""
    go(page, "objects?resource=nodes")
    page.sees("node-00")
    for direction, first in (("ascending", "node-00"), ("descending", "node-49")):
        page.click("xpath", "//th/button[.='Name']")
        repairs.becomes(lambda: page.run(SORTED), [direction, first])
    amounts = page.run("return import('./table.js').then(({amountOf}) => arguments[0].map(amountOf))", list(AMOUNTS))
    assert amounts == list(AMOUNTS.values()), amounts
    go(page, "objects")


def parts(page):
    assert {text: page.run(DRAW, text) for text in SCREENS} == SCREENS
    assert {text: page.run(COMMANDS, text) for text in ADVICE} == ADVICE
    dice = random.Random(1)

    def trees(depth):
        def element():
            attributes = {name: dice.choice([None, "a", "b", "c"]) for name in ("data-key", "class")}
            return [dice.choice("pb"), attributes, trees(depth - 1)]

        return [dice.choice("xy") if dice.random() < 0.3 else element() for _ in range(dice.randrange(2 * depth + 1))]

    assert page.run(WRONG_UPDATES, [trees(2) for _ in range(300)]) == []


def lists(page):
    go(page, "workloads?namespace=shop")
    view(page, "many-workloads", f"0 of {PODS // NODES} ready", "Page 1 of 4")
    page.type("#filter", "waiting\n")
    page.sees_no("web-00")
    page.click("xpath", "//span[.='Pod ']/following-sibling::a")
    view(page, "many-reasons", "node-09", "untolerated taint", "reserved:NoSchedule", "Page 1 of 5")
    go(page, "objects")
    view(page, "many-pods", "shop/waiting", f"{PODS - 24:,} more")
    page.click("link text", "Next page")
    page.sees(f"{PODS - 49:,} more")
    sorting(page)
    page.click("xpath", "//option[.='widgets.example.com']")
    view(page, "custom", "default/web-widget", "shop/web-widget", MARKUP)
    page.click("link text", "shop/web-widget")
    view(page, "manifest", f'note: "{MARKUP}"')
    go(page, "objects?resource=secrets&namespace=shop&name=key")
    page.sees('word: "(hidden)"')
    go(page, "nodes")
    view(page, "many-nodes", "node-24", "1.5 cores", "16 GiB", "25 more")
    page.type("#search", "WEB\n")
    view(page, "search", "default/web-widget", "Deployment", "There may be more pods")
    go(page, "timeline")
    view(page, "many-changes", "secrets shop/key", "Page 1 of 5")
    assert "system:" not in page.run("return document.querySelector('main').textContent")
    page.click("css selector", "#automatic")
    view(page, "many-automatic", "kube-controller-manager")
    go(page, "timeline?from=2001-01-01T00:00:00Z")
    page.sees("the history of this server reaches back to")


def sign_in(page, link, provider):
    run("kubectl", "-n", "shop", "create", "rolebinding", "ann", "--clusterrole=view", "--user=oidc:confidential")
    page.click("css selector", "#sign-out")
    page.sees("Sign in with 127.0.0.1")
    page.open(link.split("#")[0] + "#objects?namespace=shop")
    for faults, text in (
        ({"state": "other"}, "did not begin in this tab"),
        ({"error": MARKUP}, MARKUP),
        ({"code": "other"}, "invalid_grant"),
        ({"nonce": "other"}, "another sign-in"),
        ({"aud": "other"}, "does not accept this token"),
        ({}, "shop/waiting"),
    ):
        assert not page.run("return JSON.parse(sessionStorage.session)")
        provider.faults = faults
        page.click("css selector", "#oidc")
        page.sees(text)
    page.click("partial link text", "shop/waiting")
    page.sees("Unschedulable", "untolerated taint", "Containers")
    page.sees_no("Reason for each node")


with tempfile.TemporaryDirectory() as folder, browser.started() as page:
    os.chdir(folder)
    os.environ["KUBECONFIG"] = "config"
    provider = issuer.Issuer()
    with server("--ui-oidc-client-id=page", "--ui-oidc-client-secret-file=secret") as link:
        page.open(link)
        page.sees("The cluster is healthy")
        fill()
        # The page keeps the list of resources for a while.
        page.open(link.split("#")[0])
        parts(page)
        lists(page)
        daily.work(page, PODS)
        sign_in(page, link, provider)
    run("rm", "-f", "config")
    with server("--ui-oidc-client-id=page") as link:
        page.open(link.split("#")[0])
        page.click("css selector", "#oidc")
        page.sees("oidc:public")
    assert page.errors() == []
