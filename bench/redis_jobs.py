"""The job queues of redis_gateway.py. Each function adds empty jobs, finishes them, and returns the seconds of both."""

import importlib
import json
import subprocess
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import Any


def bullmq(port: int, jobs: int, workers: int) -> list[float]:
    script = Path(__file__).with_name("redis_bullmq.cjs")
    return list(json.loads(subprocess.check_output(["node", str(script), str(port), str(jobs), str(workers)])))


def rq(port: int, jobs: int, workers: int) -> list[float]:
    queue = _rq_queue(port)
    with ProcessPoolExecutor(workers) as pool:
        # This starts the processes.
        list(pool.map(time.sleep, [0.2] * workers))
        began = time.time()
        list(pool.map(_rq_add, [port] * workers, [(jobs + index) // workers for index in range(workers)]))
        added = time.time()
        list(pool.map(_rq_work, [port] * workers))
    finished = queue.job_class.fetch_many(queue.finished_job_registry.get_job_ids(), queue.connection)
    assert len(finished) == jobs, "some jobs haven't finished"
    # A worker takes a while to stop, so the last job ends the time.
    return [added - began, max(job.ended_at.timestamp() for job in finished) - added]


def _rq_queue(port: int) -> Any:
    """Only this load needs the packages."""
    connection = importlib.import_module("redis").Redis("127.0.0.1", port)
    return importlib.import_module("rq").Queue(connection=connection)


def _rq_add(port: int, jobs: int) -> None:
    queue = _rq_queue(port)
    for _ in range(jobs):
        queue.enqueue("builtins.int")


def _rq_work(port: int) -> None:
    queue = _rq_queue(port)
    worker = importlib.import_module("rq").SimpleWorker([queue], connection=queue.connection)
    worker.work(burst=True, logging_level="ERROR")
