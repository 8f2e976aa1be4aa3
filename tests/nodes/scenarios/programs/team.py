"""The jobs of a team in the web page, as an administrator and with the roles `edit` and `view`."""

import json
import os
import re
import shutil

from browser import go, run, switch_edit, view
from repairs import ROW, TEXTS, becomes, confirm, press

API = "workloads?resource=deployments.apps&namespace=team&name=api"
REPORT = "workloads?resource=cronjobs.batch&namespace=team&name=report"
TABS = "return [...document.querySelectorAll('nav a:not([hidden])')].map((tab) => tab.textContent)"
CONTROLS = """return [...document.querySelectorAll('main a, main button, #session label:not([hidden])')]
    .map((control) => control.textContent.trim())"""
WRITES = {"Edit", "Restart", "Scale", "Delete", "Revert", "Undelete", "Run now", "Edit manifest", "Terminal"}
TABS_OF = {
    "admin": "Overview Workloads Helm Nodes Network Claims Objects Timeline Store Clients",
    "edit": "Overview Workloads Helm Network Claims Objects Timeline",
    "view": "Overview Workloads Network Claims Objects Timeline",
}


def kubectl(*words, **options):
    return run("kubectl", "-n", "team", *words, **options)


def field(name, path):
    return kubectl("get", name, f"-ojsonpath={{{path}}}")


def apply(version, kind, name, **fields):
    item = {"apiVersion": version, "kind": kind, "metadata": {"name": name}} | fields
    kubectl("apply", "-f-", input=json.dumps(item))


def container(name, script, **fields):
    return {"name": name, "image": "busybox:1.36", "command": ["sh", "-c", script]} | fields


def configuration(port):
    ports = [port if number == 7 else 8080 for number in range(20)]
    lines = [f"location /api/v{at} {{ proxy_pass http://backend-{at}:{one}; }}\n" for at, one in enumerate(ports)]
    return {"nginx.conf": "".join(lines)}


def prepare():
    """Runs before the other tests, so that the nodes measure the pods meanwhile."""
    for namespace in ("team", "people"):
        run("kubectl", "create", "namespace", namespace)

    # A user's history begins with the binding. Both may also read a namespace that comes first in the alphabet.
    for role in ("edit", "view"):
        run("kubectl", "-n", "people", "create", "serviceaccount", role)
        for namespace, granted in (("default", "view"), ("team", role)):
            binding = [role, f"--clusterrole={granted}", f"--serviceaccount=people:{role}"]
            run("kubectl", "-n", namespace, "create", "rolebinding", *binding)

    apply("v1", "ConfigMap", "proxy", data=configuration(8080))

    resources = {"requests": {"cpu": "10m", "memory": "16Mi"}, "limits": {"memory": "64Mi"}}
    main = container("main", "echo hello from $HOSTNAME; sleep 9999", resources=resources)
    pod = {"containers": [container("before", "sleep 9999"), main], "terminationGracePeriodSeconds": 0}
    pod["volumes"] = [{"name": "proxy", "configMap": {"name": "proxy"}}]
    labels = {"app": "api"}
    metadata = {"labels": labels, "annotations": {"kubectl.kubernetes.io/default-container": "main"}}
    spec = {"replicas": 2, "selector": {"matchLabels": labels}, "template": {"metadata": metadata, "spec": pod}}
    apply("apps/v1", "Deployment", "api", spec=spec)

    pod = {"containers": [container("main", "echo no invoice $((4700 + 11)); exit 7")], "restartPolicy": "Never"}
    job = {"backoffLimit": 0, "template": {"spec": pod}}
    apply("batch/v1", "CronJob", "report", spec={"schedule": "0 0 29 2 *", "jobTemplate": {"spec": job}})
    apply("v1", "Pod", "huge", spec={"containers": [container("main", "true", resources={"requests": {"cpu": "999"}})]})


