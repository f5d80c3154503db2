"""The how-to page, metrics and signals."""

import os
import re
import select
import shlex
import subprocess
import sys
from pathlib import Path

from resp import Refusal
from servers import ENV, HOST, KVREDIS, PATIENT
from support import TIMEOUT_S, run, until

PAGE = Path(__file__).parents[3] / "docs/how-to/redis.md"
# The demo has a shell only in the foreground of a terminal.
IN_FOREGROUND = """
import fcntl, os, sys, termios
os.setsid()
fcntl.ioctl(0, termios.TIOCSCTTY, 0)
os.execv(sys.argv[1], sys.argv[1:])
"""


def test_the_how_to_page_matches_the_demo(stack, tmp_path):
    command = [KVREDIS, "--demo", KVREDIS.with_name("kvctl"), "--listen", f"{HOST}:0", "--reply-timeout", PATIENT]
    command += ["--", "--base-port", "0", "--no-console"]
    # The shell must not write to the developer's history.
    env = ENV | {"TERM": "dumb", "XDG_STATE_HOME": str(tmp_path)}
    terminal, device = os.openpty()
    stack.callback(os.close, terminal)
    demo = subprocess.Popen([sys.executable, "-c", IN_FOREGROUND, *command], stdin=device, stdout=device, env=env)
    stack.callback(stack.enter_context(demo).terminate)
    os.close(device)

    def read_to_prompt():
        output = b""
        while not output.endswith(b"synod> "):
            assert select.select([terminal], [], [], TIMEOUT_S)[0] and demo.poll() is None, output
            output += os.read(terminal, 4096)
        return output.decode().replace("\r", "").removesuffix("synod> ")

    def shell(line):
        os.write(terminal, f"{line}\n".encode())
        return read_to_prompt().removeprefix(f"{line}\n")

    redis_cli = re.search(r"redis-cli -h \S+ -p \d+", read_to_prompt())[0].split()
    blocks = "".join(re.findall(r"```console\n(.*?)```", PAGE.read_text(), re.DOTALL))
    _, *steps = re.split(r"^(\$ redis-cli|synod>) (.*)\n", blocks, flags=re.MULTILINE)
    assert steps
    for prompt, line, shown in zip(steps[::3], steps[1::3], steps[2::3], strict=True):
        printed = shell(line) if prompt == "synod>" else run(*redis_cli, "--no-raw", *shlex.split(line))
        assert printed == shown or not shown, line
    os.write(terminal, b"exit\n")
    assert demo.wait(TIMEOUT_S) == 0


def test_metrics_count_connections_commands_and_errors(start):
    gateway = start(max_connections=1)
    client = gateway.connect()
    assert [client("SET a x"), client("APPEND a x"), client("SELECT x")] == ["OK", 2, Refusal("ERR")]
    assert gateway.connect().read() == Refusal("ERR", "max number of clients")
    names = ['commands_total{command="set"}', 'errors_total{code="ERR"}', "rounds_total", "rejected_connections_total"]
    assert [gateway.metric(name) for name in [*names, "connections"]] == [1] * 5
    client.close()
    until(lambda: gateway.metric("connections") == 0)
    assert gateway.page("/livez") and gateway.page("/readyz")


def test_sigterm_lets_a_running_command_finish(gateway, client, shared):
    idle = gateway.connect()
    assert idle("SET a 1") == "OK" and client("PING") == "PONG"
    shared.pause(1)
    try:
        client.send("INCR a")
        until(lambda: gateway.metric('commands_total{command="incr"}'))
        gateway.process.terminate()
        assert idle.ends()
    finally:
        shared.resume(1)
    assert client.read() == 2 and client.ends()
    assert gateway.process.wait(TIMEOUT_S) == 0


def test_info_counts_keys_and_says_whether_the_cluster_answers(start, shared):
    gateway = start("--timeout", "1s", sweep_interval="50ms", reply_timeout="1s")
    until(lambda: gateway.metric("cluster_up") == 1)
    until(lambda: gateway.connect().pipeline("SET a 1", "SET b 1 EX 9999", "SELECT 3", "SET c 1") == ["OK"] * 4)
    info = lambda: str(gateway.connect()("INFO"))  # noqa: E731
    until(lambda: re.search(r"db0:keys=2,expires=1,avg_ttl=9\d{6}\\r\\ndb3:keys=1,expires=0", info()))
    shared.pause(1)
    try:
        until(lambda: gateway.metric("cluster_up") == 0 and "synod_cluster_up:0" in info())
    finally:
        shared.resume(1)
    until(lambda: "synod_cluster_up:1" in info())


def test_a_password_that_nothing_checks_can_only_select_a_root(start, root):
    client = start(user_root=f"shop={root}/shop").connect()
    assert client("SET a 1") == "OK"
    unchecked = Refusal("ERR", "without any password configured")
    assert client.pipeline("AUTH x", ("AUTH", ""), "AUTH default x", "HELLO 3 AUTH default x") == [unchecked] * 4
    for password in ["correct horse", "k\u00e4se", b"\xff"]:
        assert client.pipeline(("AUTH", "shop", password), "GET a") == ["OK", None]


def test_a_root_must_not_lie_among_the_keys_of_another():
    refused = subprocess.run(
        [KVREDIS, "--root=app", "--user-root=shop=app/1"], env=ENV, capture_output=True, check=False
    )
    assert refused.returncode == 2 and b"lies among the keys" in refused.stderr
