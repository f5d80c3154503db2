"""Greets all endpoints at once before a client's first call, since the first one to answer may be the wrong one."""

import math
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from ._clock import now
from ._errors import Error
from ._identity import knows_role
from ._routes import Connection, Node
from ._threads import Flag, try_start
from .generated import synod_pb2 as pb

# Maximum wait for the other endpoints after an answer. The other cluster of a mirror may be far away.
GRACE_S = 0.15
MIRROR_GRACE_S = 0.5


class Greeting(NamedTuple):
    """The first frame of a node's stream for clients."""

    connection: Connection
    hello: pb.Hello
    log_time: int


class Survey:
    """One greeting of each endpoint. All calls that begin meanwhile wait for it. Late greetings run on alone."""

    def __init__(self, nodes: list[Node], timeout: float) -> None:
        self.results: dict[Node, Greeting | Error] = {}
        self._nodes = nodes
        self._timeout = timeout
        self._changed = Flag()
        self._answered_at = math.inf

    def begin(self, greet: Callable[[Node], Greeting], on_greeting: Callable[[Node, Greeting], object]) -> None:
        """A process that can start no thread greets the endpoints in turn."""
        for node in self._nodes:
            work = partial(self._ask, node, greet, on_greeting)
            if len(self._nodes) == 1 or not try_start("synod-greeting", work):
                work()

    def is_over(self) -> bool:
        return now() >= self._find_end()

    def wait(self, deadline: float) -> None:
        while True:
            changed = self._changed
            left = min(self._find_end(), deadline) - now()
            if left <= 0:
                return
            changed.wait(left)

    def find_greetings(self) -> dict[Node, Greeting]:
        return {node: it for node, it in self.results.copy().items() if isinstance(it, Greeting)}

    def _find_end(self) -> float:
        if len(self.results) == len(self._nodes):
            return -math.inf
        hellos = [greeting.hello for greeting in self.find_greetings().values()]
        may_have_mirror = any(hello.mirror.pair for hello in hellos) or not any(map(knows_role, hellos))
        awaits_peer = may_have_mirror and len({hello.cluster for hello in hellos}) == 1
        return self._answered_at + min(MIRROR_GRACE_S if awaits_peer else GRACE_S, self._timeout / 2)

    def _ask(
        self, node: Node, greet: Callable[[Node], Greeting], on_greeting: Callable[[Node, Greeting], object]
    ) -> None:
        try:
            greeting = self.results[node] = greet(node)
            self._answered_at = min(self._answered_at, now())
            on_greeting(node, greeting)
        except Error as error:
            self.results.setdefault(node, error)
        finally:
            changed, self._changed = self._changed, Flag()
            changed.set()
