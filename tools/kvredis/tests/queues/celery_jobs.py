"""A producer and a worker for Celery."""

import os

from celery import Celery, signals
from common import ROLE, URL, execute, produce, record

app = Celery(broker=URL)
app.conf.update(
    task_acks_late=True,
    task_reject_on_worker_lost=True,
    # By default, an abandoned job waits for an hour.
    broker_transport_options={"visibility_timeout": 10, "unacked_restore_throttle": 1, "unacked_mutex_expire": 10},
)
task = app.task(execute)

if ROLE == "produce":
    produce(task.delay)
else:
    signals.worker_ready.connect(lambda **_: record("started", ROLE), weak=False)
    app.worker_main(["--quiet", "worker", "--concurrency=2", f"--hostname={os.getpid()}@test"])
