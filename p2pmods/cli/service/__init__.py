"""Run the node as a per-user service of the operating system.

Start with `managers.py`, which installs the service in systemd, launchd or Task Scheduler. `settings.py` saves the
flags and environment that the service runs with, and `systemd_unit.py` finds the systemd unit that runs a given
process. The commands themselves are in `cli/commands/service.py`.
"""
