"""Install packages as `pip install` would, but with uv, which needs a fraction of the time.

Usage: `python .ci/install.py TARGET_PYTHON ARGUMENT…`, where `python` has pip and uv, and both accept the arguments.

uv does not read pip's configuration, so this script passes it on. pip does the work instead if the machine has a
setting that cannot be passed on, or if uv fails.
"""

import ast
import os
import subprocess
import sys

UV_VARIABLES = {"cert": "SSL_CERT_FILE", "find-links": "UV_FIND_LINKS", "index-url": "UV_DEFAULT_INDEX"}
# These affect neither which packages are installed nor where they come from.
IGNORED_SETTINGS = {"default-timeout", "disable-pip-version-check", "progress-bar", "root-user-action", "timeout"}


def read_pip_settings() -> dict[str, str]:
    """Return the settings that `pip install` gets from its configuration files and the environment."""
    lines = subprocess.check_output([sys.executable, "-m", "pip", "config", "list"], text=True).splitlines()
    settings = {}
    for section in ("global.", "install.", ":env:."):  # Each overrides the ones before it.
        for line in lines:
            if line.startswith(section):
                name, _, value = line.removeprefix(section).partition("=")
                settings[name] = ast.literal_eval(value)
    return {name: value for name, value in settings.items() if value and name not in IGNORED_SETTINGS}


def install_with_uv(target: str, arguments: list[str]) -> bool:
    """Return whether uv has installed the packages."""
    settings = read_pip_settings()
    if not settings.keys() <= UV_VARIABLES.keys():
        return False
    if "find-links" in settings:
        settings["find-links"] = ",".join(settings["find-links"].split())
    environ = os.environ | {UV_VARIABLES[name]: value for name, value in settings.items()}
    command = [sys.executable, "-m", "uv", "pip", "install", "--quiet", "--no-config", "--python", target]
    return subprocess.call([*command, *arguments], env=environ) == 0


def install_with_pip(target: str, arguments: list[str]) -> bool:
    """Return whether pip has installed the packages."""
    print("installing with pip instead of uv", flush=True)
    command = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "--python", target, "install"]
    return subprocess.call([*command, "--no-compile", *arguments]) == 0


if __name__ == "__main__":
    target, *arguments = sys.argv[1:]
    sys.exit(0 if install_with_uv(target, arguments) or install_with_pip(target, arguments) else 1)
