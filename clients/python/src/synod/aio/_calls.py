"""Makes the shared retries wait on the event loop."""

import asyncio
import copy
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from dataclasses import dataclass, field, replace
from typing import Any

from google.protobuf.message import Message

from .. import _acknowledgements, _snapshots
from .._calls import Caller, Response, Write
from .._clock import now
from .._errors import Error, UnavailableError
from .._routes import Lane, Node, Route
from .._threads import Result, Signal
from ..generated import synod_pb2 as pb
from ._admission import Admission
from ._gather import Call, Gatherer
from ._news import News
from ._threads import in_thread, settle

# Maximum number of concurrent attempts that have a thread of their own, such as scans. More would only compete for
# the interpreter's lock.
_THREADS_MAX = 64
# Part of its timeout for which a call waits for a place. An attempt without enough time would end as unknown.
_PATIENCE = 0.75
# Maximum time until a pausing call notices that its client is closed. Only a throttled call pauses for longer.
_TICK_S = 0.5


class _Cleanup(asyncio.Task[Any]):
    """A task that ends within its timeout. `asyncio.run` cancels all tasks at its end, and then waits for them."""

    def cancel(self, msg: object = None) -> bool:
        return False


class _LoopState:
    """The state of a client on one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.admission = Admission(loop)
        self.gatherer = Gatherer(loop)
        # The loop keeps only weak references to tasks.
        self.cleanups: set[asyncio.Task[Any]] = set()
        self._queue: deque[tuple[Callable[[], object], asyncio.Future[Any], asyncio.TimerHandle]] = deque()
        self._threads = 0
        self.greetings: dict[Node, asyncio.Future[None]] = {}

    def offload(self, work: Callable[[], Result], deadline: float) -> asyncio.Future[Result]:
        result: asyncio.Future[Result] = self.loop.create_future()
        late = UnavailableError("TIMEOUT", f"the request waited behind {_THREADS_MAX} other large calls or scans")
        self._queue.append((work, result, self.loop.call_later(deadline - now(), settle, result, late)))
        self._start_queued()
        return result

    def _start_queued(self) -> None:
        while self._queue and self._threads < _THREADS_MAX:
            work, result, timer = self._queue.popleft()
            timer.cancel()
            if not result.done():
                self._start(work, result)

    def _start(self, work: Callable[[], object], result: asyncio.Future[Any]) -> None:
        def on_end(ended: asyncio.Future[object]) -> None:
            settle(result, ended.exception() or ended.result())
            self._threads -= 1
            self._start_queued()

        try:
            in_thread(work).add_done_callback(on_end)
            self._threads += 1
        except Error as error:
            settle(result, error)


@dataclass
class AsyncCaller(Caller):
    """A caller for tasks. Its copies with other timeouts share their batches and threads."""

    of_thread: threading.local = field(default_factory=threading.local)

    async def read(self, method: str, request: Message, response: type[Response]) -> Response:
        return await self._in_turn(lambda caller: Caller.read(caller, method, request, response))

    async def write(self, method: str, request: Write | pb.TxnRequest, response: type[Response]) -> Response:
        # The writes of a lock don't queue.
        if self.pin:
            return await super().write(method, request, response)
        return await self._in_turn(lambda caller: Caller.write(caller, method, request, response))

    async def sleep(self, seconds: float) -> None:
        end = now() + seconds
        while True:
            await asyncio.sleep(min(end - now(), _TICK_S))
            if now() >= end or self.transport.closed.is_set():
                return

    def make_signal(self) -> Signal:
        return News()

    async def offload(self, work: Callable[[], Result], deadline: float) -> Result:
        return await self._find_state().offload(work, deadline)

    async def acknowledge(self, deadline: float) -> None:
        if self.transport.replies.has_large():
            # The tasks that got their results together share one call.
            await asyncio.sleep(0)
            await super().acknowledge(deadline)

    async def finish(self, cleanup: Coroutine[Any, Any, Result]) -> Result:
        cleanups = self._find_state().cleanups
        task = _Cleanup(cleanup)
        cleanups.add(task)
        task.add_done_callback(cleanups.discard)
        result: Result = await asyncio.shield(task)
        return result

    async def close(self) -> None:
        """Lets the releases of locks end first."""
        try:
            if cleanups := self._find_state().cleanups:
                await asyncio.wait(cleanups)
        finally:
            self.transport.closed.set()
            await in_thread(self._close_transport)

    def _close_transport(self) -> None:
        _acknowledgements.close(self.transport)
        _snapshots.release_all(self.transport)

    async def _in_turn(self, call: Callable[[Caller], Coroutine[Any, Any, Result]]) -> Result:
        admission = self._find_state().admission
        place = admission.enter(self.timeout * _PATIENCE)
        try:
            if place.done():
                return await call(self)
            began = now()
            await place
            return await call(replace(self, timeout=self.timeout - min(now() - began, self.timeout * _PATIENCE)))
        finally:
            admission.leave(place)

    async def _greet(self, node: Node, lane: Lane, timeout: float, deadline: float) -> None:
        """Tasks that begin together share a greeting, and so also a batch."""
        await asyncio.sleep(0)
        greetings = self._find_state().greetings
        greeting = greetings.get(node)
        if not greeting:
            greeting = greetings[node] = in_thread(lambda: self.transport.greet(node, lane, timeout, deadline - now()))
            # asyncio would log an exception that no task is left to receive.
            greeting.add_done_callback(lambda _: greetings.pop(node).exception())
        await asyncio.wait([greeting], timeout=min(timeout, deadline - now()))
        if not greeting.done():
            raise UnavailableError("TIMEOUT", f"{node.address}: no answer in time")
        if error := greeting.exception():
            raise copy.copy(error)

    async def _attempt(
        self, route: Route, method: str, request: Message, response: type[Response], timeout: float, deadline: float
    ) -> Response:
        self.transport.check_open()
        size = request.ByteSize()
        if self._may_gather(method, size):
            state = self._find_state()
            call = Call(method.lower(), request, size, timeout, deadline, state.loop.create_future())
            state.gatherer.submit(self.transport, route.node, route.choose_lane(size), call)
            result: Response | None = await call.result
            if result is not None:
                return result

        def send() -> Response:
            return response.FromString(self._send(route, method, request.SerializeToString(), timeout, deadline))

        return await self.offload(send, deadline)

    def _find_state(self) -> _LoopState:
        """Test runners use one client on several loops in turn."""
        loop = asyncio.get_running_loop()
        state: _LoopState | None = getattr(self.of_thread, "state", None)
        if not state or state.loop is not loop:
            state = self.of_thread.state = _LoopState(loop)
        return state
