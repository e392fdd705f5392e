"""The node's settings.

Open `settings.py` first: it declares every setting. `sources.py` collects values from flags, `P2PMODS_*` variables
and config.toml, in that order of precedence. `load.py` fills in the rest from `go env` and defaults to build the
`Config`, and `go_upstream.py` derives the upstream from GOPROXY.

`network_policy.py` decides what the node may use the network for.
"""
