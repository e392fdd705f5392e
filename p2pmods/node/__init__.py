"""Builds a node from its settings and runs it.

Start with `running.py`, from start to stop; `assembly.py` connects all parts, and `swarms.py` those of the meshes.
"""

from p2pmods.config.secret_files import NODE_FILE
from p2pmods.node.node import Node
from p2pmods.node.running import run_node

__all__ = ["NODE_FILE", "Node", "run_node"]
