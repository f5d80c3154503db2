#!/usr/bin/env python3
"""A stand-in for systemctl. It runs the commands of an installed unit as its user, but applies no sandboxing."""

import os
import re
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

verb, name = ([word for word in sys.argv[1:] if not word.startswith("-")] + [""])[:2]
pid_file = Path(f"/run/{name}.pid")


def is_active():
    return pid_file.exists() and Path("/proc", pid_file.read_text()).exists()


def execute(key, **env):
    paths = (Path(top, f"systemd/system/{name}.service") for top in ("/etc", "/lib"))
    unit = dict(re.findall(r"(?m)^(\w+)=(.*)", next(filter(Path.exists, paths)).read_text()))
    file = unit.get("EnvironmentFile")
    # A dash marks a file that may be missing.
    if file and (not file.startswith("-") or Path(file[1:]).exists()):
        text = Path(file.removeprefix("-")).read_text()
        env.update(word.split("=", 1) for word in shlex.split(text, comments=True))
    if state := unit.get("StateDirectory"):
        subprocess.run(["install", "-d", "-m700", "-o", unit["User"], f"/var/lib/{state}"], check=True)
    command = shlex.split(re.sub(r"\$(\w+)", lambda match: env.get(match[1], ""), unit.get(key, "true")))
    env["PATH"] = "/usr/local/bin:/usr/bin"
    options = {"user": unit["User"], "group": unit["User"], "cwd": unit["WorkingDirectory"], "env": env}
    with open(f"/run/{name}.log", "a") as log:
        return subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True, **options)


if verb in ("stop", "restart") and is_active():
    os.kill(int(pid_file.read_text()), signal.SIGTERM)
    deadline = time.monotonic() + 300
    while is_active():
        assert time.monotonic() < deadline
        time.sleep(0.1)
if verb in ("start", "restart") and not is_active():
    pid_file.write_text(str(execute("ExecStart").pid))
elif verb == "reload":
    sys.exit(execute("ExecReload", MAINPID=pid_file.read_text()).wait())
elif verb == "show":
    print(f"LoadState=loaded\nActiveState={'active' if is_active() else 'inactive'}")
elif verb == "is-active":
    sys.exit(0 if is_active() else 3)
elif verb in ("enable", "is-enabled"):
    os.execv("/bin/systemctl", ["systemctl", "--root=/", verb, name])
