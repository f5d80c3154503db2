"""Paths, commands and waits that all deployment tests use."""

import json
import os
import subprocess
import time
import tomllib
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BIN = Path(os.environ["BIN"])
PACKAGES = Path(os.environ["PACKAGES"])
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
CHART = PACKAGES / f"synod-{VERSION}.tgz"
# The operator's word that the pods' network is trusted: as values, and as a flag that also names the clients.
MODES_OFF = "config.tls.peers=off,config.tls.clients=off,config.tls.http=off"
CLIENTS = "networkPolicy.from[0].podSelector.matchLabels.app=shop"
PLAIN = f"--set={MODES_OFF},{CLIENTS}"


def run(*command, fails=False, **options):
    """Returns the output of a command, with its messages if it is expected to fail."""
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=7200, **options)
    assert bool(done.returncode) == fails, f"{command}\n{done.stdout[-5000:]}\n{done.stderr[-3000:]}"
    return done.stdout + done.stderr if fails else done.stdout.strip()


def wait(condition):
    """Repeats a function until it returns a true value."""
    deadline = time.monotonic() + 300
    while time.monotonic() < deadline:
        try:
            if value := condition():
                return value
        except (AssertionError, OSError) as error:
            value = error
        time.sleep(1)
    raise TimeoutError(value)


def get(*name: str) -> dict:
    """Returns an object of Kubernetes."""
    return json.loads(run("kubectl", "get", "--output=json", *name))


def write_and_read(*kvctl):
    run(*kvctl, "health", "--wait")
    run(*kvctl, "put", "greeting", "hello")
    assert run(*kvctl, "get", "greeting") == "hello"


def needrestart_may_restart(host: list[str]) -> list[str]:
    """Evaluates Synod's file as needrestart does, and returns those of three units that it may restart."""
    script = r"""
        my %nrconf = (override_rc => {qr(^dbus) => 0});
        eval `cat /etc/needrestart/conf.d/synod.conf`; die $@ if $@;
        for my $unit (@ARGV) {
            print "$unit\n" unless grep { $unit =~ /$_/ && !$nrconf{override_rc}{$_} } keys %{$nrconf{override_rc}};
        }"""
    return run(*host, "perl", "-e", script, "dbus.service", "kvserver.service", "kvmon.service").split()
