"""Releases the snapshots of scans. A failure is no error: the cluster drops a snapshot after about a minute."""

import _thread
import sys
from contextlib import suppress
from dataclasses import replace

from ._blocking import run
from ._calls import Caller
from ._clock import now
from ._errors import Error
from ._threads import may_block
from ._transport import Transport
from .generated import synod_pb2 as pb

# Maximum time for which releases delay the end of a scan, or of a client.
TIMEOUT_S = 1.0


async def release(caller: Caller, token: bytes) -> None:
    """If the client is closed meanwhile, the token stays for `release_all`."""
    transport = caller.transport
    await _send(replace(caller, timeout=min(TIMEOUT_S, caller.timeout)), token)
    if not transport.closed.is_set():
        transport.snapshots.discard(token)


def release_in_background(transport: Transport, token: bytes) -> None:
    """Neither blocks nor raises, so a finalizer may call it on any thread."""
    if sys.is_finalizing() or transport.is_forked() or transport.closed.is_set():
        return
    # `Thread.start` would wait for the new thread, which may need a lock that the interrupted code holds.
    with suppress(RuntimeError):
        _thread.start_new_thread(lambda: run(release(Caller(transport, TIMEOUT_S), token)), ())


def release_all(transport: Transport) -> None:
    """Releases the snapshots of a closed client. Its program may end before a release in the background does."""
    if not transport.snapshots or transport.is_forked() or not may_block():
        return
    deadline = now() + TIMEOUT_S
    spare = transport.reopen()
    try:
        for token in transport.snapshots.copy():
            transport.snapshots.discard(token)
            if (left := deadline - now()) > 0:
                run(_send(Caller(spare, left), token))
    finally:
        spare.close()


async def _send(caller: Caller, token: bytes) -> None:
    with suppress(Error):
        await caller.read("ReleaseScan", pb.ReleaseScanRequest(snapshot=token), pb.ReleaseScanResponse)
