"""The test suite. Its folders mirror those of `p2pmods/`; `world.py` starts real nodes for the tests.

Bytecode caching is enabled regardless of the environment, because hundreds of tests start p2pmods in a new process.
"""

import os
import sys

sys.dont_write_bytecode = False
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
