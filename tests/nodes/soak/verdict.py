"""Decides which quantities leak."""

import statistics

# Logs that grow until they are rotated, which takes longer than a run, with the limits that the manual states.
ROTATED = {"host logs KiB": 2 * 2 * 11 * 1024, "host logs files": 5}
# What keeps earlier states by design, and is only replaced by further writes. It must not grow after the churn.
RETAINING = ("raft", "snapshots", "history", "audit", "series")


def slack(quantity, value):
    """The difference between two samples that is no trend."""
    if quantity == "loop devices":
        return 0
    if quantity.endswith("KiB"):
        return 512 + value * 0.05
    # Entries expire by time, so their number depends on the speed of the rounds.
    return 30 + value * 0.25 if quantity.startswith("conntrack") else 3 + value * 0.02


def growing(samples):
    """Compares the halves of the samples. A leak raises the first decile and the median, and a sawtooth does not.

    >>> growing([{("tasks", "a"): 100 + at // 5, ("raft KiB", "a"): at % 23 * 2000} for at in range(120)])
    ['tasks of a grew from 101..106 to 113..118']
    """
    found, half = [], len(samples) // 2
    for quantity, host in samples[-1]:
        values = [sample.get((quantity, host), 0) for sample in samples]
        before, after = (statistics.quantiles(part, n=10)[:5:4] for part in [values[:half], values[half:]])
        if quantity in ROTATED:
            if max(values) > ROTATED[quantity]:
                found.append(f"{quantity} of {host} reached {max(values)}")
        elif all(late > early + slack(quantity, early) for early, late in zip(before, after, strict=True)):
            found.append("{} of {} grew from {:.0f}..{:.0f} to {:.0f}..{:.0f}".format(quantity, host, *before, *after))
    return found


def remaining(churn, end):
    """Names what has not returned to near its value in the first sample of the churn.

    >>> remaining([{("mounts", "a"): 30, ("threads", "a"): 9}], {("mounts", "a"): 40, ("threads", "a"): 10})
    ['mounts of a is 40, and began with 30']
    >>> remaining([{("loop devices", "a"): 1}], {("loop devices", "a"): 2})
    ['loop devices of a is 2, and began with 1']
    """
    found = []
    for (quantity, host), value in end.items():
        values = [sample.get((quantity, host), 0) for sample in churn]
        limit = ROTATED.get(quantity, max(values) if quantity.startswith(RETAINING) else values[0])
        # The allocator cannot return a page that has one block in use.
        limit *= 1.5 if quantity.startswith("memory") else 1
        if value > limit + slack(quantity, limit):
            found.append(f"{quantity} of {host} is {value}, and began with {values[0]}")
    return found
