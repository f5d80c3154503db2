"""The shared part of the Python programs. Each program here takes a role, `produce` or `work`, and a URL.

A producer submits a job for each line of its input. Both roles append their events to files in the current directory.

A consumer of a stream also records ENTRY/CONSUMER: in `delivered` for a new entry, in `claimed` for a claimed one, and
in `reread` for one that it reads from its own pending entries.
"""

import sys
import time

ROLE, URL = sys.argv[1:]
# Maximum number of submissions for a line.
ATTEMPTS = 1000


def record(event, name):
    with open(event, "a") as file:
        file.write(f"{name}\n")


def execute(name):
    record("executed", name)


def produce(submit):
    """Each attempt has its own name, so a failed one that took effect can't hide the loss of the next."""
    record("started", ROLE)
    for line in sys.stdin:
        for attempt in range(ATTEMPTS):
            name = f"{line.strip()}.{attempt}"
            try:
                submit(name)
            except Exception as error:
                print(repr(error), file=sys.stderr)
                record("failed", name)
                time.sleep(0.2)
            else:
                record("acknowledged", name)
                break
