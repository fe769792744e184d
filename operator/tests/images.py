"""Writes an archive with the images of the test: images.py BUSYBOX MILLPOND OPERATOR > images.tar

millpond:new    the two programs
millpond:old    the same, but the server knows only the cluster version of the previous release
millpond:bad    a server that fails at its start
pause:test      the sandbox of each pod
"""

import hashlib
import io
import json
import re
import subprocess
import sys
import tarfile

SERVERS = {
    "new": 'exec /opt/millpond "$@"',
    "old": '[ "$1" != serve ] || set -- "$@" --simulate-previous-release\nexec /opt/millpond "$@"',
    "bad": 'echo "this image is broken" >&2; exit 1',
}
# The operator exits with 3 after each action. The kubelet would wait minutes before its restart.
OPERATOR = """#!/bin/sh
trap 'kill $!; wait; exit' TERM
while true; do
  /opt/millpond-operator &
  wait $!
  [ $? -eq 3 ] || exit 1
  echo "the operator has exited after an action"
done
"""


def output(*command):
    return subprocess.run(command, capture_output=True, text=True).stdout


def archive(files, links=()):
    """Returns a tar file with these executable files, and with links to busybox."""
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o755
            tar.addfile(entry, io.BytesIO(content))
        for name in links:
            entry = tarfile.TarInfo(name)
            entry.type, entry.linkname = tarfile.SYMTYPE, "busybox"
            tar.addfile(entry)
    return data.getvalue()


def read(path):
    with open(path, "rb") as file:
        return file.read()


def main(busybox, server, operator):
    applets = [f"bin/{name}" for name in output(busybox, "--list").split() if name != "busybox"]
    libraries = re.findall(r"(/\S+) \(", output("ldd", server, operator))
    programs = {"opt/millpond": read(server), "opt/millpond-operator": read(operator)}
    programs["bin/millpond-operator"] = OPERATOR.encode()
    files = {
        "shell": archive({"bin/busybox": read(busybox)}, applets),
        "programs": archive(programs | {path[1:]: read(path) for path in libraries}),
    }
    images = {"pause:test": ["shell"]}
    for tag, script in SERVERS.items():
        files[tag] = archive({"bin/millpond": f"#!/bin/sh\n{script}\n".encode()})
        images[f"millpond:{tag}"] = ["shell", "programs", tag]
    digests = {name: "sha256:" + hashlib.sha256(data).hexdigest() for name, data in files.items()}
    manifest = []
    for image, layers in images.items():
        config = {
            "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[output("uname", "-m").strip()],
            "os": "linux",
            "config": {"Env": ["PATH=/bin"], "Cmd": ["sleep", "2000000000"]},
            "rootfs": {"type": "layers", "diff_ids": [digests[layer] for layer in layers]},
        }
        files[f"{image}.json"] = json.dumps(config).encode()
        manifest.append({"Config": f"{image}.json", "RepoTags": [image], "Layers": layers})
    sys.stdout.buffer.write(archive(files | {"manifest.json": json.dumps(manifest).encode()}))


main(*sys.argv[1:])
