"""The HTTP client for module proxies and checksum databases.

Start with `client.py`, which follows a request through retries and redirects. The other modules support it:

- `request.py` has the state of one request.
- `url.py`, `pool.py` and `http1.py` parse URLs, pool connections and speak HTTP/1.1.
- `response_classification.py`, `transfer.py` and `retries.py` classify responses, receive and resume bodies, and
  schedule retries.
- `hosts.py` limits the concurrency for each host. `host_liveness.py` checks whether it responds while another program
  waits for it, and `outage_probe.py` detects the end of an outage.
- `pacing.py` spreads out background work, and `rate_limit_wait.py` lets a command sit out a 429.
- `goauth.py` and `client_env.py` provide credentials, `credentials.py` chooses among them, and
  `anonymous_request_rules.py` keeps them out of requests for peers.
- `proxy_logins.py` and `web_proxy_logins.py` stop background work from repeating a rejected login.
"""
