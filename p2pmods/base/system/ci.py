"""Tells a CI job from a person's terminal."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Mapping

CI_VARIABLE: Final = "CI"


def is_ci_job(environ: Mapping[str, str] | None = None) -> bool:
    """Return whether `environ`, or else this process's, is that of a CI job. Some systems set CI to their name."""
    value = (os.environ if environ is None else environ).get(CI_VARIABLE, "")
    return value.strip().lower() not in ("", "0", "false", "no", "off")
