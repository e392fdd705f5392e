"""The guest's operating system: Debian, installed into a directory on the host."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.vm.host import run

if TYPE_CHECKING:
    from pathlib import Path

RELEASE: Final = "trixie"
# The system is archived once it has these packages, to stand in for the Python images that the Dockerfile names.
CONTAINER_PACKAGES: Final = "ca-certificates git openssh-client passwd python-is-python3 python3-venv tini"
MACHINE_PACKAGES: Final = (
    "linux-image-cloud-amd64 tiny-initramfs systemd-sysv udev dbus dbus-user-session libpam-systemd polkitd "
    "login sudo openssh-server iproute2 procps curl ufw bubblewrap pipx busybox-static "
    "docker.io docker-cli docker-buildx docker-compose containernetworking-plugins"
)
CONTAINER_ARCHIVE: Final = "debian.tar"
_UNUSED_FILES: Final = ("/usr/share/doc/*", "/usr/share/info/*", "/usr/share/locale/*", "/usr/share/man/*")
_UNUSED_IN_CONTAINERS: Final = (
    "./etc/apt/sources.list",  # The Dockerfile's `apt-get` then succeeds without a mirror.
    "./etc/resolv.conf",
    # Docker imports files slowly under emulation.
    "./dev/*",
    "./var/cache/*/*",
    "./var/lib/apt/lists/*",
    "*perl*",
    "gconv",
    "git-core",
    "git-shell",
    "scalar",
)


def install_debian(root: Path) -> None:
    """Install the system into `root`, and save the containers' system next to it as CONTAINER_ARCHIVE."""
    mirrors = run("apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian").split()
    if not mirrors:
        raise BenchFailed("apt knows no Debian mirror\nhint: run `apt-get update`")
    excluded = [f"--exclude={pattern}" for pattern in _UNUSED_IN_CONTAINERS]
    archive = ["tar", "--create", "--one-file-system", "--file", str(root.with_name(CONTAINER_ARCHIVE)), *excluded]
    run(
        "mmdebstrap",
        "--variant=apt",
        f"--include={CONTAINER_PACKAGES}",
        "--dpkgopt=force-unsafe-io",
        *(f"--dpkgopt=path-exclude={pattern}" for pattern in _UNUSED_FILES),
        f'--customize-hook={shlex.join(archive)} --directory "$1" .',
        f'--customize-hook=chroot "$1" apt-get install --yes {MACHINE_PACKAGES}',
        RELEASE,
        root,
        f"deb {mirrors[0]} {RELEASE} main",
    )
