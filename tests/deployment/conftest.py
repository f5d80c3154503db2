"""Fixtures: background processes, private hosts, the image and Kubernetes. tests/scripts/deployment.sh runs the tests."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support import BIN, ROOT, run, wait

assert len(run("ip", "-oneline", "link", "show", "up").splitlines()) == 1, "run tests/scripts/deployment.sh"
os.environ.update(KVCTL_TIMEOUT="2m", no_proxy="*")

HOST_PATH = f"/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:{Path(sys.executable).parent}"
OVERLAYS = """
for name in etc opt usr var; do
  mkdir $name $name.work
  mount -t overlay -o lowerdir=/$name,upperdir=$name,workdir=$name.work overlay /$name
done
mount -t tmpfs run /run
mkdir -p /run/systemd/system
install "$0" /usr/local/sbin/systemctl
echo ready
exec sleep infinity
"""
API_SERVER = """kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=. --token-auth-file=tokens
  --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --endpoint-reconciler-type=none --authorization-mode=RBAC
  --service-account-issuer=test --service-account-key-file=key --service-account-signing-key-file=key"""
CONTROLLERS = """kube-controller-manager --kubeconfig=kubeconfig --leader-elect=false --secure-port=0
  --controllers=statefulset,deployment,replicaset,serviceaccount,disruption"""


@pytest.fixture
def start():
    """Starts processes that end with the test."""
    processes = []

    def start(*command, **options):
        processes.append(subprocess.Popen(list(map(str, command)), **options))
        return processes[-1]

    yield start
    for process in processes:
        process.kill()
        process.wait()


@pytest.fixture
def new_host(start, tmp_path):
    """Creates hosts with private system directories. A host is a command that runs its arguments there."""
    hosts = []

    def new_host():
        folder = tmp_path / f"host{len(hosts)}"
        folder.mkdir()
        systemctl = Path(__file__).with_name("systemctl.py")
        holder = start("unshare", "--mount", "sh", "-ec", OVERLAYS, systemctl, cwd=folder, stdout=subprocess.PIPE)
        assert holder.stdout.readline() == b"ready\n"
        hosts.append(["nsenter", f"--mount=/proc/{holder.pid}/ns/mnt", "env", f"PATH={HOST_PATH}"])
        return hosts[-1]

    yield new_host
    for host in hosts:
        run(*host, "sh", "-c", "systemctl stop kvmirror; systemctl stop kvmon; systemctl stop kvserver")
        print(run(*host, "sh", "-c", "tail /run/*.log || true"))


@pytest.fixture(scope="session")
def image(tmp_path_factory):
    """Builds and unpacks the image. The programs under test replace the stage that compiles."""
    folder = tmp_path_factory.mktemp("image")
    run("bash", "deploy/container/files.sh", BIN, folder / "build/image", cwd=ROOT)
    buildah = ["buildah", "--storage-driver=vfs", "--root", folder / "storage", "--runroot", folder / "run", "build"]
    (folder / "policy.json").write_text('{"default": [{"type": "insecureAcceptAnything"}]}')
    options = ["--isolation=chroot", "--signature-policy=policy.json", f"--build-context=build={folder}/build"]
    run(*buildah, *options, "--tag=oci:layout:synod", ROOT / "deploy/container", cwd=folder)
    run("umoci", "unpack", "--image=layout:synod", "bundle", cwd=folder)
    return folder / "bundle"


@pytest.fixture
def container(image, tmp_path):
    """Returns a command that runs its arguments in a copy of the image, by default as the image's user."""
    process = json.loads((image / "config.json").read_text())["process"]

    def container(name, files, env, user="{uid}:{gid}".format(**process["user"])):
        root = tmp_path / name
        if not root.exists():
            run("cp", "-al", image / "rootfs", root)
            (root / "proc").mkdir()
            run("mount", "-t", "proc", "proc", root / "proc")
        for path, text in files.items():
            (root / path[1:]).parent.mkdir(parents=True, exist_ok=True)
            (root / path[1:]).write_text(text)
        variables = [*process["env"], "KVCTL_TIMEOUT=2m", *(f"{key}={value}" for key, value in env.items())]
        return ["env", "-i", *variables, shutil.which("chroot"), f"--userspec={user}", root]

    return container


@pytest.fixture
def kubernetes(start, tmp_path, monkeypatch):
    """Starts the control plane that is first in PATH."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "kubeconfig"))
    run("openssl", "genrsa", "-out", "key")
    (tmp_path / "tokens").write_text("test,test,1,system:masters\n")
    start("etcd", stderr=subprocess.DEVNULL)
    wait(lambda: run("etcdctl", "put", "ready", "yes"))
    start(*API_SERVER.split(), stderr=subprocess.DEVNULL)
    run(*"kubectl config set-cluster t --server=https://127.0.0.1:6443 --certificate-authority=apiserver.crt".split())
    run(*"kubectl config set-credentials t --token=test".split())
    run(*"kubectl config set-context t --cluster=t --user=t".split())
    run(*"kubectl config use-context t".split())
    wait(lambda: run("kubectl", "get", "--raw=/readyz"))
    wait(lambda: run("kubectl", "label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted"))
    start(*CONTROLLERS.split(), stderr=subprocess.DEVNULL)
