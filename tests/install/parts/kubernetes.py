"""Runs the pods of the manifests, and two pods on one volume, under a real kubelet.

There is no scheduler and no controller manager, so this creates the pods and binds the claim.
"""

import json
import os
import re
import signal
import ssl
import sys
import time
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import sidecars

IMAGE, DRIVER, SIZE = sys.argv[1], "csi.ministry", 64 << 20
OURS = "/api/v1/namespaces/ministry"
VOLUME = Path("/mnt/other/kubernetes/standard/pvc-1")
TLS = ssl.create_default_context(cafile="server.crt")
# A call can fail while the mount restarts, so each number is repeated until it is written.
COUNTER = """trap exit TERM; n=0
while sleep 0.5; do cat /data/secret && echo $((n + 1)) >>/data/$0 && n=$((n + 1)); done"""


def api(path, body=None, method=None):
    data = body and (body if isinstance(body, str) else json.dumps(body)).encode()
    headers = {"Authorization": "Bearer token", "Content-Type": "application/yaml"}
    address = f"https://127.0.0.1:6443{path}?fieldValidation=Strict"
    try:
        return json.load(urlopen(Request(address, data, headers, method=method), context=TLS))
    except HTTPError as error:
        raise OSError(error.read()) from None


def until(what, look):
    print("==", what)
    deadline, last = time.monotonic() + 180, None
    while time.monotonic() < deadline:
        try:
            if found := look():
                return found
        except (OSError, LookupError) as error:
            last = error
        # Sleep: the pause between two looks.
        time.sleep(1)
    events = [event["message"] for event in api(f"{OURS}/events")["items"]]
    logs = [log.read_text()[-1000:] for log in Path("/var/log/pods").glob("*/*/*.log")]
    sys.exit("\n".join([*events, *logs, f"timed out: {last}"]))


def create(plural, name, **fields):
    return api(f"{OURS}/{plural}", {"metadata": {"name": name}, **fields})


def apply(text):
    version, kind = (re.search(f"^{of}: (.*)", text, re.MULTILINE)[1] for of in ("apiVersion", "kind"))
    path = "/api/v1" if version == "v1" else f"/apis/{version}"
    of = next(of for of in api(path)["resources"] if of["kind"] == kind and "/" not in of["name"])
    return api(f"{path}{'/namespaces/ministry' * of['namespaced']}/{of['name']}", text)


def start(name, spec):
    containers = [of for of in spec["containers"] if of["image"] == IMAGE]
    spec = spec | {"nodeName": "guest", "hostNetwork": True, "containers": containers}
    create("pods", name, spec=spec | {"dnsPolicy": "Default"})
    until(f"{name} runs", lambda: api(f"{OURS}/pods/{name}")["status"]["phase"] == "Running")


def delete(name):
    api(f"{OURS}/pods/{name}", method="DELETE")
    until(f"{name} is gone", lambda: name not in pods())


def pods():
    return {pod["metadata"]["name"]: pod for pod in api(f"{OURS}/pods")["items"]}


def provision():
    # The path in the pod's folder is too long for a socket.
    sockets = "*/volumes/*/sockets/csi.sock"
    found = until("the controller listens", lambda: list(Path("/var/lib/kubelet/pods").glob(sockets)))
    os.symlink(found[0], "/run/controller")
    assert b"standard/pvc-1" in sidecars.create_volume("/run/controller", "pvc-1", SIZE, "standard")
    common = {"accessModes": ["ReadWriteMany"], "storageClassName": "ministry"}
    size = {"storage": str(SIZE)}
    wanted = common | {"volumeName": "pvc-1", "resources": {"requests": size}}
    claim = create("persistentvolumeclaims", "data", spec=wanted)
    spec = common | {
        "capacity": size,
        "claimRef": {key: claim["metadata"][key] for key in ("name", "namespace", "uid")},
        "csi": {"driver": DRIVER, "volumeHandle": "standard/pvc-1"},
    }
    api("/api/v1/persistentvolumes", {"metadata": {"name": "pvc-1"}, "spec": spec})
    api(f"{OURS}/persistentvolumeclaims/data/status", claim | {"status": {"phase": "Bound"}}, "PUT")


def start_counter(name, user):
    container = {
        "name": "counter", "image": IMAGE, "command": ["sh", "-c", COUNTER, name],
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    start(name, {
        "containers": [container], "restartPolicy": "Never",
        "securityContext": {"runAsUser": user, "runAsGroup": user, "fsGroup": 2000},
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
    })


def counted(name):
    return [int(word) for word in (VOLUME / name).read_text().split()]


def both_go_on():
    before = until("both have written", lambda: {of: counted(of)[-1] for of in ("one", "two")})
    until("both go on", lambda: all(counted(of)[-1] > last + 2 for of, last in before.items()))


def mount_processes():
    """Returns the holder and its worker, from the mounter's control group."""
    uid = pods()["ministry-mounter"]["metadata"]["uid"]
    groups = Path("/sys/fs/cgroup/kubepods").glob(f"*/pod{uid}/*/cgroup.procs")
    ids = sorted(int(word) for group in groups for word in group.read_text().split())
    return [of for of in ids if b"csi:/standard" in Path(f"/proc/{of}/cmdline").read_bytes()]


def capacities():
    summary = json.load(urlopen("http://127.0.0.1:10255/stats/summary"))
    volumes = [volume for pod in summary["pods"] for volume in pod.get("volume", [])]
    return {volume["capacityBytes"] for volume in volumes if "pvcRef" in volume}


def main():
    until("the kubelet has registered", lambda: api("/api/v1/nodes/guest"))
    until("the classes exist", lambda: len(api("/apis/scheduling.k8s.io/v1/priorityclasses")["items"]) > 1)
    applied = [apply(text) for text in Path("manifests.yaml").read_text().split("\n---\n")]
    sets = [of for of in applied if of["apiVersion"] == "apps/v1"]
    specs = {of["metadata"]["name"]: of["spec"]["template"]["spec"] for of in sets}
    for role in "operator", "client":
        files = {file.name: file.read_text() for file in Path(role).iterdir()}
        create("secrets", f"ministry-{role}", stringData=files)
    for name, spec in specs.items():
        assert not spec.get("hostPID")
        start(name, spec)
    registrar = sidecars.register(DRIVER, specs["ministry-node"]["containers"][1]["args"][1].split("=")[1])
    provision()
    # Only the pods' supplementary group may read it.
    (VOLUME / "secret").touch(0o640)
    os.chown(VOLUME / "secret", 0, 2000)
    start_counter("one", 1001)
    delete("ministry-node")
    start("ministry-node", specs["ministry-node"])
    start_counter("two", 1002)
    both_go_on()
    delete("ministry-node")
    both_go_on()
    start("ministry-node", specs["ministry-node"])
    for name in "one", "two":
        numbers = counted(name)
        assert numbers == list(range(1, len(numbers) + 1)) and (VOLUME / name).stat().st_gid == 2000
        assert [log.read_text() for log in Path("/var/log/pods").glob(f"*_{name}_*/*/*.log")] == [""]
    holder, worker = mount_processes()
    os.kill(worker, signal.SIGKILL)
    both_go_on()
    assert mount_processes()[0] == holder and mount_processes()[1] != worker
    until("the kubelet shows the quota", lambda: capacities() == {SIZE})
    delete("one")
    delete("two")
    until("the mount has ended", lambda: not mount_processes())
    assert "csi:/" not in Path("/proc/mounts").read_text()
    registrar.stop(0)


main()
