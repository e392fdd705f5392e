"""The `p2pmods` command line.

Start with `app.py`, which lists every command and its function. `main.py` is the entry point. The subpackages are:

- `commands/`: the flags, help and implementation of each command, imported only when it is used.
- `client/`: finding, starting and calling the node.
- `report/` and `terminal/`: turning the node's reports into text, and printing it.
- `go/`: running the `go` command.
- `installer/`: setting up a machine, repairing that setup and undoing it.
- `modules/`, `doctor/` and `demo/`: the parts of the larger commands.
"""
