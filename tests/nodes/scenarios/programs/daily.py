"""Daily work in the web page on `kontiki dev`: all namespaces, editing, Helm, warnings, and an unknown health."""

import base64
import gzip
import json
import os
import pathlib
import random

import browser
import repairs
from browser import go, run, switch_edit, view

MARKUP = "<img src=x onerror=alert(1)>"
TEXT = "return document.querySelector('#manifest').value"
ROWS = "return [...document.querySelectorAll('tbody tr')].map((row) => [...row.cells].map((cell) => cell.innerText))"
SET_TEXT = """const input = document.querySelector('#manifest');
    input.value = arguments[0];
    input.dispatchEvent(new Event('input'))"""
# Answers the requests for the status with a text and a code. Without a text they fail.
FAKE_STATUS = """const [text, status] = arguments;
    window.realFetch ??= fetch;
    window.fetch = (url, options) => !url.startsWith('/kontiki/v1/status') ? realFetch(url, options)
        : text ? Promise.resolve(new Response(text, {status})) : Promise.reject(new Error())"""
# Returns the pairs of random lists whose hunks do not turn the one into the other.
WRONG_HUNKS = """return import('./diff.js').then(({merge}) => arguments[0].filter(([one, other]) =>
    [merge(one, other, one), merge(one, one, other), merge(one, other, other)]
        .some(({lines}) => `${lines}` !== `${other}`)))"""
ROLLOUT_STATES = """return import('./rollout.js').then(({workloadState}) => arguments[0].map(([kind, spec, status]) =>
    workloadState(kind, {metadata: {generation: 2}, spec: {replicas: 2, ...spec},
        status: {observedGeneration: 2, replicas: 2, readyReplicas: 2, ...status}}).tone))"""
# A workload whose two pods are ready is green only if its rollout has ended.
DAEMONS = {"desiredNumberScheduled": 2, "currentNumberScheduled": 2, "numberReady": 2}
ROLLOUTS = [
    ("Deployment", {}, {"updatedReplicas": 2}, "good"),
    ("Deployment", {}, {"updatedReplicas": 2, "observedGeneration": 1}, "warn"),
    ("Deployment", {}, {"updatedReplicas": 1, "replicas": 3}, "warn"),
    ("Deployment", {"paused": True}, {}, "warn"),
    ("StatefulSet", {}, {"updatedReplicas": 1}, "warn"),
    ("StatefulSet", {"updateStrategy": {"rollingUpdate": {"partition": 1}}}, {"updatedReplicas": 1}, "good"),
    ("StatefulSet", {"updateStrategy": {"type": "OnDelete"}}, {}, "warn"),
    ("DaemonSet", {}, DAEMONS | {"updatedNumberScheduled": 1}, "warn"),
    ("DaemonSet", {}, DAEMONS | {"updatedNumberScheduled": 2}, "good"),
    ("Job", {}, {"active": 1, "ready": 1}, "good"),
    ("Job", {}, {"active": 1, "ready": 0}, "warn"),
    ("Job", {}, {"active": 1, "ready": 1, "failed": 2}, "bad"),
    ("Job", {}, {"conditions": [{"type": "FailureTarget", "status": "True"}]}, "bad"),
]
ODD_STRINGS = [
    *["on", "Off", "y", "N", "~", "null", "1e3", "1E3", ".5", "0x1F", "0o7", "010", "1_000", "12:30", ".inf", ".NaN"],
    *["NaN", "2026-01-31", "<<", "=", "---", "...", "-", "?", "*a", "&a", "!a", "%a", "@a", "|", ">"],
    *["", " ", "a: b", "a #b", "'", '"', "\\", "(hidden)", "__proto__", MARKUP, "9007199254740993", "k" * 1100],
    *["a\nb", "a\nb\n", "a\n\n\nb\n", "a\n\n", "\na", " a\nb\n", "a \n  \n\tb\n", "a\r\nb\r\n", "# a\n---\n", "\n"],
    *["\x00\x1b\x7f\x85\xa0", "a\u2028b\nc\n", "\ufeffa\uffff", "é😀\n漢\n"],
]
ODD_NUMBERS = [2**63 - 1, -(2**63), 2**53 + 1, 0.1, 1e21, 1e-7, 0]


def kubectl(*words, **options):
    return run("kubectl", "-n", "team", *words, **options)


def stored(name):
    return json.loads(kubectl("get", name, "-ojson"))


def create(version, kind, name, **fields):
    metadata = {"name": name} | fields.pop("metadata", {})
    kubectl("create", "-f-", input=json.dumps({"apiVersion": version, "kind": kind, "metadata": metadata} | fields))


