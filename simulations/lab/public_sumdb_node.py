"""`python -m simulations.lab.public_sumdb_node …` is `p2pmods …` where the checksum database LAB_PUBLIC is the
public one.

So a node can be in the public swarm with made-up modules. A lab has a public swarm of its own: no packet leaves it.
"""

from __future__ import annotations

import os
from typing import Final

from p2pmods.cli.main import main
from p2pmods.gomod import gosumdb

PUBLIC_VARIABLE: Final = "LAB_PUBLIC"


def make_public(verifier_key: str) -> None:
    """The database with this key is the public one from now on, in this process."""
    if not hasattr(gosumdb, "PUBLIC_KEY"):
        raise AttributeError("cannot patch PUBLIC_KEY: it no longer exists")
    gosumdb.PUBLIC_KEY = verifier_key  # type: ignore[misc]


if __name__ == "__main__":
    make_public(os.environ[PUBLIC_VARIABLE])
    main()
