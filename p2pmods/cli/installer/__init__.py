"""The one installer. A command names a `Goal`, and the installer takes the machine there from any state.

`machine.py` observes the machine, `wanted.py` derives Go's settings for the goal, `plan.py` finds the difference and
`apply.py` removes it. `service_plan.py` does the same for the service, and `reach.py` tests it before `go` depends
on it. `go/`, `service/`, `listen_port.py` and `build_cache.py` make the changes, and `rollback.py` undoes them.
"""
