"""A client that never resends or reconnects, and keeps the types of replies apart."""

import socket
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from support import TIMEOUT_S

# A text is split at its spaces.
Command = str | Sequence[str | bytes | int]
NULL_ARRAY = ("*", None)


@dataclass
class Error:
    text: str


@dataclass
class Refusal:
    """Equals each error that has this code and contains these words."""

    code: str
    words: str = ""

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Error) and other.text.split()[0] == self.code and self.words in other.text


class Connection:
    """A status is a `str`, and a bulk string is `bytes`. The types that RESP3 adds come in a pair with their mark."""

    def __init__(self, stream: socket.socket) -> None:
        stream.settimeout(TIMEOUT_S)
        self.socket = stream
        self.input = stream.makefile("rb")

    def __call__(self, *command: str | bytes | int) -> Any:
        return self.pipeline(command[0] if len(command) == 1 and isinstance(command[0], str) else command)[0]

    def multi(self, *commands: Command) -> Any:
        return self.pipeline("MULTI", *commands, "EXEC")[-1]

    def pipeline(self, *commands: Command) -> list[Any]:
        self.send(*commands)
        return [self.read() for _ in commands]

    def send(self, *commands: Command) -> None:
        self.socket.sendall(b"".join(map(encode, commands)))

    def read(self) -> Any:
        line = self.input.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("the server closed the connection")
        mark, text = chr(line[0]), line[1:-2].decode("latin-1")
        match mark:
            case "+":
                return text
            case "-":
                return Error(text)
            case ":":
                return int(text)
            case "$" | "*" if text == "-1":
                return None if mark == "$" else NULL_ARRAY
            case "$" | "=":
                value = self.input.read(int(text))
                if self.input.read(2) != b"\r\n":
                    raise ConnectionError("the reply is incomplete")
                return value if mark == "$" else (mark, value)
            case "*" | "~" | ">":
                items = [self.read() for _ in range(int(text))]
                return items if mark == "*" else (mark, items)
            case "%":
                return mark, {self.read(): self.read() for _ in range(int(text))}
        return mark, text

    def ends(self) -> bool:
        """Waits for more input, and returns whether the server closes the connection instead."""
        try:
            return not self.input.peek(1)
        except ConnectionResetError:
            return True

    def close(self) -> None:
        self.input.close()
        self.socket.close()


def encode(command: Command) -> bytes:
    words = command.split() if isinstance(command, str) else command
    args = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(args) + b"".join(b"$%d\r\n%b\r\n" % (len(arg), arg) for arg in args)