def open_editor(page, resource, name):
    go(page, f"objects?resource={resource}&namespace=team&name={name}")
    page.sees(f" team/{name}", "Events")
    page.click("link text", "Edit manifest")
    page.sees("Review changes")


def review(page, old, new):
    text = page.run(TEXT)
    assert old in text, text
    page.run(SET_TEXT, text.replace(old, new, 1))
    page.click("css selector", "#review")


def save(page):
    page.click("css selector", "#save")
    page.sees("The object was saved")


def workloads(page, pods):
    kubectl("create", "deployment", "late", "--image=web")
    kubectl("wait", "deployment/late", "--for=jsonpath={.status.replicas}=1", "--timeout=150s")
    go(page, "workloads?filter=late")
    view(page, "all-workloads", "All namespaces", "team/late")
    assert ("This list is incomplete" in page.run("return document.body.innerText")) == (pods >= 500)
    page.type("#namespace", "team\n")
    page.sees("Namespace team", "Unschedulable")
    page.click("xpath", "//span[.='Pod ']/following-sibling::a")
    page.sees("no request, no limit", "not measured", "The use of CPU and memory is not known: no container is running")


def edit(page):
    kubectl("label", "namespace", "team", "pod-security.kubernetes.io/warn=baseline")
    open_editor(page, "deployments.apps", "late")
    page.sees("Switch on Edit first")
    assert page.run("return document.querySelector('#review').disabled")
    page.run(SET_TEXT, page.run(TEXT).replace("replicas: 1", "replica: 2", 1))
    switch_edit(page)
    page.sees("This text has your unsaved changes")
    page.click("css selector", "#review")
    page.sees('unknown field "spec.replica"')
    review(page, "replica: 2", "replicas: -2")
    page.sees("must be greater than or equal to 0")
    review(page, "replicas: -2", "replicas: [2")
    page.sees("yaml: line")
    review(page, "replicas: [2", "replicas: 2")
    page.sees("The dry run has passed")
    review(page, "dnsPolicy:", "hostPID: true\n      dnsPolicy:")
    page.sees('would violate PodSecurity "baseline:latest"')
    review(page, "hostPID: true\n      dnsPolicy:", "dnsPolicy:")
    view(page, "edit", "The dry run has passed", "-   replicas: 1", "+   replicas: 2")
    assert stored("deployment/late")["spec"]["replicas"] == 1

    # Another writer comes between the dry run and the save. Both changes survive.
    kubectl("set", "image", "deployment/late", "web=other")
    kubectl("wait", "deployment/late", "--for=jsonpath={.status.replicas}=2", "--timeout=150s")
    page.click("css selector", "#save")
    page.sees("the object has been modified")
    assert stored("deployment/late")["spec"]["replicas"] == 1

    def is_saved():
        """The controller may still write the status, which is another conflict."""
        shown = page.run("return document.body.innerText")
        for text, button in (("Merge with", "#merge"), ("Review it again", "#review"), ("dry run has passed", "#save")):
            if text in shown:
                page.click("css selector", button)
        return "The object was saved" in shown

    page.click("css selector", "#merge")
    view(page, "merge", "Changes of other writers", "image: other")
    browser.until(is_saved, explain=lambda: page.run("return document.body.innerText"))
    spec = stored("deployment/late")["spec"]
    assert (spec["replicas"], spec["template"]["spec"]["containers"][0]["image"]) == (2, "other")
    review(page, "  resourceVersion:", "  # resourceVersion:")
    page.sees("Keep resourceVersion")
    page.click("css selector", "#discard")
    page.sees("Edit manifest")
    dice = random.Random(1)
    pairs = [[dice.choices("abc", k=dice.randrange(9)) for _ in "12"] for _ in range(500)]
    assert page.run(WRONG_HUNKS, pairs) == []


