"""Reads what processes cost. As a program, it prints the rows of idle processes: meter.py SECONDS PID…"""

import os
import re
import sys
import time
from pathlib import Path


def row(name: str, value: float) -> None:
    digits = 0 if value >= 100 or isinstance(value, int) else 1 if value >= 10 else 2
    print(f"{name}\t{value:.{digits}f}", flush=True)


def cpu_seconds(pid: int) -> float:
    """The CPU time of a process, and of the children that it has waited for."""
    # The number of the process's clock, as clock_getcpuclockid computes it. It counts nanoseconds; /proc counts ticks.
    own = time.clock_gettime((~pid << 3) | 2)
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return own + (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def machine_cpu_seconds() -> float:
    """The CPU time of the machine's cgroup. Unlike a sum over processes, it includes those that have ended."""
    of_v1 = Path("/sys/fs/cgroup/cpuacct/cpuacct.usage")
    if of_v1.exists():
        return int(of_v1.read_text()) / 1e9
    return field(Path("/sys/fs/cgroup/cpu.stat"), "usage_usec") / 1e6


def sleeps(pid: int) -> dict[str, int]:
    """How often each thread has gone to sleep, which is how often it was woken."""
    counts = {}
    for thread in Path(f"/proc/{pid}/task").iterdir():
        try:
            counts[thread.name] = field(thread / "status", "voluntary_ctxt_switches")
        except OSError:
            continue
    return counts


def memory_rows(name: str, pids: list[int]) -> None:
    """Mapped files are mostly the program. The kernel can drop their pages, and processes share them."""
    whole, allocated = (
        sum(field(Path(f"/proc/{pid}/smaps_rollup"), key) for pid in pids) * 1024 / 1e6 for key in ("Pss", "Pss_Anon")
    )
    row(f"{name}, allocated MB", allocated)
    row(f"{name}, mapped MB", whole - allocated)


def field(file: Path, name: str) -> int:
    return int(re.findall(rf"^{name}:?\s+(\d+)", file.read_text(), re.MULTILINE)[0])


def main() -> None:
    seconds, *pids = map(int, sys.argv[1:])
    before = sum(map(cpu_seconds, pids))
    time.sleep(seconds)
    row("idle, percent of a core", (sum(map(cpu_seconds, pids)) - before) / seconds * 100)
    memory_rows("memory", pids)


if __name__ == "__main__":
    main()
