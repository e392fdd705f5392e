"""Run p2pmods with the checksum database in LAB_PUBLIC treated as the public one.

`python -m simulations.lab.public_sumdb_node …` takes the arguments of `p2pmods`. This lets a node with synthetic
modules join the public swarm. The lab's public swarm is isolated, because no packet leaves the lab.
"""

from __future__ import annotations

import os
from typing import Final

from p2pmods.cli.main import main
from p2pmods.go.gomod import gosumdb

PUBLIC_VARIABLE: Final = "LAB_PUBLIC"


def make_public(verifier_key: str) -> None:
    """Make this process treat the checksum database with this key as the public one."""
    if not hasattr(gosumdb, "PUBLIC_KEY"):
        raise AttributeError("cannot patch PUBLIC_KEY: it no longer exists")
    gosumdb.PUBLIC_KEY = verifier_key  # type: ignore[misc]


if __name__ == "__main__":
    make_public(os.environ[PUBLIC_VARIABLE])
    main()
