"""Finds a node for the calls that have failed slowly. Each further node that is silent or cut off would cost seconds.

The nodes are greeted in turn, but a silent one delays the next only by a head start. So one greeting usually suffices,
and a client that is short of CPU time doesn't connect to all endpoints.
"""

import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from ._clock import now
from ._errors import Error
from ._identity import knows_leader
from ._routes import HEAD_START_S, Node
from ._threads import Flag, try_start
from .generated import synod_pb2 as pb

# Maximum wait for a node that knows a leader, once all are greeted and another one has answered.
GRACE_S = 0.15


class Search:
    """A search for a node that answers the client, and knows the leader of one of its groups (P24)."""

    def __init__(self, nodes: list[Node]) -> None:
        self.began = now()
        self._nodes = nodes
        self._connected: set[Node] = set()
        self._answered: set[Node] = set()
        self._ended: set[Node] = set()
        self._grace_end = math.inf

    def run(self, greet: Callable[[Node], pb.Hello]) -> None:
        for node in self._nodes:
            ended = Flag()
            if self._connected or not try_start("synod-greeting", partial(self._ask, node, greet, ended)):
                break
            ended.wait(HEAD_START_S)
        self._grace_end = now() + GRACE_S

    def is_over(self) -> bool:
        if self._connected or len(self._ended) == len(self._nodes):
            return True
        return bool(self._answered) and now() >= self._grace_end

    def rank(self, node: Node) -> tuple[bool, bool]:
        """Nodes that know a leader come first, and then the others that have answered."""
        return node not in self._connected, node not in self._answered

    def _ask(self, node: Node, greet: Callable[[Node], pb.Hello], ended: Flag) -> None:
        with suppress(Error):
            if knows_leader(greet(node)):
                self._connected.add(node)
            self._answered.add(node)
        self._ended.add(node)
        ended.set()
