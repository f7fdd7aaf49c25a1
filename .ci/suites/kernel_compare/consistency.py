"""The synchronization that the manual requires between hosts: what a step needs, and what it provides.

The rules come from "Consistency" in docs/guides/mount.md, and from "Permissions", "fsync" and "mmap" in
docs/reference/posix-compatibility.md. Whatever they do not require, programs leave out.
"""

import os
from dataclasses import dataclass

from .program import RECORD_BYTES, RECORDS, Error, Step, other_host
from .state import WHOLE_FILE, Descriptor, File, Mapping, Operands, State, Walk

OPENS = {"open", "reopen", "open_by_handle"}
READS = {"read", "read_sparse", "size", "load"}
WRITES = {"write", "truncate", "fallocate", "store"}
ATTRIBUTE_CHANGES = {"chmod", "chown", "utimes", "setxattr", "removexattr"}
# `link` depends on the file's permissions, through fs.protected_hardlinks.
ATTRIBUTE_READS = {"stat", "access", "link"}
NAME_CHANGES = {"mkdir", "mknod", "symlink", "link", "rename", "unlink", "rmdir"}


@dataclass(frozen=True)
class Need:
    """Something that must happen before a step has a defined result.

    The kinds are "send" (the other host's buffered changes), "msync", "data", "attributes", "name" and "expiry".
    """

    kind: str
    file: File
    name: str = ""


def is_write(step: Step) -> bool:
    return step.call in WRITES or step.has("TRUNC")


def is_idle_allocation(step: Step, file: File) -> bool:
    """Returns whether the step is an `fallocate` that changes neither the size nor the data."""
    if step.call != "fallocate":
        return False
    start = step.offset or 0
    if step.has("PUNCH_HOLE") or step.has("ZERO_RANGE"):
        return step.has("KEEP_SIZE") and start >= file.status.st_size
    return step.has("KEEP_SIZE") or start + (step.length or 0) <= file.status.st_size


