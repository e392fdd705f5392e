"""A node's settings, and the small files that commands keep in the data directory.

Open `settings.py` first: it declares every setting. `sources.py` collects values from flags, `P2PMODS_*` variables
and config.toml, in that order of precedence. `values.py` parses them, and `load.py` fills in the rest from `go env`
and defaults to build the `Config`.

`privacy.py` decides which module paths are private. It builds on `private_lists.py` and `pattern_normalization.py`,
and for paths shared within a team on `team_paths.py` and `team_patterns.py`. `unchecked_paths.py` has the paths that
were used with GOSUMDB=off.

`network_policy.py` decides what the node may use the network for.

`data_directory.py` creates the data directory, and `secret_files.py` writes files that only their owner can read.
Most other modules each read or write one file in that directory. `policy/` decides whether a version may be used.
"""

from p2pmods.config.load import default_data, load_config
from p2pmods.config.settings import Config
from p2pmods.config.values import Address, SwarmSetting

__all__ = ["Address", "Config", "SwarmSetting", "default_data", "load_config"]