def sign_in(page, role):
    """Only the context of `view` names the namespace. The page finds the one in which `edit` may deploy."""
    if role == "admin":
        page.open(run(os.environ["KONTIKI"], "-q", "ui"))
        page.sees("The cluster is")
        go(page, "workloads?namespace=team")
        page.click("link text", "Findings")
        return

    file = f"--kubeconfig={shutil.copy(os.environ['KUBECONFIG'], f'{role}.kubeconfig')}"
    token = run("kubectl", "-n", "people", "create", "token", role)
    namespace = "team" if role == "view" else "default"
    run("kubectl", file, "config", "set-credentials", role, f"--token={token}")
    run("kubectl", file, "config", "set-context", "--current", f"--user={role}", f"--namespace={namespace}")
    page.open(run(os.environ["KONTIKI"], "-q", "ui", file))


def offers(page, role, *controls):
    """Whether the role may use these controls, which the page must then show. `view` gets none that writes."""
    if role == "view":
        assert not WRITES & set(page.run(CONTROLS)), page.run(CONTROLS)
        return False

    becomes(lambda: set(controls) - set(page.run(CONTROLS)), set())
    return True


def land(page, role):
    view(page, f"{role}-overview", "The namespace team ", "Deployment api")
    assert page.run(TABS) == TABS_OF[role].split()
    if offers(page, role, "Edit"):
        switch_edit(page)

    for tab, text in (("Network", "no Services"), ("Claims", "no claims"), ("Objects", "team/api-"),
                      ("Timeline", "deployments.apps team/api"), ("Workloads", "Namespace team")):
        page.click("link text", tab)
        page.sees(text)


def natural(name):
    """The page sorts runs of digits by their value, and before letters."""
    return [(0, int(part)) if part.isdigit() else (1, part) for part in re.findall(r"\d+|\D", name)]


def inspect(page, role):
    """The page of a workload has the logs of the default container of all pods, and their peaks."""
    go(page, API)
    page.sees("2 of 2 ready", "Left to replace\n0 pods")
    pods = field("pods", ".items[?(@.metadata.labels.app=='api')].metadata.name").split()
    page.sees("Log of main in 2 pods", *[f"hello from {pod}" for pod in pods])
    becomes(lambda: page.run(ROW, "main").get("Peak memory", "").endswith("iB"), True)
    assert page.run(ROW, "main")["Memory"] == "request 16 MiB, limit 64 MiB"
    view(page, f"{role}-workload", "Peak usage")

    for order in (sorted(pods, key=natural), sorted(pods, key=natural, reverse=True)):
        page.click("xpath", "//th/button[.='Name']")
        becomes(lambda: page.run(TEXTS, "td.name"), order)
    page.click("xpath", "//th/button[.='Name']")

    go(page, f"workloads?namespace=team&pod={pods[0]}")
    page.sees("Log of main", f"hello from {pods[0]}", "Containers")
    if offers(page, role, "Terminal", "Delete"):
        page.click("link text", "Terminal")
        page.click("css selector", "#connect")
        page.sees("/ #")
        assert page.run("return document.querySelector('main select').value") == "main"


def revert_file(page, role):
    apply("v1", "ConfigMap", "proxy", data=configuration(8008))
    go(page, API)
    page.sees("+location /api/v7 { proxy_pass http://backend-7:8008; }")
    go(page, "timeline?namespace=team&resource=configmaps&name=proxy")
    page.click("css selector", "td.number a")
    view(page, f"{role}-file", "Difference between", "+location /api/v7 { proxy_pass http://backend-7:8008; }")

    if offers(page, role, "Revert"):
        press(page, "Revert", "+location /api/v7 { proxy_pass http://backend-7:8080; }")
        view(page, f"{role}-revert-file")
        confirm(page, "configmaps team/proxy was reverted")
        assert json.loads(field("configmap/proxy", ".data")) == configuration(8080)


