"""Write to the terminal: messages, tables, numbers and progress.

Start with `output.py`, through which commands print their results. `progress.py` and `status_bar.py` show progress
while a command waits, `module_counts.py` counts modules as the `go` command does, and `streams.py` deals with closed
or broken standard streams.
"""
