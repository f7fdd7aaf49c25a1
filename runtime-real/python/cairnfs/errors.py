"""The errors for which Python has no subclass of `OSError`."""


class LengthMismatch(OSError):
    """The log does not have the expected length, so nothing was appended."""

    length: int
    """The actual length of the log."""


class Fenced(OSError):
    """Another writer has opened the log exclusively."""


class CursorExpired(OSError):
    """The feed no longer has the events after this cursor. Take a new cursor, and then scan the directory again."""
