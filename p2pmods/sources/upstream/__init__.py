"""Download modules and checksum records from upstream: module proxies, checksum databases and version control.

Start with `goproxy_list.py`, whose `Upstream` class tries the entries of GOPROXY in the same order as the `go`
command. It uses:

- `proxy/`, the HTTP client, which gets its connections from `net/`;
- `vcs/` for `direct` entries, and `file_url.py` for `file://` entries;
- `sumdb.py` to reach a checksum database;
- `blocked_versions.py` to find out whether a proxy blocks a version;
- `failure_history.py` to remember failures for the statistics;
- `prefix_search.py` to avoid contacting upstreams that the `go` command would not.

All of them share `errors.py`, `limits.py`, and `sink.py`, which defines where downloaded bytes go.

There are three kinds of *probe* in this package. A policy probe asks whether a proxy would serve a zip
(`blocked_versions.py`). A prefix probe is a request that `go` makes while it looks for the module of a package
(`prefix_search.py`). An outage probe checks whether an unreachable host is back (`proxy/outage_probe.py`).
"""
