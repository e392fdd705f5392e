"""A node's settings, from flags, `P2PMODS_*` variables, config.toml, `go env` and defaults, in this order.

Open `settings.py` first: it has the table of all settings. `load.py` makes the `Config`.
"""

from p2pmods.config.load import default_data, load_config
from p2pmods.config.settings import Config
from p2pmods.config.values import Address, SwarmSetting

__all__ = ["Address", "Config", "SwarmSetting", "default_data", "load_config"]
