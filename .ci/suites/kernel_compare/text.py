"""Prints programs, and reads what it has printed."""

import re
from collections.abc import Iterable
from dataclasses import fields
from typing import Any

from .program import HOSTS, MODES, VIEWS, Process, Setup, Step

HEADER = re.compile(r"mode (\S+) .*view (\S+)")
PROCESS = re.compile(r"process ([ab])(\d+): user (\d+), groups ([\d,]+), umask (\d+)(, in the user namespace)?")
STEP = re.compile(r"[ab](\d+): (\w+)(.*?)(  -> .*)?")
# An argument is printed as `field=value`, unless it has a prefix here. Flags are in capitals, and paths are not.
PREFIXES = {"slot": "#", "new_slot": "as=#", "new_path": "to=", "path": "", "flags": ""}
TEXT_FIELDS = {field.name for field in fields(Step) if field.default == ""}


def format_step(step: Step) -> str:
    words = [step.call]
    for field in fields(step)[2:]:
        value = getattr(step, field.name)
        if value != field.default:
            words.append(PREFIXES.get(field.name, f"{field.name}=") + (f"{value:04o}" if field.name == "mode" else str(value)))
    return " ".join(words)


def parse_step(process: int, call: str, words: list[str]) -> Step:
    arguments: dict[str, Any] = {}
    for word in words:
        name = next((name for name, prefix in PREFIXES.items() if prefix and word.startswith(prefix)), "")
        if name:
            value = word.removeprefix(PREFIXES[name])
        elif "=" in word:
            name, value = word.split("=", 1)
        else:
            name = "flags" if word.isupper() else "path"
            value = word
        arguments[name] = value if name in TEXT_FIELDS else int(value, 8 if name == "mode" else 10)
    step = Step(process, call, **arguments)
    if any(path.startswith("/") or ".." in path for path in (step.path, step.new_path, step.value)):
        raise ValueError(f"`{format_step(step)}` leaves the program's directory")
    return step


def format_program(setup: Setup, history: Iterable[tuple[Step, object]]) -> list[str]:
    """Each step has its result on the local file system, unless that is a plain success."""
    steps = []
    used = set()
    for step, result in history:
        used.add(step.process)
        outcome = "" if result is None else f"  -> {str(result)[:160]}"
        steps.append(f"{setup.processes[step.process].host}{step.process}: {format_step(step)}{outcome}")
    lines = [f"mode {setup.mode.name} (-o {setup.mode.options or 'defaults'}), view {setup.view.name}"]
    for index in sorted(used):
        process = setup.processes[index]
        groups = ",".join(map(str, process.groups))
        place = ", in the user namespace" if process.in_namespace else ""
        lines.append(f"process {process.host}{index}: user {process.user}, groups {groups}, umask {process.umask:03o}{place}")
    return lines + steps


def parse_program(text: str) -> tuple[Setup, list[Step]]:
    """Ignores all other lines, so that a failure can be pasted as it is. Raises ValueError."""
    headers = HEADER.findall(text)
    setups = [(mode, view) for mode in MODES for view in VIEWS if [(mode.name, view.name)] == headers]
    if not setups:
        raise ValueError("expected exactly one line with a known mode and view")
    processes = {}
    steps = []
    for line in map(str.strip, text.splitlines()):
        if found := PROCESS.fullmatch(line):
            groups = tuple(map(int, found[4].split(",")))
            processes[int(found[2])] = Process(found[1], int(found[3]), groups, int(found[5], 8), bool(found[6]))
        elif found := STEP.fullmatch(line):
            try:
                steps.append(parse_step(int(found[1]), found[2], found[3].split()))
            except TypeError:
                raise ValueError(f"`{line}` has an unknown argument") from None
    if not steps or any(step.process not in processes for step in steps):
        raise ValueError("expected steps, and a line for each of their processes")
    return Setup(*setups[0], tuple(processes.get(index, Process(HOSTS[0])) for index in range(max(processes) + 1))), steps
