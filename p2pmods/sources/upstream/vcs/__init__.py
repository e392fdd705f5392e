"""Download modules directly from version control (`direct` in GOPROXY) by running the `go` command.

Start with `client.py`. `checkouts.py` manages the temporary directories, and `env.py` builds the command's
environment. `errors.py` classifies its error messages and keeps it away from internal hosts. `routes.py` finds
the connections that it is waiting for, and `handover.py` keeps a run with a late host for the next attempt.
`stalls.py` ends a run that has lost its clients, `refusals.py` spares a rejected login, and `toolchains.py` provides
a newer Go. `clones.py` manages the lasting clones, which `git_wrapper.py` and `clone_check.py` keep current.
`probe.py` tries a project's hosts for `p2pmods doctor`, and `host_check.py` finds out whether they are down, with the
requests of `anonymous.py`. `logins.py` protects the user's logins from work that nobody has asked for.
"""