def edit_odd_values(page):
    dice = random.Random(1)
    texts = ODD_STRINGS + ["".join(dice.choices("aa\n\n \t#:-|", k=dice.randrange(9))) for _ in range(300)]
    values = {"list": texts, "map": {text: text for text in texts}, "numbers": ODD_NUMBERS}
    values["nested"] = [[["a\nb\n"], {}, []], {"a": {"b": "c\nd"}, "e": None, "k" * 1100: {"f": [True]}}]
    item = {"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "odd"}}
    item |= {"note": "old", "free": values}
    kubectl("create", "--raw=/apis/example.com/v1/namespaces/team/widgets", "-f-", input=json.dumps(item))
    before = stored("widget/odd")["free"]
    assert before == values
    open_editor(page, "widgets.example.com", "odd")
    page.click("css selector", "#review")
    page.sees("The server would store the object unchanged")
    review(page, "note: old", f"note: {MARKUP}")
    view(page, "edit-odd", f'+ note: "{MARKUP}"')
    save(page)
    after = stored("widget/odd")
    assert (after["note"], after["free"]) == (MARKUP, before)


def edit_secret(page):
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "key"}}
    kubectl("apply", "-f-", input=json.dumps(secret | {"stringData": {"on": "first", "word": "second", "empty": ""}}))
    before = stored("secret/key")
    open_editor(page, "secrets", "key")
    assert "first" not in page.run(TEXT) and before["data"]["on"] not in page.run(TEXT)
    for old, new in (("word:", "other:"), ("\ndata:", "\nstringData:"), ('word: "(hidden)"', 'word: "(hidden)x"')):
        review(page, old, new)
        page.sees("has the mask (hidden), but the Secret has no value at this place")
        page.run(SET_TEXT, page.run(TEXT).replace(new, old, 1))
    review(page, "type: Opaque", "type: Opaque\nstringData: {word: third}")
    view(page, "edit-secret", '+   word: "(hidden, changed)"')
    save(page)
    after = stored("secret/key")
    assert after["data"] == before["data"] | {"word": "dGhpcmQ="}
    assert after["metadata"]["annotations"] == before["metadata"]["annotations"]
    assert "third" not in page.run(TEXT)

    # The masks of both writers are equal. Only the value that both have changed gets a warning.
    kubectl("patch", "secret/key", "-p", "stringData: {word: theirs, empty: theirs}")
    review(page, "type: Opaque", "type: Opaque\nstringData: {word: ours}")
    page.click("css selector", "#merge")
    page.sees("Review it again")
    warning = "You and another writer have both changed data.word. The text keeps your value."
    assert page.run(repairs.TEXTS, ".warnings li") == [warning]
    page.click("css selector", "#review")
    page.sees("The dry run has passed", warning)
    save(page)
    assert stored("secret/key")["data"] == after["data"] | {"word": "b3Vycw==", "empty": "dGhlaXJz"}


def helm(page):
    chart = pathlib.Path("chart")
    chart.mkdir()
    programs = [f"{os.environ['CACHE']}/clients/helm-{major}" for major in (3, 4)]
    for program, name, driver in zip(programs * 2, "abcd", ("secret", "secret", "configmap", "configmap"), strict=True):
        for version in ("1.0.0", "1.1.0"):
            description = {"apiVersion": "v2", "name": "shop", "version": version, "appVersion": MARKUP}
            (chart / "Chart.yaml").write_text(json.dumps(description))
            run(program, "-nteam", "upgrade", "--install", name, "./chart", "--set=password=confidential",
                env=os.environ | {"HELM_DRIVER": driver})
    for name, content in (("bomb", gzip.compress(b" " * (40 << 20))), ("broken", b"confidential")):
        labels = {"owner": "helm", "name": name, "version": "1", "status": "failed"}
        record = {"release": base64.b64encode(content).decode()}
        create("v1", "ConfigMap", name, metadata={"labels": labels}, data=record)
    go(page, "helm")
    view(page, "helm", "team/d", "The record is larger than 32 MiB", "The record cannot be decoded")
    deployed = [row[:6] for row in page.run(ROWS) if row[2] == "deployed" and row[6].endswith(" ago")]
    assert deployed == [[f"team/{name}", "2", "deployed", "shop", "1.1.0", MARKUP] for name in "abcd"]
    assert "confidential" not in page.run("return document.body.textContent")
    page.click("link text", "team/b")
    view(page, "revisions", "Release team/b", "superseded")
    revisions = [row[:4] for row in page.run(ROWS)]
    assert revisions == [["2", "deployed", "shop", "1.1.0"], ["1", "superseded", "shop", "1.0.0"]]


