"""Errors, logging, report types and generic building blocks, which every other package uses.

- `errors.py` has the exception types, `problems.py` the form of a message with hints, `suggested_commands.py` the
  commands in those hints, and `logs.py` the logging configuration.
- `httpd/` is a minimal HTTP/1.1 server, and `concurrency/` has error boundaries, races and backoff for trio.
- `reports/` declares the types of all JSON reports.
- `system/` hides the differences between operating systems, and `util/` has small data structures.
- `metered_connection.py` detects a connection with a data cap.
"""
