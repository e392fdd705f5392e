"""The commands, grouped by task, and mostly one file per command.

A command is a function with click's decorators for its flags, and a row in the table in `cli/app.py`. Its help is the
row's summary followed by the function's docstring, which ends with an `Examples:` section. The function returns the
exit status, or None for 0. Other code may call it as an ordinary function.

A command's help and completion import its module, so import trio and the node inside the functions that need them.

`health/status.py` is a typical command that reads a report from the node, and `building/run.py` one that needs a
running node.
"""