def warnings(page):
    """The page shows the warnings of the dry run while nothing has changed yet."""

    def announced(request):
        path = f"/kontiki/v1/{request}&namespace=team&dryRun=All"
        found = json.loads(kubectl("create", "--raw", path, "-f-", input="{}"))["warnings"]
        assert found, request
        return found

    kubectl("create", "job", "once", "--image=web")
    kubectl("delete", "job", "once")
    go(page, "timeline?namespace=team&resource=jobs.batch&name=once")
    repairs.press(page, "Undelete")
    view(page, "undelete-warning", "would come back", *announced("undelete?resource=jobs.batch&name=once"))
    assert kubectl("get", "jobs", "-oname") == ""
    owner = {"apiVersion": "v1", "kind": "Secret", "name": "key", "uid": stored("secret/key")["metadata"]["uid"]}
    owner["controller"] = True
    create("v1", "ConfigMap", "owned", metadata={"ownerReferences": [owner]}, data={"mode": "first"})
    revision = stored("configmap/owned")["metadata"]["resourceVersion"]
    kubectl("patch", "configmap/owned", "--type=merge", "-p", "data: {mode: second}")
    go(page, "timeline?namespace=team&resource=configmaps&name=owned")
    repairs.press(page, "Revert", *announced(f"revert?resource=configmaps&name=owned&to=rev:{revision}"))
    assert stored("configmap/owned")["data"] == {"mode": "second"}


def deletion(page):
    kubectl("delete", "deployment", "late", "--cascade=foreground", "--wait=false")
    go(page, "timeline?namespace=team&resource=deployments.apps&name=late")
    page.sees("deletion requested", "kubectl (kubernetes-admin)")
    kubectl("wait", "--for=delete", "deployment/late", "--timeout=150s")
    go(page, "timeline?namespace=team&all=true")
    view(page, "deletion", "deleted with deployments.apps team/late", "written by")


def earlier_change(page):
    """A finding has the changes before it, which the page can revert."""
    change = {"resource": "configmaps", "namespace": "team", "name": "mode", "change": "updated", "what": MARKUP}
    create("v1", "ConfigMap", "mode", data={"mode": "fast"})
    metadata = stored("configmap/mode")["metadata"]
    change |= {"before": int(metadata["resourceVersion"]), "time": metadata["creationTimestamp"]}
    change |= {"user": "ci", "client": "helm", "undo": "kontiki revert configmaps/mode -n team"}
    kubectl("patch", "configmap/mode", "--type=merge", "-p", "data: {mode: slow}")

    finding = {"name": "WorkloadNotReady", "severity": "info", "subject": "deployment/team/a", "changes": [change]}
    workers = {"nodes": 1, "unreadyNodes": [], "pendingPods": [], "unreadyWorkloads": [{"name": "a"}]}
    report = {"health": "healthy", "members": [], "findings": [finding], "workers": workers}
    report |= {"backups": {"last": {"time": change["time"]}}, "volumeBackups": {"hookFailed": 1}}
    page.run(FAKE_STATUS, json.dumps(report), 200)
    go(page, "overview?changed")
    page.sees("1 workload has no ready pod", f"ago by helm (user ci): {MARKUP}", "Incomplete", "failed for 1 volume")

    repairs.press(page, "Revert")
    repairs.confirm(page, "configmaps team/mode was reverted")
    assert stored("configmap/mode")["data"] == {"mode": "fast"}


def workload_pages(page):
    """The kinds that the cluster with nodes lacks, and the changes of what a workload uses."""
    create("v1", "ConfigMap", "db", data={"pool": "small"})
    create("v1", "Secret", "db", stringData={"word": "confidential"})
    container = {"name": "db", "image": "db:1", "envFrom": [{"configMapRef": {"name": "db"}}]}
    pod = {"containers": [container], "volumes": [{"name": "key", "secret": {"secretName": "db"}}]}
    for kind in ("DaemonSet", "StatefulSet"):
        selector = {"matchExpressions": [{"key": "kind", "operator": "In", "values": [kind]}]}
        template = {"metadata": {"labels": {"kind": kind}}, "spec": pod}
        create("apps/v1", kind, "db", spec={"selector": selector, "template": template})
    kubectl("patch", "statefulset/db", "-p", "spec: {persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}}")
    kubectl("patch", "secret/db", "-p", "stringData: {word: classified}")
    kubectl("patch", "configmap/db", "-p", f"data: {{pool: '{MARKUP}'}}")

    go(page, "workloads?resource=statefulsets.apps&namespace=team&name=db")
    view(page, "statefulset", "0 of 1 ready", "db-0", f"data.pool small → {MARKUP}", "data.word (hidden) → (hidden)")
    repairs.press(page, "Revert", "until you restart them")
    repairs.confirm(page, "configmaps team/db was reverted")
    assert stored("configmap/db")["data"] == {"pool": "small"}
    repairs.press(page, "Scale", "1 → 1 replica")
    page.type("#replicas", browser.SELECT_ALL + "0")
    page.sees("All pods stop", "The claims of the removed pods are deleted")
    repairs.confirm(page, "StatefulSet team/db is scaled to 0")
    page.sees("It has no pods")

    go(page, "workloads?resource=daemonsets.apps&namespace=team&name=db")
    page.sees("DaemonSet team/db", "Restart")
    page.sees_no("Scale")
    kubectl("create", "cronjob", "report", "--image=web", "--schedule=0 0 29 2 *")
    kubectl("create", "job", "report-now", "--from=cronjob/report")
    go(page, "workloads?resource=cronjobs.batch&namespace=team&name=report")
    page.click("link text", "report-now")
    page.sees("Job team/report-now", "Unschedulable")
    kubectl("delete", "daemonset/db", "statefulset/db", "cronjob/report")

    assert page.run(ROLLOUT_STATES, [row[:3] for row in ROLLOUTS]) == [row[3] for row in ROLLOUTS]


