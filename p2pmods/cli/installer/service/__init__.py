"""Run the node as a per-user service of the operating system.

Start with `lifecycle.py`, which installs, restarts and removes the service. `managers.py` talks to systemd, launchd
or Task Scheduler, or starts a background process where there is none. `settings.py` saves the flags and environment
that the service runs with, `environment.py` chooses those variables, and `log_file.py` keeps the node's output.
`restarter.py` restarts a crashed node. A frozen one is killed by `watchdog.py`, which listens to `heartbeat.py`, or
by a command through `frozen_node.py`. `activation.py` tells commands about socket activation, and
`systemd_unit_lookup.py` finds the systemd unit that runs a given process. `lingering.py` keeps systemd running after
a logout. `fallback.py` runs the node if the manager refuses it, or if macOS keeps it from the LAN. The commands
themselves are in `cli/commands/lifecycle/`, where `node_process.py` applies the settings.
"""
