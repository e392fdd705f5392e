"""A node's settings, its privacy rules, and the state files that commands keep in the data directory.

Each folder imports only from those below it:

- `privacy/` decides where a module path may be sent.
- `settings/` declares and loads the node's settings.
- `state/` reads and writes the saved files.
- `values/` parses the values that all three use.
- `policy/` decides whether a version may be used.
"""

from p2pmods.config.settings.load import default_data, load_config
from p2pmods.config.settings.settings import Config
from p2pmods.config.values.values import Address, SwarmSetting

__all__ = ["Address", "Config", "SwarmSetting", "default_data", "load_config"]