def undelete_and_edit(page, role):
    name = f"note-{role}"
    apply("v1", "ConfigMap", name, data={"mode": "first"})
    kubectl("delete", "configmap", name)
    go(page, f"timeline?namespace=team&resource=configmaps&name={name}")
    page.sees("This object is deleted")
    if not offers(page, role, "Undelete"):
        go(page, "objects?namespace=team&resource=configmaps&name=proxy")
        page.sees("nginx.conf", "Events")
        offers(page, role)
        return

    press(page, "Undelete", "1 object would come back")
    confirm(page, "1 object came back")
    page.sees_no("This object is deleted")
    page.click("link text", "Manifest")
    page.click("link text", "Edit manifest")
    page.sees("Review changes")
    page.run("const text = document.querySelector('#manifest'); text.value = text.value.replace(...arguments)",
             "mode: first", "mode: second")
    for button in ("#review", "#save"):
        page.click("css selector", button)
    page.sees("The object was saved")
    assert field(f"configmap/{name}", ".data.mode") == "second"


def run_job(page, role):
    """The log of a failed run outlives its pod. `view` finds the run of `edit`."""
    go(page, REPORT)
    page.sees("CronJob team/report", "Images")
    if offers(page, role, "Run now"):
        before = set(kubectl("get", "jobs", "-oname").split())
        press(page, "Run now", "A Job starts from the template")
        assert set(kubectl("get", "jobs", "-oname").split()) == before
        confirm(page, "Job team/report-manual-")
        (job,) = set(kubectl("get", "jobs", "-oname").split()) - before
        kubectl("wait", job, "--for=condition=Failed", "--timeout=150s")
        kubectl("delete", "pods", "-lbatch.kubernetes.io/job-name")

    becomes(lambda: "no invoice 4711" in page.run(TEXTS, "#evidence pre"), True)
    view(page, f"{role}-cronjob", "last run failing", "BackoffLimitExceeded")


def scale_restart_and_delete(page, role):
    go(page, API)
    page.sees("2 of 2 ready", "Recent changes")
    if not offers(page, role, "Restart", "Scale", "Delete"):
        return

    press(page, "Scale", "2 → 2 replicas")
    confirm(page, "Deployment team/api is scaled to 2")
    press(page, "Delete", "Its ReplicaSet creates another one")
    confirm(page, "is being deleted")
    press(page, "Restart", "New pods replace the present ones")
    confirm(page, "Deployment team/api is restarting")
    kubectl("rollout", "status", "deployment/api", "--timeout=150s")
    becomes(lambda: len(kubectl("get", "pods", "-lapp=api", "-oname").split()), 2)


def findings_in_a_new_tab(page, role):
    """The tab has the user of the first one, without Edit."""
    address = page.run("return location.href.split('#')[0]")
    user = page.run(TEXTS, "#user")
    with page.new_tab():
        page.open(f"{address}#overview?namespace=team")
        view(page, f"{role}-findings", "The namespace team is degraded", "What to do", "pod/team/huge")
        page.sees("kubectl -n team describe pod huge", "JobFailed")
        assert page.run(TEXTS, "#user") == user
        assert not page.run("return document.querySelector('#edit').checked")
        offers(page, role)

        page.clipboard()
        page.click("css selector", ".copy")
        page.sees("The command was copied")
        assert page.clipboard() == page.run(TEXTS, ".command")[0]


def work(page):
    for role in ("edit", "view", "admin"):
        refusals = len(page.refusals())
        sign_in(page, role)
        for job in (land, inspect, revert_file, undelete_and_edit, run_job, scale_restart_and_delete,
                    findings_in_a_new_tab):
            job(page, role)
        assert page.refusals()[refusals:] == [], page.refusals()[refusals:]

        apply("v1", "ConfigMap", "proxy", data=configuration(8080))
        page.click("css selector", "#sign-out")
        page.sees("Sign in")
