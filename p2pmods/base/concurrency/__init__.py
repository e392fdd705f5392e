"""Concurrency building blocks on top of trio.

Start with `supervision.py`, whose error boundaries and task groups keep one failure from stopping the node.

- `race.py` runs staggered (hedged) attempts, and `singleflight.py` merges identical requests.
- `request_context.py` carries the options of a request into its tasks, and `waiting_clients.py` tracks whether a
  client is blocked on a piece of work.
- `foreground.py` makes background work yield to the requests of all clients.
- `lag_timeout.py` provides timeouts that tolerate event loop lag, `backoff.py` computes retry delays, and
  `deadlines.py` converts deadlines into sleep durations.
- `deferred_writes.py` postpones small disk writes.
- `locked_bounded_dict.py` has a small cache that threads can share.
- `subprocesses.py` runs programs with a timeout and an output limit.
"""
