"""The repairs of the web page on a cluster with nodes: each button, the log, and the commands of restore points."""

import json
import os
import pathlib
import subprocess
import tempfile

import browser
from browser import go, run, view

MARKUP = "<img src=x onerror=alert(1)>"
WEB = "workloads?resource=deployments.apps&namespace=shop&name=web"
TEXTS = "return [...document.querySelectorAll(arguments[0])].map((one) => one.textContent)"
# The cells of the row that begins with a text, by the titles of their columns.
ROW = """const row = [...document.querySelectorAll('tr')].find((one) => one.innerText.startsWith(arguments[0]));
    return Object.fromEntries([...row?.cells ?? []].map((cell) => [cell.dataset.title, cell.innerText.trim()]))"""
COLOR = """return getComputedStyle([...document.querySelectorAll('#log span')]
    .find((span) => span.textContent === arguments[0])).color"""
QUOTED = """return import('./command.js')
    .then(({command}) => arguments[0].map((word) => command`${word}`.textContent))"""


def field(name, path):
    return run("kubectl", "get", name, f"-ojsonpath={{{path}}}")


def becomes(read, wanted):
    browser.until(lambda: read() == wanted, explain=lambda: f"wanted: {wanted}\ngot: {read()}")


def press(page, verb, *texts, within=""):
    """Opens the dialog of the first button with this text."""
    page.click("xpath", f"{within}//button[.='{verb}']")
    page.sees(*texts)


def confirm(page, text):
    page.click("css selector", "#confirm:enabled")
    page.sees(text)


def is_disabled(page, selector):
    return page.run("return [...document.querySelectorAll(arguments[0])].every((one) => one.disabled)", selector)


def without_edit(page):
    go(page, WEB)
    page.sees("Switch on Edit to use the buttons", "Restart", "Scale", "Delete", "Revert")
    assert is_disabled(page, "[id^=restart-], [id^=scale-], [id^=delete-]")

    go(page, "workloads?namespace=shop")
    page.sees("Namespace shop")
    browser.until(lambda: page.run(ROW, "Pod writer").get("Memory"), explain=lambda: page.run(ROW, "Pod writer"))
    row = page.run(ROW, "Pod writer")
    assert (row["Restarts"], row["Node"]) == ("0", field("pod/writer", ".spec.nodeName")), row
    assert row["Age"].endswith((" s", " min")) and row["CPU"].endswith("cores") and row["Memory"].endswith("iB"), row
    assert int(page.run(ROW, "Pod crashing")["Restarts"]) > 0


def log(page):
    written = "\x1b[31mold\x1b[0m needle\n" + "hay\n" * 600 + f"\x1b]0;title\x07\x1b[32mnew\x1b[m NEEDLE {MARKUP}\n"
    # containerd ends the input when the output is closed. The second command makes the shell keep it open.
    script = "cat >/proc/1/fd/1 && true"
    run("kubectl", "exec", "-i", "writer", "-c", "main", "--", "sh", "-c", script, input=written)
    go(page, "workloads?namespace=shop&pod=writer&container=main")
    page.sees(f"new NEEDLE {MARKUP}", "These are the last 500 lines")
    assert page.run(COLOR, "new") == "rgb(79, 184, 119)"

    # The search reaches further back than the lines that are shown, and a match can span colors.
    page.type("#log-search", "d needle")
    page.sees("Matches in the last 603 lines: 1. Older lines are not searched")
    assert page.run(TEXTS, "#log div") == ["old needle"]
    assert page.run(TEXTS, "#log mark") == ["d", " needle"]

    page.click("css selector", "#timestamps")
    stamped = run("kubectl", "logs", "writer", "-c", "main", "--timestamps")
    time = page.run("return document.querySelector('#log time').dateTime")
    assert f"{time} \x1b[31mold" in stamped
    view(page, "log-search", "old needle")

    with tempfile.TemporaryDirectory() as folder:
        page.download_to(folder)
        page.click("css selector", "#download")
        file = pathlib.Path(folder, "writer-main.log")
        becomes(lambda: file.exists() and file.read_text().strip(), stamped)

    # These lines exceed what the page reads, and the API would cut off the newest.
    long_lines = "{ for n in $(seq 200); do printf '%8000s\\n' $n; done; echo the newest line; } >/proc/1/fd/1"
    run("kubectl", "exec", "writer", "-c", "main", "--", "sh", "-c", long_lines)
    go(page, "workloads?namespace=shop&pod=writer")
    page.sees("the newest line", "These are the last 125 lines")


def break_rollout():
    run("kubectl", "patch", "deployment/web", "-p", json.dumps({"spec": {"progressDeadlineSeconds": 2}}))
    run("kubectl", "set", "image", "deployment/web", "busybox=busybox:mistyped")


