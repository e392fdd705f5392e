"""The `p2pmods` command line.

Start with `app.py`, which declares the commands with their flags and help; `command_groups.py` does the same for
command groups such as `swarm`. `main.py` is the entry point. The subpackages are:

- `commands/`: the implementation of each command, imported only when it runs.
- `client/`: finding, starting and calling the node.
- `report/` and `terminal/`: turning the node's reports into text, and printing it.
- `go/`: running the `go` command and changing its settings.
- `modules/`, `doctor/`, `service/` and `demo/`: the parts of the larger commands.
"""
