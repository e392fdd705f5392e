"""The user's `go` command: where it is installed, its settings, and the project that it works on.

Open `run_go.py` first: it finds and runs the command. `settings.py` reads Go's settings without running it.
`download_settings.py` interprets those that decide where modules come from. `arguments.py` parses a command line,
`project.py` reads the go.mod, go.work and go.sum files that the command uses, and `toolchain_selection.py` predicts
which toolchain it will download. `build_mode.py` records the settings that decide both, for use after the command has
exited. `release.py` has the rules that differ between Go releases. `guest_line.py` writes the settings for a `go`
command on a machine without p2pmods.
"""
