"""The images that the guest's Kubernetes runs: the Dockerfile's last stage, and the sandbox of a pod.

Unpacking an image takes minutes under emulation. Their one layer therefore has only a marker, and the guest moves
the prepared files next to it. The part `compose` tests that the Dockerfile builds.
"""

from __future__ import annotations

import hashlib
import io
import json
import tarfile
from typing import Final

IMAGE: Final = "registry.corp.example/p2pmods:test"
_SANDBOX_IMAGE: Final = "registry.corp.example/pause:test"  # As in files/etc/kubernetes.
_BASE_PATH: Final = "/usr/sbin:/usr/bin"


def image_archive(dockerfile: str) -> bytes:
    """Return both images in the format of `docker save`."""
    layer = _tar({"marker": b""})
    rootfs = {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]}
    configs = {IMAGE: _last_stage(dockerfile), _SANDBOX_IMAGE: {"Entrypoint": ["/usr/bin/sleep", "infinity"]}}
    files = {"layer.tar": layer}
    manifest = []
    for number, (name, config) in enumerate(configs.items()):
        image = {"architecture": "amd64", "os": "linux", "config": config, "rootfs": rootfs}
        files[f"{number}.json"] = json.dumps(image).encode()
        manifest.append({"Config": f"{number}.json", "RepoTags": [name], "Layers": ["layer.tar"]})
    return _tar({**files, "manifest.json": json.dumps(manifest).encode()})


def _last_stage(dockerfile: str) -> dict[str, object]:
    lines = dockerfile.rpartition("\nFROM ")[2].replace("\\\n", "").splitlines()
    instructions = dict(line.split(" ", 1) for line in lines if " " in line)
    return {
        "Env": instructions["ENV"].replace("$PATH", _BASE_PATH).split(),
        "User": instructions["USER"],
        "WorkingDir": instructions["WORKDIR"],
        "Volumes": {instructions["VOLUME"]: {}},
        "Entrypoint": json.loads(instructions["ENTRYPOINT"]),
        "Cmd": json.loads(instructions["CMD"]),
    }


def _tar(files: dict[str, bytes]) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()
