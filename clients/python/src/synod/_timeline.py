"""The last faults and calls of the test clusters in this process, for the report of a failed test."""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field

from google.protobuf.message import Message

from ._clock import now
from ._errors import Error

# Maximum number of faults and of calls. They have separate limits, so that many calls hide no fault.
FAULTS_MAX = 10
CALLS_MAX = 25
# Maximum number of bytes of a key or value, and of items of a list, that a line shows.
_BYTES_MAX = 40
_ITEMS_MAX = 3
# The fields that say nothing about the test.
_HIDDEN = ("session", "log_time", "max_response_bytes", "snapshot")


@dataclass
class Line:
    """A fault or a call. It keeps only short texts."""

    text: str
    result: str = ""
    began: float = field(default_factory=now)

    def end(self, result: object, *, is_lost: bool = False) -> None:
        if _began is not None:
            loss = ", but the reply is lost" if is_lost else ""
            self.result = f" -> {_describe(result)}{loss} ({now() - self.began:.3f} s)"


# The start of the test. Without pytest, there is none, and no call is recorded.
_began: float | None = None
_faults: deque[Line] = deque(maxlen=FAULTS_MAX)
_calls: deque[Line] = deque(maxlen=CALLS_MAX)


def begin() -> None:
    global _began
    _began = now()
    _faults.clear()
    _calls.clear()


def add_fault(text: str) -> None:
    _faults.append(Line(f"FAULT {text}"))


def add_call(name: str, request: Message) -> Line:
    if _began is None:
        return Line(name)
    line = Line(f"{name} {_describe(request)}", " -> no result")
    _calls.append(line)
    return line


def render() -> list[str]:
    lines = sorted([*_faults.copy(), *_calls.copy()], key=lambda line: line.began)
    return [f"{line.began - (_began or 0):8.3f} s  {line.text}{line.result}" for line in lines]


def _describe(value: object) -> str:
    if isinstance(value, Error):
        return f"{value.code}, outcome {value.outcome.value}"
    if isinstance(value, Message):
        fields = (f"{it.name}={_describe(content)}" for it, content in value.ListFields() if it.name not in _HIDDEN)
        return f"{{{' '.join(fields)}}}"
    if isinstance(value, bytes | str):
        return repr(value[:_BYTES_MAX]).removeprefix("b") + ("..." if len(value) > _BYTES_MAX else "")
    if isinstance(value, Sequence):
        rest = [f"{len(value) - _ITEMS_MAX} more"] if len(value) > _ITEMS_MAX else []
        return f"[{', '.join([*map(_describe, value[:_ITEMS_MAX]), *rest])}]"
    return str(value)