def revert_stalled_rollout(page):
    go(page, "workloads?namespace=shop")
    page.sees("1 of 1 ready, rollout stalled")
    assert "1 of 1 ready, rollout stalled" in page.run(TEXTS, ".mark.bad")

    go(page, "overview")
    page.sees("1 rollout has stalled", "image busybox:1.36 → busybox:mistyped", "Revert")
    page.click("link text", "deployment/shop/web")
    view(page, "workload", "rollout stalled", "The rollout waits for the pod", "busybox:1.36 → busybox:mistyped")
    assert page.run(TEXTS, "#state .good") == []

    press(page, "Revert", "also takes back later changes")
    view(page, "confirm", "Before", "After")
    page.click("css selector", "#cancel")
    image = ".spec.template.spec.containers[0].image"
    assert field("deployment/web", image) == "busybox:mistyped"

    press(page, "Revert")
    confirm(page, "deployments.apps shop/web was reverted")
    assert field("deployment/web", image) == "busybox:1.36"
    becomes(lambda: page.run(TEXTS, "#state .good"), ["1 of 1 ready"])


def pods():
    """Those of the Deployment that are not being deleted."""
    items = json.loads(run("kubectl", "get", "pods", "-lapp=web", "-ojson"))["items"]
    return {pod["metadata"]["name"] for pod in items if "deletionTimestamp" not in pod["metadata"]}


def restart_scale_and_delete(page):
    becomes(lambda: len(pods()), 1)
    first = pods()
    press(page, "Restart", "New pods replace the present ones")
    assert field("deployment/web", ".spec.template.metadata.annotations") == ""
    confirm(page, "Deployment shop/web is restarting")
    becomes(lambda: pods() & first, set())

    (name,) = pods()
    press(page, "Delete", "Its ReplicaSet creates another one", within=f"//tr[.//a='{name}']")
    assert pods() == {name}
    confirm(page, f"Pod shop/{name} is being deleted")
    assert name not in pods()

    press(page, "Scale", "1 → 1 replica")
    page.type("#replicas", browser.SELECT_ALL + "-1")
    page.sees("a whole number, 0 or more")
    assert is_disabled(page, "#confirm")
    page.type("#replicas", browser.SELECT_ALL + "2")
    view(page, "scale", "1 → 2 replicas")
    assert field("deployment/web", ".spec.replicas") == "1"
    confirm(page, "Deployment shop/web is scaled to 2")
    assert field("deployment/web", ".spec.replicas") == "2"


def replaced_pod(page):
    """A confirmation does not reach a pod that has taken the name meanwhile."""
    go(page, "workloads?namespace=shop&pod=huge")
    press(page, "Delete", "nothing replaces it")
    run("kubectl", "replace", "--force", "-f-", input=run("kubectl", "get", "pod/huge", "-ojson"))
    confirm(page, "does not match the UID")
    page.click("css selector", "#cancel")
    assert field("pod/huge", ".metadata.deletionTimestamp") == ""


def restore_points(page):
    def in_writer(script):
        command = ["kubectl", "exec", "writer", "-c", "main", "--", "sh", "-c", script]
        return subprocess.run(command, capture_output=True, text=True).stdout.strip()

    def paste(command):
        run("sh", "-c", f'kontiki() {{ "$KONTIKI" "$@"; }}; {command}')

    for state in ("first", "second"):
        in_writer(f"echo {state} >/data/state")
        run(os.environ["KONTIKI"], "backup", "create", f"{os.environ['FOLDER']}/backups")

    go(page, "claims?namespace=shop")
    page.click("link text", "Restore points")
    view(page, "restore-points", "manual backup", "kontiki restore --volumes -n shop pvc/data --at ")
    assert page.run(TEXTS, ".warnings") == []
    _, older = page.run(TEXTS, ".command")
    paste(older)
    becomes(lambda: in_writer("cat /data/state"), "first")

    # The node keeps the data that the restore has replaced.
    def commands():
        page.call("/refresh", {"again": True})
        page.sees("manual backup")
        return page.run(TEXTS, ".command")

    becomes(lambda: len(commands()), 3)
    paste(page.run(TEXTS, ".command")[0])
    becomes(lambda: in_writer("cat /data/state"), "second")

    page.type("#into", "$(reboot)\n")
    page.sees(f"{older} --into='$(reboot)'")


def quoting(page):
    pieces = ["", "a", " ", "'", '"', "\\", "$(false)", "`false`", ";", "\n", "*", "~", "=", "!", "#", "é", "$&"]
    words = [first + second for first in pieces for second in pieces]
    printed = run("sh", "-c", r"printf '%s\0' begin " + " ".join(page.run(QUOTED, words)))
    assert printed.split("\0")[1:-1] == words


def work(page):
    """As the administrator, with Edit."""
    break_rollout()
    log(page)
    revert_stalled_rollout(page)
    restart_scale_and_delete(page)
    replaced_pod(page)
    restore_points(page)
    quoting(page)
