"""Types the commands of a page into the shell of `kvctl demo`: tour.py PAGE KVCTL BASE_PORT

The lines below `synod> COMMAND` are its expected output. `…` matches any text, and the amount of white space doesn't
count. A last line `^C` means that Ctrl-C is pressed once the output has appeared.
"""

import codecs
import os
import pty
import re
import select
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

PROMPT = "synod> "
# Maximum time for one command. Only a command that hangs needs so long.
TIMEOUT_S = 300
# Maximum output of one command, in characters. A trace never ends by itself.
OUTPUT_MAX = 100_000


def steps(page: str) -> list[tuple[str, str]]:
    """Returns each command of the page with its expected output."""
    found = []
    for block in page.split("```")[1::2]:
        for step in block.split("\n" + PROMPT)[1:]:
            command, _, output = step.partition("\n")
            found.append((command, output.strip()))
    return found


def matches(expected: str, output: str) -> bool:
    first, *others = [" ".join(part.split()) for part in expected.split("…")]
    # A command explains why it waits only if it has to wait, and names nodes only after a retry or an election.
    text = " ".join(re.sub(r"(?m)^(waiting|\d+ attempts|new leader of group \d+): .*\n", "", output).split())
    if "error[" in text and "error[" not in expected:
        return False
    if not others:
        return text == first
    if not text.startswith(first):
        return False
    position = len(first)
    for part in others[:-1]:
        position = text.find(part, position)
        if position < 0:
            return False
        position += len(part)
    return text[position:].endswith(others[-1])


class Demo:
    """`kvctl demo` on a terminal of its own."""

    def __init__(self, kvctl: str, base_port: str, directory: str) -> None:
        # The shell passes these timeouts on to each command, so that a slow machine fails none.
        timeouts = ["--timeout", "2m", "--node-timeout", "1m"]
        # This terminal gets no escape sequences, and the user's settings and history stay untouched.
        environment = {"TERM": "dumb", "HOME": directory, "TMPDIR": directory, "PATH": os.environ["PATH"]}
        self.decoder = codecs.getincrementaldecoder("utf-8")()
        self.output = ""
        self.is_running = True
        self.pid, self.terminal = pty.fork()
        if self.pid == 0:
            # A background job ignores SIGINT, and kvctl would keep ignoring it.
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            os.chdir(directory)
            os.execve(kvctl, [kvctl, *timeouts, "demo", "--base-port", base_port], environment)

    def send(self, text: str) -> None:
        self.output = ""
        os.write(self.terminal, text.encode())

    def read_until(self, is_done: Callable[[], bool]) -> None:
        """Reads until the condition holds, the prompt appears, or the demo ends."""
        deadline = time.monotonic() + TIMEOUT_S
        while not is_done() and not self.output.endswith(PROMPT):
            left = deadline - time.monotonic()
            if left <= 0 or not select.select([self.terminal], [], [], left)[0]:
                sys.exit(f"\ntour: FAILED: the expected output didn't appear in {TIMEOUT_S} s")
            try:
                data = os.read(self.terminal, 65536)
            except OSError:  # Linux reports the end of a terminal as an error.
                data = b""
            if not data:
                return
            text = self.decoder.decode(data).replace("\r", "")
            print(text, end="", flush=True)
            self.output += text
            if len(self.output) > OUTPUT_MAX:
                sys.exit("\ntour: FAILED: the command keeps printing, but not the expected output")

    def wait_for_prompt(self) -> None:
        self.read_until(lambda: False)

    def result(self) -> str:
        """Returns the output of the last command, without its echo and the next prompt."""
        return self.output.partition("\n")[2].removesuffix(PROMPT)

    def run(self, command: str, expected: str) -> bool:
        """Types a command, and returns whether its output is as expected."""
        self.send(command + "\n")
        if not expected.endswith("^C"):
            self.wait_for_prompt()
            return matches(expected, self.result())
        start = expected.removesuffix("^C") + "…"
        self.read_until(lambda: matches(start, self.result()))
        if self.output.endswith(PROMPT):
            return False
        self.send("\x03")
        self.wait_for_prompt()
        return "error[" not in self.output

    def wait(self) -> int:
        """Returns the exit code of the demo."""
        _, status = os.waitpid(self.pid, 0)
        self.is_running = False
        return os.waitstatus_to_exitcode(status)

    def stop(self) -> None:
        if self.is_running:
            os.kill(self.pid, signal.SIGTERM)
            os.close(self.terminal)
            self.wait()


def main(path: str, kvctl: str, base_port: str) -> None:
    page = Path(path).read_text(encoding="utf-8")
    commands = steps(page)
    if len(commands) < 10 or commands[-1][0] != "exit" or len(re.findall(r"(?m)^\$ ", page)) != 1:
        sys.exit("tour: FAILED: the page must start the demo, run all other commands in its shell, and end with exit")
    with tempfile.TemporaryDirectory(prefix="synod-tour.") as directory:
        demo = Demo(kvctl, base_port, directory)
        try:
            demo.wait_for_prompt()
            for command, expected in commands:
                if not demo.run(command, expected):
                    sys.exit(f"\ntour: FAILED: for `{command}`, the page shows:\n{expected}")
            if demo.wait() != 0:
                sys.exit("tour: FAILED: the demo's exit code isn't 0")
        finally:
            demo.stop()
    print(f"tour: {len(commands)} commands print what the page shows")


if __name__ == "__main__":
    main(*sys.argv[1:])
