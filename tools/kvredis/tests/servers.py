"""Starts gateways and Valkey. `kvredis` is beside the `kvctl` that SYNOD_KVCTL names."""

import json
import os
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path

from mirrors import KVMIRROR
from resp import Connection
from support import TIMEOUT_S, until

KVREDIS = KVMIRROR.with_name("kvredis")
HOST = "127.0.0.1"
PATIENT = f"{TIMEOUT_S}s"
# The developer's variables may name a real cluster.
ENV = {name: value for name, value in os.environ.items() if not name.startswith(("KVCTL_", "KVSERVER_", "KVREDIS_"))}
ENV |= {"KVCTL_CONFIG": os.devnull, "KVCTL_TIMEOUT": PATIENT}


@dataclass
class Gateway:
    process: subprocess.Popen[bytes]
    port: int
    http_address: str

    def connect(self) -> Connection:
        return Connection(socket.create_connection((HOST, self.port)))

    def get(self, path: str) -> tuple[int, str]:
        with closing(HTTPConnection(self.http_address, timeout=TIMEOUT_S)) as http:
            http.request("GET", path)
            response = http.getresponse()
            return response.status, response.read().decode()

    def page(self, path: str) -> str:
        status, text = self.get(path)
        assert status == 200
        return text

    def metric(self, name: str) -> float:
        samples = dict(line.rsplit(" ", 1) for line in self.page("/metrics").splitlines())
        return float(samples.get(f"kvredis_{name}", 0))


@contextmanager
def start_gateway(endpoints: list[str], *arguments: str, **options: object) -> Iterator[Gateway]:
    """Each option becomes a flag. Without them, no time limit depends on the machine's speed. `None` omits a flag."""
    defaults = {"listen": f"{HOST}:0", "metrics": f"{HOST}:0", "reply_timeout": PATIENT, "script_time": PATIENT}
    chosen = {name: value for name, value in (defaults | options).items() if value is not None}
    flags = [f"--{name.replace('_', '-')}={value}" for name, value in chosen.items()]
    command = [str(KVREDIS), "-o", "json", "-e", ",".join(endpoints), *flags, *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=ENV) as process:
        try:
            line = process.stdout and process.stdout.readline()
            assert line, "the gateway didn't start"
            addresses = json.loads(line)
            yield Gateway(process, int(addresses["listen"].rpartition(":")[2]), addresses["metrics"])
        finally:
            process.kill()


@contextmanager
def reserve_port() -> Iterator[int]:
    """A server may listen at this port, but the system gives it to nobody who asks for a free one."""
    with socket.socket() as reservation:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind((HOST, 0))
        yield reservation.getsockname()[1]


@contextmanager
def start_valkey(*arguments: str) -> Iterator[Connection]:
    """It listens only on a Unix socket, unless the arguments name a port."""
    with tempfile.TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX) as stream:
        path, log = f"{directory}/socket", Path(directory, "log")
        command = ["valkey-server", "--bind", HOST, "--port", "0", "--unixsocket", path, "--save", "", *arguments]
        with subprocess.Popen([*command, "--logfile", log], cwd=directory, start_new_session=True) as process:
            try:
                until(lambda: process.poll() is not None or stream.connect_ex(path) == 0)
                assert process.poll() is None, f"Valkey didn't start:\n{log.read_text()}"
                yield Connection(stream)
            finally:
                # A child may be writing to the directory.
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)
