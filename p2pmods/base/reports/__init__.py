"""The shapes of all JSON reports, as TypedDicts: the control API's responses and the output of `--json`.

Start with `status.py`. The node builds these reports and the commands read them, so mypy checks each key on both
sides. The keys are a stable interface that `docs/reference/interfaces.md` describes: add keys, never rename one.

The other files are `alarms.py`, `mesh.py`, `modules.py`, `sessions.py`, `dashboard.py`, `cli_json_output.py` (reports
that commands build without the node) and `common.py`. The same page explains keys such as `held` and `given`.

A command may be talking to an older node that has been running since before an upgrade. Keys that such a node lacks
are `NotRequired`, and so is any new key. Read them with `.get()`. mypy does not reject an unknown key there, but
types the result as `object`, so assign the result to an annotated variable if it is only tested or compared.

Times are Unix seconds, and sizes are bytes. This package has no logic and imports nothing from the rest of p2pmods.
Import it under `TYPE_CHECKING`, so that it adds nothing to a command's startup time.
"""
