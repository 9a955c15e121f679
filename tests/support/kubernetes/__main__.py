"""Runs pytest against a new control plane: ``python -m tests.support.kubernetes ARGUMENTS``.

Everything runs in private network, mount and PID namespaces, so no real cluster can be reached and
no process is left behind. The logs are kept if a test fails.
"""

import json
import os
import secrets
import shutil
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from tempfile import mkdtemp

from kvorum.server.environment import ERROR_FILE_VARIABLE
from tests.support.kubernetes import api
from tests.support.requirements import KUBERNETES_PROGRAMS, KUBERNETES_STATE, missing
from tests.support.waiting import wait_for

PYTEST = (sys.executable, "-m", "pytest", *sys.argv[1:])
NETWORK = """
ip link set lo up
ip address add 10.244.0.1/16 dev lo
printf 'nameserver 127.0.0.1\nsearch cluster.local\noptions ndots:5\n' > resolv.conf
mount -n --bind resolv.conf /etc/resolv.conf
mkdir logs memory
mount -n -t tmpfs -o size=8g tmpfs memory
openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out ca.crt \
    -subj /CN=test -addext subjectAltName=IP:127.0.0.1 2> logs/openssl
"""
ETCD = "etcd --data-dir memory/etcd"
API_SERVER = """kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1
    --advertise-address 10.244.0.1 --service-cluster-ip-range 10.96.0.0/16
    --tls-cert-file ca.crt --tls-private-key-file key.pem --token-auth-file tokens.csv
    --authorization-mode RBAC --service-account-issuer test --service-account-key-file key.pem
    --service-account-signing-key-file key.pem --enable-admission-plugins PodNodeSelector
    --disable-admission-plugins TaintNodesByCondition"""
AS_CLIENT = "--kubeconfig kubeconfig --leader-elect=false --secure-port 0"
CONTROLLERS = f"""kube-controller-manager {AS_CLIENT} --controllers *,-node-lifecycle-controller
    --root-ca-file ca.crt --flex-volume-plugin-dir plugins"""
SCHEDULER = f"kube-scheduler {AS_CLIENT}"


def enter_namespaces() -> int:
    state = mkdtemp(prefix="kvorum-kubernetes-")
    # Pass on no credentials and no proxy settings.
    kept = ("KVORUM_TEST_", "KVORUM_REQUIRE", "PYTHONPATH", "PYTHONUNBUFFERED", "LANG", "TERM")
    environment = {name: text for name, text in os.environ.items() if name.startswith(kept)} | {
        "PATH": f"{Path(sys.executable).parent}:{KUBERNETES_PROGRAMS}:{os.environ['PATH']}",
        "HOME": state,
        "KUBECONFIG": f"{state}/kubeconfig",
        KUBERNETES_STATE: state,
    }
    unshare = ("unshare", "--net", "--mount", "--pid", "--kill-child", "--mount-proc")
    code = subprocess.call([*unshare, sys.executable, *sys.orig_argv[1:]], env=environment)
    if code:
        sys.stderr.write(f"The logs of Kubernetes and of the pods are in {state}/logs\n")
    else:
        shutil.rmtree(state)
    return code


def write_credentials() -> None:
    token = secrets.token_hex()
    (api.state() / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    cluster = {"server": api.SERVER, "certificate-authority": "ca.crt"}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "test",
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
    }
    (api.state() / "kubeconfig").write_text(json.dumps(config))


def run_with_control_plane() -> int:
    state, processes = api.state(), {}
    subprocess.run(["sh", "-ec", NETWORK], cwd=state, check=True)
    write_credentials()

    def start(name: str, command: list[str], folder: Path = state) -> None:
        with (state / "logs" / name).open("w") as log:
            processes[name] = subprocess.Popen(command, cwd=folder, stdout=log, stderr=log)

    def responds(path: str) -> bool:
        for name, process in processes.items():
            assert process.poll() is None, f"{name} has exited"
        time.sleep(0.3)
        with suppress(OSError), api.open_request(path):
            return True
        return False

    errors = state / "logs" / "internal-errors"
    os.environ[ERROR_FILE_VARIABLE] = str(errors)
    start("etcd", ETCD.split())
    start("api-server", API_SERVER.split())
    wait_for("the API server", lambda: responds("/readyz"), 120)
    start("controllers", CONTROLLERS.split())
    start("scheduler", SCHEDULER.split())
    start("kubelet", [sys.executable, "-m", "tests.support.kubernetes.kubelet"], Path.cwd())
    code = subprocess.call(PYTEST)
    assert not errors.exists(), f"a node had an internal error:\n{errors.read_text()}"
    return code


if __name__ == "__main__":
    if KUBERNETES_STATE in os.environ and os.getpid() == 1:
        sys.exit(run_with_control_plane())
    # Without a control plane, pytest reports the missing requirement.
    cannot_run = missing("namespaces") or missing("kubernetes")
    sys.exit(subprocess.call(PYTEST) if cannot_run else enter_namespaces())
