"""A producer and a worker for RQ."""

from common import ROLE, URL, execute, produce, record
from redis import Redis
from rq import Queue, Retry, SimpleWorker

queue = Queue("jobs", connection=Redis.from_url(URL))

if ROLE == "produce":
    # RQ retries an abandoned job a minute after its timeout.
    produce(lambda name: queue.enqueue(execute, name, retry=Retry(max=10), job_timeout=10))
else:
    # An idle worker wakes up for maintenance 15 seconds before its time to live ends.
    worker = SimpleWorker([queue], connection=queue.connection, maintenance_interval=10, worker_ttl=20)
    record("started", ROLE)
    worker.work(logging_level="WARNING")