def records(step: Step) -> set[int]:
    if step.name == "flock":
        return {WHOLE_FILE}
    start = step.offset or 0
    return set(range(start // RECORD_BYTES, (start + step.length - 1) // RECORD_BYTES + 1 if step.length else RECORDS + 1))


def exclusive_records(descriptor: Descriptor) -> set[int]:
    locks = [descriptor.file.locks.get(owner, {}) for owner in (descriptor, descriptor.opening.process)]
    return {record for held in locks for record, is_exclusive in held.items() if is_exclusive and 0 <= record < RECORDS}


def is_within_lock(operands: Operands) -> bool:
    """Returns whether the step accesses only existing bytes that its process has locked exclusively."""
    step = operands.step
    descriptor = operands.descriptor
    if step.call not in ("read", "write", "load", "store") or not descriptor or descriptor.opening.has("APPEND"):
        return False
    return (step.offset or 0) + (step.length or 0) <= descriptor.file.status.st_size and records(step) <= exclusive_records(descriptor)


def checked_kinds(step: Step, is_inner: bool) -> set[str]:
    """The kinds of cached file whose names this `open` checks. For others, the kernel returns ENOTDIR or EISDIR without asking."""
    if is_inner or step.has("DIRECTORY"):
        return set("dl")
    return set("-dl" if step.call == "reopen" or step.flags == "RDONLY" else "-l")


def path_need(operands: Operands) -> Need | None:
    host = operands.process.host
    # The kernel decides from cached attributes whether O_TMPFILE has a directory, and what the file inherits.
    checks_path = operands.step.call in OPENS and not operands.step.has("TMPFILE")
    for walk in operands.walks:
        for position, (directory, name) in enumerate(walk.entries):
            cache = directory.caches[host]
            if "permissions" in cache.outdated and operands.step.call not in ("reopen", "refresh"):
                return Need("attributes", directory)
            if (kinds := cache.outdated_names.get(name)) is None:
                continue
            # The opening of a special file uses cached names.
            if kinds - set("-dl"):
                return Need("expiry", directory)
            if not checks_path or kinds - checked_kinds(operands.step, position in walk.inner):
                return Need("name", directory, name)
    return None


def need(operands: Operands) -> Need | None:
    """Returns the first need of a step that is not met."""
    if found := path_need(operands):
        return found
    step = operands.step
    host = operands.process.host
    if step.call in ("reopen", "refresh"):
        return None
    for file in operands.files:
        if step.call in OPENS | NAME_CHANGES | ATTRIBUTE_CHANGES | ATTRIBUTE_READS | WRITES and file.caches[other_host(host)].has_deferred:
            return Need("send", file)
        if file.kind == "d" and "permissions" in file.caches[host].outdated and step.call != "close":
            return Need("attributes", file)
    if not operands.file:
        return None
    file = operands.file
    # The hosts can use different records at the same time, even in one page.
    if is_within_lock(operands) and not file.caches[host].has_unseen_unlocked_write and not records(step) & file.caches[host].unseen_records:
        return None
    if (is_write(step) or step.call in READS | ATTRIBUTE_CHANGES | ATTRIBUTE_READS) and file.caches[other_host(host)].unsent:
        return Need("send", file)
    # A store writes a whole page back, so the rest of the page must be current.
    if step.call in READS | {"store"} and "data" in file.caches[host].outdated:
        return Need("data", file)
    if step.call in ATTRIBUTE_READS and "attributes" in file.caches[host].outdated:
        return Need("attributes", file)
    # The master sees no change here, so the cached mode decides whether set-ID bits are cleared.
    if is_idle_allocation(step, file) and "permissions" in file.caches[host].outdated:
        return Need("attributes", file)
    # After `munmap`, only the descriptor is left to send the pages with.
    if step.call == "munmap" and operands.mapping in file.caches[host].unsent and operands.descriptor and not operands.descriptor.is_open:
        return Need("msync", file)
    return None


class Effects:
    """Updates the state after a step."""

    def __init__(self, state: State, operands: Operands) -> None:
        self.state = state
        self.operands = operands
        self.step = operands.step
        self.host = operands.process.host
        self.other = other_host(self.host)

    def apply(self, result: object) -> None:
        step = self.step
        file = self.operands.file
        if file and step.path:
            file.caches[self.host].unseen_changes.clear()
        if step.call in ("open", "reopen") and result in (None, Error("ENOENT")):
            self.refresh_names(self.operands.walks[0], is_found=result is None)
        if step.call in ("start_listing", "finish_listing") and self.operands.descriptor:
            self.list_directory(self.operands.descriptor)
        if step.call == "lock" and step.name == "flock" and isinstance(result, Error) and file and self.operands.descriptor:
            # A conversion gives up the old lock first; see flock(2).
            file.locks.pop(self.operands.descriptor, None)
        if isinstance(result, Error):
            return
        if step.call in NAME_CHANGES or (step.call == "open" and not file):
            self.change_names()
        if step.call in OPENS:
            self.open()
        elif step.call == "wait":
            self.expire()
        elif file:
            self.use(file)

    def outdate(self, file: File, *what: str) -> None:
        is_cached = self.state.setup.mode.cache_seconds > 0
        file.caches[self.other].outdated.update(each for each in what if is_cached or each == "data")

    def refresh_names(self, walk: Walk, is_found: bool) -> None:
        """ENOENT is also the right result below an outdated name, which can then stay in the cache."""
        for position, (directory, name) in enumerate(walk.entries):
            names = directory.caches[self.host].outdated_names
            if not is_found and position in walk.inner and name in names:
                return
            names.pop(name, None)

    def list_directory(self, descriptor: Descriptor) -> None:
        descriptor.is_listing = self.step.call == "start_listing"
        if descriptor.is_listing and descriptor.has_listed:
            descriptor.changed_names.clear()
        descriptor.has_listed = True

    def expire(self) -> None:
        for file in self.state.files.values():
            for cache in file.caches.values():
                cache.outdated &= {"data"}
                cache.outdated_names.clear()

    def change_names(self) -> None:
        step = self.step
        files = self.operands.files
        if not files:
            self.state.walk(step.process, step.path, follow=step.call == "open", is_new=True)
        is_special = step.call == "mknod" or step.has("WHITEOUT") or any(file.is_special for file in files)
        for file in files:
            self.outdate(file, "attributes")
        for walk in self.operands.walks[-1:] if step.call == "link" else self.operands.walks:
            directory, name = walk.entries[-1]
            self.outdate(directory, "attributes")
            if self.state.setup.mode.cache_seconds:
                kinds = directory.caches[self.other].outdated_names.setdefault(name, set())
                kinds.update(walk.file.kind if walk.file else "", "p" if is_special else "")
            for descriptor in self.state.descriptors.values():
                if descriptor.file is directory:
                    descriptor.changed_names.add(name)

    def open(self) -> None:
        step = self.step
        file = self.operands.file
        if step.new_slot is not None:
            local = os.open(self.state.local.descriptor_path(step.process, step.new_slot), os.O_PATH)
            is_new = not file or step.has("TMPFILE")
            file = self.state.record(os.fstat(local), is_new)
            descriptor = Descriptor(step, file, local)
            self.state.descriptors[step.new_slot] = descriptor
            if is_new:
                file.caches[self.host].creator = descriptor
                file.was_created_unnamed = step.has("TMPFILE")
            elif step.has("TRUNC"):
                self.write(file, descriptor)
        if file:
            self.refresh_data(file)

    def refresh_data(self, file: File) -> None:
        cache = file.caches[self.host]
        cache.outdated.discard("data")
        if not file.caches[self.other].unsent:
            cache.unseen_records.clear()
            cache.has_unseen_unlocked_write = False

    def use(self, file: File) -> None:
        step = self.step
        descriptor = self.operands.descriptor
        mapping = self.operands.mapping
        cache = file.caches[self.host]
        if step.call in WRITES | {"utimes"}:
            file.was_last_preallocated = is_idle_allocation(step, file)
        if step.call in WRITES:
            self.write(file, mapping or descriptor)
        elif step.call in ATTRIBUTE_CHANGES:
            self.change_attributes(file)
        elif step.call == "refresh":
            cache.outdated &= {"data"}
        elif step.call == "name_to_handle":
            self.state.handles[step.new_slot] = (step.process, file)
        elif step.call == "fsync":
            self.send(file, list(cache.unsent))
            self.send_deferred(file)
        elif step.call == "msync" and mapping:
            self.send(file, [mapping])
        elif step.call == "munmap" and mapping:
            del self.state.mappings[step.slot]
            self.drop_reference(mapping.descriptor)
        elif step.call == "mmap" and descriptor:
            self.state.mappings[step.new_slot] = Mapping(step, descriptor)
        elif step.call == "close" and descriptor:
            self.close(file, descriptor)
        elif step.call == "lock" and descriptor:
            self.lock(file, step.process if step.name == "posix" else descriptor)

    def write(self, file: File, writer: Descriptor | Mapping | None) -> None:
        cache = file.caches[self.host]
        cache.released.clear()
        self.outdate(file, "data", "attributes")
        if is_within_lock(self.operands):
            file.caches[self.other].unseen_records |= records(self.step)
        else:
            file.caches[self.other].has_unseen_unlocked_write = True
        file.was_stored_through_mapping |= isinstance(writer, Mapping)
        if writer and writer not in cache.unsent:
            is_durable = self.step.call == "write" and (self.state.setup.mode.has("sync") or writer.opening.has("SYNC"))
            if not is_durable:
                cache.unsent.append(writer)

    def change_attributes(self, file: File) -> None:
        step = self.step
        self.outdate(file, "attributes")
        if step.call != "utimes":
            self.outdate(file, "permissions")
            file.caches[self.other].unseen_changes.add("owner" if step.call == "chown" else "acl")
        if step.call == "chown":
            self.outdate(file, "owner")
        removes_permissions = step.call == "chmod" and file.status.st_mode & 0o777 & ~(step.mode or 0)
        cache = file.caches[self.host]
        cache.has_deferred |= bool(cache.creator) and not removes_permissions

    def send(self, file: File, writers: list[Descriptor | Mapping]) -> None:
        cache = file.caches[self.host]
        remaining = [writer for writer in cache.unsent if writer not in writers]
        if remaining != cache.unsent:
            # The other host may have filled its caches after the write.
            self.outdate(file, "data", "attributes")
        cache.unsent = remaining

    def send_deferred(self, file: File) -> None:
        if file.caches[self.host].has_deferred:
            self.outdate(file, "attributes", "permissions", "owner")
        file.caches[self.host].has_deferred = False

    def close(self, file: File, descriptor: Descriptor) -> None:
        cache = file.caches[self.host]
        self.send(file, [each for each in cache.unsent if descriptor is (each.descriptor if isinstance(each, Mapping) else each)])
        if cache.creator is descriptor:
            self.send_deferred(file)
            cache.creator = None
        descriptor.is_open = False
        del self.state.descriptors[self.step.slot]
        self.release(file, file.locks.pop(self.step.process, {}))
        self.drop_reference(descriptor)

    def drop_reference(self, descriptor: Descriptor) -> None:
        if descriptor not in self.state.descriptors_in_use():
            self.release(descriptor.file, descriptor.file.locks.pop(descriptor, {}))
            os.close(descriptor.local)

    def release(self, file: File, locks: dict[int, bool]) -> None:
        file.caches[self.host].released.update(record for record, is_exclusive in locks.items() if is_exclusive)

    def lock(self, file: File, owner: int | Descriptor) -> None:
        held = file.locks.setdefault(owner, {})
        affected = records(self.step)
        if not self.step.has("EX"):
            self.release(file, {record: held.pop(record) for record in affected if record in held})
        if self.step.has("UN"):
            return
        held.update(dict.fromkeys(affected, self.step.has("EX")))
        file.caches[self.host].unseen_records -= affected
        writer = file.caches[self.other]
        if writer.released & affected:
            if writer.unsent and self.state.setup.mode.cache_seconds:
                file.caches[self.host].outdated.add("attributes")
            writer.unsent.clear()
            self.refresh_data(file)
