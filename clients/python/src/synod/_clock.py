"""Time for deadlines, and pauses between retries."""

import random
import sys
import time
from collections.abc import Iterator

# Clients must pause for different times, even if their programs call random.seed.
_RANDOM = random.SystemRandom()
# The number of `CLOCK_BOOTTIME` in Linux. Some builds of Python lack the name, such as conda-forge's 3.12.1.
_LINUX_BOOTTIME = 7


def now() -> float:
    """Returns seconds on a clock that also runs while the machine sleeps, as locks and sessions expire meanwhile."""
    if sys.platform == "linux":
        return time.clock_gettime(_LINUX_BOOTTIME)
    if sys.platform == "darwin":
        return time.clock_gettime(time.CLOCK_MONOTONIC)
    return time.monotonic()


def jitter(longest_s: float) -> float:
    """Returns a random pause, which may be none."""
    return _RANDOM.uniform(0, longest_s)


def backoff(first_s: float = 0.01, longest_s: float = 0.5) -> Iterator[float]:
    """Yields random pauses that grow exponentially."""
    pause = first_s
    while True:
        yield _RANDOM.uniform(pause / 2, pause)
        pause = min(pause * 2, longest_s)
