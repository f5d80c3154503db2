"""A producer and a worker for the stream broker of taskiq."""

import asyncio
import os
from contextlib import suppress
from pathlib import Path

from common import ROLE, URL, execute, produce, record
from redis.asyncio import Redis
from redis.asyncio.client import Pipeline
from taskiq.receiver import Receiver
from taskiq_redis import RedisStreamBroker, redis_broker

# Minimum idle time before a claim. The default of ten minutes would look like a stall.
IDLE_MS = 10_000

broker = RedisStreamBroker(URL, queue_name="jobs", idle_timeout=IDLE_MS)


class RecordingRedis(Redis):
    """Records the entries that the broker receives. It changes no command and no reply."""

    async def xreadgroup(self, *arguments, **options):
        streams = await super().xreadgroup(*arguments, **options)
        for _, entries in streams or ():
            record_entries("delivered", entries)
        return streams

    def pipeline(self):
        return RecordingPipeline(self.connection_pool, self.response_callbacks, transaction=True, shard_hint=None)


class RecordingPipeline(Pipeline):
    async def execute(self):
        """The broker's only pipeline takes a lock, calls XAUTOCLAIM and releases the lock."""
        replies = await super().execute()
        _cursor, entries, _deleted = replies[1]
        record_entries("claimed", entries)
        return replies


def record_entries(event, entries):
    for entry, _ in entries:
        record(event, f"{entry.decode()}/{broker.consumer_name}")


@broker.task
async def run_job(name):
    # The first job of a test crashes its worker, so another consumer must claim it.
    with suppress(FileExistsError):
        Path("crashed").touch(exist_ok=False)
        os._exit(1)
    execute(name)


@broker.task
async def do_nothing():
    pass


async def trigger_claims():
    """With any server, the broker claims abandoned entries only after it receives a new entry."""
    client = Redis.from_url(URL)
    while True:
        if await client.xpending_range(broker.queue_name, broker.consumer_group_name, "-", "+", 1, idle=IDLE_MS):
            await do_nothing.kiq()
        await asyncio.sleep(1)


async def work():
    receiver = Receiver(broker, max_async_tasks=4, run_startup=False)
    record("started", ROLE)
    await asyncio.gather(receiver.listen(asyncio.Event()), trigger_claims())


redis_broker.Redis = RecordingRedis
run = asyncio.new_event_loop().run_until_complete
run(broker.startup())
if ROLE == "produce":
    produce(lambda name: run(run_job.kiq(name)))
else:
    run(work())