def status(page):
    go(page, "overview")
    # The nodes have no agents.
    view(page, "many-findings", "The cluster is degraded", "warning", "node/node-00", "Page 1 of")
    page.run(FAKE_STATUS, json.dumps({"health": "healthy", "members": [], "findings": []}), 200)
    go(page, "overview?healthy")
    page.sees("The cluster is healthy")
    # Selected text does not keep the old health on the page.
    page.run("getSelection().selectAllChildren(document.querySelector('h1'))")
    page.run(FAKE_STATUS, "", 200)
    view(page, "status-failed", "The health of the cluster is unknown", "The status cannot be loaded")
    assert "healthy" not in page.run("return document.body.innerText")
    finding = {"health": "unknown", "name": "CheckIncomplete", "severity": "warning", "subject": "pod/team/a"}
    report = {"health": "unknown", "members": [], "findings": [finding | {"what": MARKUP, "fix": "kubectl get pods"}]}
    page.run(FAKE_STATUS, json.dumps(report), 200)
    go(page, "overview?again")
    view(page, "status-unknown", "health of the cluster is unknown", "CheckIncomplete", "warning", MARKUP)
    page.sees("kubectl get pods")
    earlier_change(page)
    page.run(FAKE_STATUS, json.dumps(report), 200)
    go(page, "overview?unknown")
    page.click("link text", "pod/team/a")
    page.run("window.fetch = realFetch")
    page.sees("This pod does not exist")


def staleness(page):
    """A selection stays while its view changes, and a view that has opened during an outage recovers."""
    create("v1", "ConfigMap", "live", data={"mode": "first"})
    go(page, "objects?resource=configmaps&namespace=team&name=live")
    page.sees("mode: first")
    page.run("getSelection().selectAllChildren(document.querySelector('h1'))")
    kubectl("patch", "configmap/live", "-p", "data: {mode: second}")
    page.run("return import('./api.js').then(({refresh}) => refresh())")
    page.sees("mode: second")
    assert page.run("return String(getSelection())") == "ConfigMap team/live"

    page.run("window.realFetch ??= fetch; window.fetch = () => Promise.reject(new TypeError())")
    go(page, "search?text=live")
    page.sees("The server does not answer. What the page shows may be out of date")
    page.run("window.fetch = realFetch")
    page.sees("team/live")
    page.sees_no("does not answer")


def as_tenant(page):
    kubectl("create", "serviceaccount", "tenant")
    kubectl("create", "deployment", "own", "--image=web")
    run("cp", "config", "tenant")
    token = kubectl("create", "token", "tenant")
    run("kubectl", "--kubeconfig=tenant", "config", "set-credentials", "tenant", f"--token={token}")
    run("kubectl", "--kubeconfig=tenant", "config", "set-context", "--current", "--user=tenant")
    page.open(run(os.environ["KONTIKI"], "-q", "ui", "--kubeconfig=tenant"))
    page.sees("system:serviceaccount:team:tenant", "No namespace was found in which you may list pods")
    kubectl("create", "rolebinding", "tenant", "--clusterrole=view", "--serviceaccount=team:tenant")
    page.sees("Namespace team", "Deployment own")
    go(page, "helm")
    view(page, "tenant-helm", "team/c", "You may not list Secrets")
    page.click("link text", "Workloads")
    view(page, "tenant", "Namespace team", "Deployment own")
    assert "shop" not in page.run("return document.querySelector('main').textContent")
    go(page, "workloads?namespace=kube-system")
    page.sees('cannot list resource "pods"')


def work(page, pods):
    """Begins as the administrator with Edit off, and ends as another user."""
    run("kubectl", "create", "namespace", "team")
    workloads(page, pods)
    edit(page)
    edit_odd_values(page)
    edit_secret(page)
    helm(page)
    warnings(page)
    deletion(page)
    workload_pages(page)
    status(page)
    staleness(page)
    as_tenant(page)
