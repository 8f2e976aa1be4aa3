"""Asks three servers for the status until each shows, or no longer shows, the findings of troubles.tsv.

    troubles.py named|ended PROVOCATION…
    troubles.py clean

The caller appends a line with the provocation and the uptime to the file `done` after it has provoked or repaired it.
Each server has a minute from then. `clean` waits a minute for a healthy status without any finding.
"""

import concurrent.futures
import fnmatch
import json
import os
import pathlib
import subprocess
import sys
import time

SERVERS = [f"https://172.30.0.{number}:6443" for number in (1, 2, 3)]
DELAY_MAX = 60
PAUSE = 3


def uptime():
    return float(pathlib.Path("/proc/uptime").read_text().split()[0])


def status(server):
    """The status, or one without the field `findings` that has the error."""
    words = [os.environ["KONTIKI"], "status", "-o", "json", "--server", server]
    ended = subprocess.run(words, capture_output=True, text=True, check=False)
    return json.loads(ended.stdout) if ended.stdout else {"error": ended.stderr}


def rows(provocations):
    lines = (pathlib.Path(__file__).parent.parent / "troubles.tsv").read_text().splitlines()
    cells = [line.split("\t") + [""] * 3 for line in lines if not line.startswith("#")]
    found = [tuple(row[1:5]) for row in cells if row[1] in provocations]
    assert {row[0] for row in found} == set(provocations), "troubles.tsv lacks a provocation"
    return found


def instants():
    """When each provocation or repair was complete."""
    return dict(line.split() for line in pathlib.Path("done").read_text().splitlines())


def evidence(row, answer):
    if "findings" not in answer:
        return answer
    near = [one for one in answer["findings"] if not row[0] or one["name"] == row[1] or one["subject"] == row[2]]
    return answer["health"], near


def holds(mode, row, answer):
    if "findings" not in answer:
        return False
    if mode == "clean":
        return answer["health"] == "healthy" and not answer["findings"]
    _, name, subject, words = row
    found = [one for one in answer["findings"] if one["name"] == name and fnmatch.fnmatch(one["subject"], subject)]
    return not found if mode == "ended" else any(words in f"{one['what']} {one['fix']}" for one in found)


def follow(mode, wanted, server):
    """Returns the seconds after which a server has followed each row. A row that it has missed has none."""
    began, waiting, delays = uptime(), list(wanted), {}
    while waiting:
        done = {"": began} if mode == "clean" else instants()
        due = [row for row in waiting if row[0] in done]
        answer = status(server) if due else {}
        for row in due:
            delay = uptime() - float(done[row[0]])
            if delay > DELAY_MAX:
                print(f"NOT {mode} at {server}: {' '.join(row)}: {evidence(row, answer)}", flush=True)
            elif holds(mode, row, answer):
                delays[row] = delay
            else:
                continue
            waiting.remove(row)
        time.sleep(PAUSE if waiting else 0)
    return delays


def judge(mode, wanted):
    """Returns whether every server has followed every row in time."""
    with concurrent.futures.ThreadPoolExecutor() as pool:
        servers = list(pool.map(lambda server: follow(mode, wanted, server), SERVERS))
    followed = [row for row in wanted if all(row in delays for delays in servers)]
    for row in followed:
        print(f"{mode} after {max(delays[row] for delays in servers):2.0f} s: {' '.join(row[:3])}")
    return followed == wanted


MODE = sys.argv[1]
sys.exit(0 if judge(MODE, [("",) * 4] if MODE == "clean" else rows(sys.argv[2:])) else 1)
