"""Records what the status says during changes.sh and noise.sh, and judges the record.

    diagnosis.py watch PAUSE KUBECONFIG…
    diagnosis.py verdict [SECONDS IN WHICH A FINDING HAS TO COME]

cases.tsv has the name, the subject and the expected summary of each failure, and marks.tsv the uptimes of its events.
`watch` appends each answer to answers.jsonl, and writes the present summary of each failure into the folder `latest`.
"""

import collections
import fnmatch
import itertools
import json
import os
import pathlib
import subprocess
import sys
import time

# With one of these, a finding can be absent because its check was not made.
GAPS = {"CheckIncomplete", "ApiUnavailable", "NoLeader", "NoQuorum"}


def uptime():
    return float(pathlib.Path("/proc/uptime").read_text().split()[0])


def table(path):
    return [line.split("\t") for line in pathlib.Path(path).read_text().splitlines()]


def finding(answer, subject):
    """The most severe finding about a subject."""
    found = [one for one in answer["findings"] if one["subject"] == subject]
    return min(found, key=lambda one: one["severity"] == "info", default=None)


def summary(found):
    """The finding, its first change and its advice."""
    if not found:
        return ""
    change = ""
    for first in found.get("changes", [])[:1]:
        author = f"{first['client']} (user {first['user']})" if first["client"] else f"user {first['user']}"
        change = f"{author}: {first['what']}"
    return f"{found['name']}: {found['what']}|{change}|{found['fix']}"


def is_complete(answer):
    return "findings" in answer and not any(one["name"] in GAPS for one in answer["findings"])


def watch(pause, kubeconfigs):
    for kubeconfig in itertools.cycle(kubeconfigs):
        began = uptime()
        words = [os.environ["KONTIKI"], "status", "-o", "json"]
        environment = {**os.environ, "KUBECONFIG": kubeconfig}
        ended = subprocess.run(words, capture_output=True, text=True, check=False, env=environment)
        said = {"findings": json.loads(ended.stdout)["findings"]} if ended.stdout else {"error": ended.stderr}
        answer = {"server": kubeconfig, "began": began, "ended": uptime(), **said}
        with open("answers.jsonl", "a") as record:
            print(json.dumps(answer), file=record)
        for name, subject, _ in table("cases.tsv") if is_complete(answer) else []:
            pathlib.Path("summary").write_text(summary(finding(answer, subject)))
            os.replace("summary", f"latest/{name}")
        time.sleep(pause)


def judge(subject, pattern, marks, answers, delay_max):
    """Returns the seconds after which the finding came, and what was wrong."""
    before = [
        answer for answer in answers if marks["breaking"] <= answer["began"] and answer["ended"] < marks["repairing"]
    ]
    silent = list(
        itertools.takewhile(lambda one: not fnmatch.fnmatchcase(summary(finding(one, subject)), pattern), before)
    )
    named = before[len(silent) :]
    if not named:
        return None, f"not named: {summary(finding(before[-1], subject)) if before else 'no answer'}"

    delay = named[0]["ended"] - marks["broken"]
    if delay_max and silent and silent[-1]["began"] - marks["broken"] > delay_max:
        return delay, f"late; before, it said: {summary(finding(silent[-1], subject))}"

    # A busy server reuses its checks for some seconds, so only its own answers are in order.
    for server in sorted({answer["server"] for answer in answers}):
        own = [answer for answer in named if answer["server"] == server]
        if fault := lapse(subject, finding(named[0], subject)["severity"], own):
            return delay, fault

    if "repaired" not in marks or "works" not in marks:
        return delay, f"not repaired: {summary(finding(answers[-1], subject))}"

    for server in sorted({answer["server"] for answer in answers}):
        own = [answer for answer in answers if answer["server"] == server and answer["began"] > marks["repaired"]]
        for found in itertools.dropwhile(bool, (finding(answer, subject) for answer in own)):
            if found and found["severity"] != "info":
                return delay, f"returned: {summary(found)}"

    return delay, None


def lapse(subject, severity, answers):
    """Describes the first answer that lacks the finding after one that had it."""

    def has(answer):
        found = finding(answer, subject)
        return found and found["severity"] == severity

    reported = list(itertools.dropwhile(lambda answer: not has(answer), answers))
    if not reported:
        return "not named by every server"

    for earlier, answer in itertools.pairwise(reported):
        if not has(answer):
            before = summary(finding(earlier, subject))
            return f"lapsed at {answer['began']}: {summary(finding(answer, subject))}; before: {before}"
    return None


def false_alarms(answers, marks):
    """The warnings about anything but a broken namespace, each with the time at which it first came."""
    alarms = {}
    for answer in answers:
        broken = {name for name, times in marks.items() if times["breaking"] <= answer["ended"]}
        for one in answer["findings"]:
            parts = one["subject"].split("/")
            is_of_application = len(parts) == 3 or "Cordoned" in one["name"]
            if one["severity"] != "info" and is_of_application and parts[1] not in broken:
                alarms.setdefault((one["name"], one["subject"]), f"{answer['began']} {summary(one)}")
    return list(alarms.values())


def verdict(delay_max):
    # The watcher may be writing the last line.
    recorded = [json.loads(line) for line in pathlib.Path("answers.jsonl").read_text().split("\n")[:-1]]
    answers = [answer for answer in recorded if is_complete(answer)]
    marks = collections.defaultdict(dict)
    for name, event, second in table("marks.tsv"):
        marks[name][event] = int(second)

    cases, missed = table("cases.tsv"), 0
    for name, subject, pattern in cases:
        delay, fault = judge(subject, pattern, marks[name], answers, delay_max)
        missed += bool(fault)
        print(f"{'MISSED' if fault else 'passed'} {name:12} {'' if delay is None else f'{delay:3.0f} s'} {fault or ''}")

    alarms = false_alarms(answers, marks)
    for alarm in alarms:
        print("FALSE ALARM", alarm)

    others = {
        one["name"]
        for answer in recorded
        for one in answer.get("findings", [])
        if one["severity"] != "info" and one["subject"].count("/") < 2
    }
    print(f"warnings about the hosts and the checks: {', '.join(sorted(others)) or 'none'}")
    print(f"{len(cases) - missed} of {len(cases)} failures passed, with {len(alarms)} false alarms")
    print(f"{len(answers)} of {len(recorded)} answers were complete")
    return not missed and not alarms and len(answers) > len(recorded) / 2


if sys.argv[1] == "watch":
    watch(float(sys.argv[2]), sys.argv[3:])
else:
    sys.exit(0 if verdict(int(sys.argv[2]) if sys.argv[2:] else None) else 1)
