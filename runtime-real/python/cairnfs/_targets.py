"""Pairs the sources of a copy or a move with their targets, by fsspec's rules."""

import errno
import functools
import os
from collections.abc import Iterable, Iterator
from posixpath import basename, dirname
from typing import Any

from fsspec.utils import other_paths

from ._trees import ClusterTree, Tree
from ._values import PathLike, is_within, join, os_error

Pair = tuple[str, str]


def _has_slash(path: PathLike) -> bool:
    return os.fspath(path).endswith("/")


def _ancestors(path: str) -> Iterator[str]:
    while path != "/":
        yield (path := dirname(path))


def outermost(paths: Iterable[str]) -> list[str]:
    """Returns the paths that are not below another one."""
    unique = set(paths)
    return sorted(path for path in unique if unique.isdisjoint(_ancestors(path)))


def _targets(sources: list[str], target: str, keeps_name: bool, flatten: bool = False) -> list[str]:
    # fsspec omits a slash if all that the sources have in common is the root, and the root is one of them.
    return [name or "/" for name in other_paths([name.rstrip("/") for name in sources], target, keeps_name, flatten)]


def copy_lists(
    origin: Tree, source: Any, destination: Tree, target: Any, recursive: bool, maxdepth: int | None
) -> tuple[list[str], list[str]]:
    """Returns the sources and targets of `copy`, `get` or `put`. fsspec expands nothing if it gets two lists."""
    is_single = isinstance(source, str | os.PathLike)
    if isinstance(target, list) and not is_single:
        sources = [origin.absolute(path) for path in source]
    else:
        sources = origin.expand(source, recursive, maxdepth)
    if is_single and (not recursive or maxdepth is not None):
        sources = [path for path in sources if origin.kind(path) != "directory"]
    if isinstance(target, list):
        if len(sources) != len(target):
            raise ValueError(f"there are {len(sources)} sources, but {len(target)} targets")
        return sources, [destination.absolute(path) for path in target]
    if not sources:
        return [], []
    if not is_single or origin.split(source)[1]:
        keeps_name = len(sources) == 1
    else:
        keeps_name = not _has_slash(source) and (_has_slash(target) or destination.kind(target) == "directory")
    return sources, _targets(sources, destination.absolute(target), keeps_name, flatten=not is_single)


def _move_pairs(tree: Tree, source: Any, target: Any, recursive: bool) -> list[Pair]:
    if isinstance(target, list):
        if not isinstance(source, list):
            raise TypeError("a list of destinations needs a list of sources")
        return list(zip(map(tree.absolute, source), map(tree.absolute, target), strict=True))
    to = tree.absolute(target)
    if isinstance(source, list):
        sources = outermost(tree.expand(source, False, None, follow=False)) if source else []
        return [(path, join(to, basename(path))) for path in sources]
    path, pattern = tree.split(source)
    if pattern:
        sources = tree.expand(source, recursive, None, follow=False)
        if not recursive:
            # As in `mv("logs/*", "logs/old/")`.
            sources = [path for path in sources if not is_within(to, path)]
        targets = dict(zip(sources, _targets(sources, to, len(sources) == 1), strict=True)) if sources else {}
        return [(path, targets[path]) for path in outermost(sources)]
    if tree.stat(path, follow=False)["type"] == "directory":
        # In fsspec, a slash after a directory means its contents.
        is_into = not _has_slash(source) and tree.kind(to) == "directory"
    else:
        is_into = _has_slash(target) or tree.kind(to) == "directory"
    return [(path, join(to, basename(path)) if is_into and path != to else to)]


def _check_conflicts(renames: list[Pair]) -> None:
    """Rejects a move in which a rename would replace a source, before or after that source has moved."""
    waiting, filled = {source for source, _ in renames}, dict[str, str]()
    for source, target in renames:
        if source != target and is_within(target, source):
            raise OSError(errno.EINVAL, "cannot move a directory into itself", source, None, target)
        waiting.discard(source)
        for path in (target, *_ancestors(target)):
            if path in waiting or path in filled:
                text = f"nothing was moved, because a source would overwrite {filled.get(path, path)!r}"
                raise FileExistsError(errno.EEXIST, text, source, None, target)
        filled[target] = source


def move(tree: ClusterTree, path1: Any, path2: Any, recursive: bool) -> None:
    """Renames each source. A directory whose target is a directory is merged into it."""
    real_path = functools.cache(tree.client.real_path)
    renames: list[Pair] = []
    merged: list[Pair] = []

    def real(path: str) -> str:
        return join(real_path(dirname(path)), basename(path))

    def plan(source: str, target: str) -> None:
        kind, there = tree.stat(source, follow=False)["type"], tree.kind(target)
        if there and real(source) != real(target):
            if kind == there == "directory":
                if is_within(real_path(target), real(source)):
                    raise OSError(errno.EINVAL, "cannot move a directory into itself", source, None, target)
                for entry, _ in tree.ls(source):
                    plan(entry["name"], join(target, basename(entry["name"])))
                merged.append((real(source), real_path(target)))
                return
            if "directory" in (kind, tree.kind(target, follow=False)):
                raise os_error(errno.ENOTDIR if kind == "directory" else errno.EISDIR, target)
            if kind == "link" and tree.kind(source) and real_path(source) == real(target):
                raise OSError(errno.EINVAL, "a link cannot replace the file that it points to", source, None, target)
        renames.append((source, target))

    for pair in _move_pairs(tree, path1, path2, recursive):
        plan(*pair)
    real_renames = [(real(source), real(target)) for source, target in renames]
    _check_conflicts(real_renames)
    # The paths are passed as they were given, because `rename` checks whether their links can be trusted.
    for pair, (source, target) in zip(renames, real_renames, strict=True):
        if source != target:
            tree.client.rename(*pair)
    in_use = {path for _, target in real_renames + merged for path in (target, *_ancestors(target))}
    for emptied, _ in merged:
        if emptied not in in_use:
            tree.client.delete([emptied], False)
