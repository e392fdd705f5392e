"""Finds other nodes, and determines this machine's own addresses.

Open `discovery.py` first. It collects addresses from `mdns.py`, `dns_srv.py` and `known_peers.py`, and
`candidates.py` decides which one to dial next. `interfaces.py` and `os_adapter_details.py` classify this machine's
network interfaces, `network_watch.py` detects sleep and network changes, and `bind_peer_port.py` binds the peer port.
"""
