"""Open connections to upstream hosts, and track which hosts are reachable.

Start with `circuit_breaker.py`, the per-host circuit breaker. `connect_watchdog.py` reports slow connection attempts
to it. The other modules are the layers of a connection: `dial.py` (DNS and TCP), `web_proxy.py`, `proxy_url.py` and
`socks.py` (proxies), `tls.py` (trusted roots) and `streams.py` (streams). `internal_addresses.py` recognizes internal
addresses, and `certificate_names.py` the certificate of another host. `web_routes.py` chooses the proxies and roots
for each request. `login_guard.py` keeps background work from repeating a rejected login, and `login_history.py` saves
what it has learned.
"""
