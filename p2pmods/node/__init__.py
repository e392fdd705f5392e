"""Builds a node from its settings and runs it.

Open `run.py` first: `run_node` owns a node from start to stop. `assembly.py` calls the `build_*.py` modules,
which construct the objects of one package each, and starts their tasks. `swarms.py` manages the swarms that the node
belongs to, with one `swarm_runner.py` for each. `limits.py` collects the limits of all components.
"""

from p2pmods.config.secret_files import NODE_FILE
from p2pmods.node.handle import Node
from p2pmods.node.run import run_node

__all__ = ["NODE_FILE", "Node", "run_node"]
