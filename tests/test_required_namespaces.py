"""With `--require-namespaces`, no kind of skip lets a namespace test pass."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

SKIPS = {
    "marker": "@pytest.mark.skipif(True, reason='no nft')\ndef test(): pass",
    "call": "def test(): pytest.skip('no sshd')",
    "module": "pytest.skip('not root', allow_module_level=True)",
}


@pytest.mark.slow
def test_only_the_skipped_namespace_tests_fail(tmp_path: Path) -> None:
    (tmp_path / "tests/simulations").mkdir(parents=True)
    required = set()
    for kind, code in SKIPS.items():
        names = {f"tests/simulations/test_{kind}.py", f"tests/test_{kind}_namespaces.py"}
        required |= names
        for name in (*names, f"tests/test_other_{kind}.py"):
            (tmp_path / name).write_text(f"import pytest\n{code}\n")

    command = [sys.executable, "-m", "pytest", "-p", "tests.required_namespaces", "--continue-on-collection-errors"]
    environ = os.environ | {"PYTEST_ADDOPTS": "", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    environ["PYTHONPATH"] = str(Path(__file__).parents[1])
    done = subprocess.run(command, cwd=tmp_path, env=environ, capture_output=True, text=True, check=False)
    assert set(re.findall(r"^(?:FAILED|ERROR) (\S+\.py)", done.stdout, re.MULTILINE)) == required, done.stdout
