"""The guest's disk. It is built in a chroot in stages, and a stage runs again only if its inputs change."""

from __future__ import annotations

import hashlib
import inspect
import re
import shutil
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

from simulations.bench.workspace import ROOT
from simulations.vm import debian, pod_image
from simulations.vm.host import run

if TYPE_CHECKING:
    from collections.abc import Callable

OLD_COMMIT: Final = "1c2a612"  # The release from which the guest upgrades.
_GUEST_PYTHON: Final = "3.13"
_FILES: Final = Path(__file__).with_name("files")
_SCRIPTS: Final = Path(__file__).with_name("scripts")
# Enough of Go to download modules, and to compile packages that do not import the standard library.
_GO_FILES: Final = (
    "VERSION",
    "go.env",
    "bin/go",
    "pkg/include",
    "pkg/tool/linux_amd64/asm",
    "pkg/tool/linux_amd64/compile",
    "src/go.mod",
    "src/unsafe",
)


class Image:
    """The guest's disk and kernel, with the commit that is checked out. Everything is kept in `directory`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.root = directory / "root"
        self.disk = directory / "disk"
        self.kernel = self.root / "vmlinuz"
        self.initrd = self.root / "boot/initrd"
        self.checkout = self.root / "srv/new/checkout"
        self.kubernetes = directory / "kubernetes/bin"
        self.ssh_key = directory / "key"
        self.commit = run("git", "-C", ROOT, "rev-parse", "--short", "HEAD").strip()

    def update(self) -> None:
        """Run the stages that are out of date. Raises BenchFailed."""
        lock = (ROOT / "requirements.lock").read_text()
        files = [file.read_text() for file in sorted(_FILES.rglob("*")) if file.is_file()]
        stages: dict[Callable[[], None], list[str]] = {
            self._install_debian: [inspect.getsource(debian)],
            self._install_tools: [OLD_COMMIT, run("go", "version"), lock, (_SCRIPTS / "tools.sh").read_text()],
            self._install_kubernetes: [],
            self._install_product: [self.commit, *files, (_SCRIPTS / "product.sh").read_text()],
        }
        recipe = hashlib.sha256()  # It accumulates, so that a change repeats the later stages too.
        for stage, inputs in stages.items():
            recipe.update(repr([inspect.getsource(stage), *inputs]).encode())
            name = stage.__name__.removeprefix("_install_")
            stamp = self.directory / f"{name}.recipe"
            if not stamp.exists() or stamp.read_text() != recipe.hexdigest():
                print(f"Building the image: {name}", flush=True)
                stamp.unlink(missing_ok=True)
                stage()
                stamp.write_text(recipe.hexdigest())

    def _install_debian(self) -> None:
        run("rm", "-rf", "--one-file-system", self.root, *self.directory.glob("*.recipe"))
        debian.install_debian(self.root)

    def _install_tools(self) -> None:
        """Install Go, an S3 server, the users, the dependencies and the old release."""
        go = self._empty_directory("usr/local/go")
        goroot = run("go", "env", "GOROOT").strip()
        run("env", "--chdir", goroot, "cp", "--recursive", "--dereference", "--parents", *_GO_FILES, go)

        seaweedfs = self.directory / "seaweedfs"
        if not seaweedfs.exists():
            run("micromamba", "create", "--yes", "--prefix", seaweedfs, "--channel", "conda-forge", "seaweedfs")
        shutil.copy(seaweedfs / "bin/weed", self.root / "srv/weed")

        constraints = self.directory / "constraints.txt"
        pins = re.findall(r"^[a-z][^\\\n]*", (ROOT / "requirements.lock").read_text(), re.MULTILINE)
        constraints.write_text("\n".join(pins))
        wheels = self._empty_directory("srv/wheels")
        for name, commit in (("old", OLD_COMMIT), ("new", "HEAD")):
            wheel = self._build_wheel(name, commit)
            _pip(
                "download",
                f"--dest={wheels}",
                f"--constraint={constraints}",
                f"--python-version={_GUEST_PYTHON}",
                "--only-binary=:all:",
                f"{wheel}[bucket]",
                "hatchling",
                "pip",
                "pytest",
            )
            (wheels / wheel.name).unlink()

        if not self.ssh_key.exists():
            run("ssh-keygen", "-t", "ed25519", "-N", "", "-C", "", "-f", self.ssh_key)
        shutil.copyfile(self.ssh_key.with_suffix(".pub"), self.root / "etc/ssh/authorized_keys")
        shutil.copyfile(self.directory / debian.CONTAINER_ARCHIVE, self.root / "srv/python.tar")
        self._run_script("tools.sh")

    def _install_kubernetes(self) -> None:
        """Install Kubernetes next to the disk, and copy the programs of a node into the guest."""
        packages = ("kubernetes-server=1.34", "kubernetes-node=1.34", "kubernetes-client=1.34", "etcd", "coredns")
        run("micromamba", "create", "--yes", "--prefix", self.kubernetes.parent, "--channel=conda-forge", *packages)
        for program in ("kubelet", "kube-proxy"):
            shutil.copy(self.kubernetes / program, self.root / "srv")

    def _install_product(self) -> None:
        """Install the commit under test and the configuration files, and write the disk."""
        self._build_wheel("new", "HEAD")
        run("cp", "--recursive", "--remove-destination", f"{_FILES}/.", self.root)
        self._run_script("product.sh")
        dockerfile = (self.checkout / "docs/deploy/Dockerfile").read_text()
        (self.root / "srv/pod.tar").write_bytes(pod_image.image_archive(dockerfile))
        self.disk.unlink(missing_ok=True)
        run("mke2fs", "-t", "ext4", "-O", "^has_journal,^metadata_csum", "-d", self.root, self.disk, "20G")

    def _build_wheel(self, name: str, commit: str) -> Path:
        """Check out `commit` in the guest's /srv/NAME/checkout, and build its wheel into /srv/NAME."""
        directory = self._empty_directory(f"srv/{name}")
        checkout = directory / "checkout"
        run("git", "init", checkout)
        run("git", "-C", checkout, "fetch", "--depth=1", ROOT, run("git", "-C", ROOT, "rev-parse", commit).strip())
        run("git", "-C", checkout, "checkout", "FETCH_HEAD")
        _pip("wheel", "--no-deps", f"--wheel-dir={directory}", checkout)
        return next(directory.glob("*.whl"))

    def _empty_directory(self, path: str) -> Path:
        directory = self.root / path
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        return directory

    def _run_script(self, name: str) -> None:
        """Run a script in the guest's file system, without a network."""
        shutil.copyfile(_SCRIPTS / name, self.root / "srv" / name)
        environ = ["env", "--ignore-environment", "HOME=/root", "PATH=/usr/local/bin:/usr/sbin:/usr/bin"]
        run("unshare", "--net", "chroot", self.root, *environ, "bash", "-eu", f"/srv/{name}")


def _pip(*arguments: str | Path) -> None:
    run(sys.executable, "-m", "pip", "--quiet", *arguments)
