"""Reduces a failing program to the steps that its failure needs."""

import time
from collections.abc import Iterator
from dataclasses import replace

from .execution import Bench, Report
from .program import Step

MAX_SECONDS = 120


def simpler_flags(step: Step) -> Iterator[Step]:
    flags = step.flags.split("|")
    if step.call == "open":
        yield from (replace(step, flags="|".join(flags[:index] + flags[index + 1:])) for index in range(1, len(flags)))


def shrink(bench: Bench, report: Report) -> Report:
    """Removes ever shorter runs of steps, as long as the program fails in the same way."""
    deadline = time.monotonic() + MAX_SECONDS
    best = report

    def still_fails(steps: list[Step]) -> bool:
        nonlocal best
        if time.monotonic() > deadline or report.has_hung:
            return False
        attempt = bench.execute(report.setup, lambda _: steps)
        if attempt.difference and report.difference and attempt.difference.kind == report.difference.kind:
            best = attempt
        return best is attempt

    # Failed calls and observations rarely matter, and they are about half of a program.
    still_fails([step for step, result in best.history[:-1] if result is None or step.call in ("write", "store")] + best.steps[-1:])
    length = max(len(best.steps) // 2, 1)
    while True:
        count = len(best.steps)
        # From the end, because later steps depend on earlier ones.
        end = count
        while end > 0:
            start = max(end - length, 0)
            still_fails(best.steps[:start] + best.steps[end:])
            end = min(start, len(best.steps))
        if length == 1 and len(best.steps) == count:
            break
        length = max(min(length, len(best.steps)) // 2, 1)
    for index in range(len(best.steps)):
        while index < len(best.steps) and any(
            still_fails([*best.steps[:index], step, *best.steps[index + 1:]]) for step in simpler_flags(best.steps[index])
        ):
            pass
    return best
