"""Failure detection among a swarm's directors: SWIM with the Lifeguard extensions, without I/O.

The directors are the swarm's supernodes (see `roles/machine.py`), and only they count as members here. *News* is what
SWIM calls membership updates: signed node records and suspicions, piggybacked on other messages.

Start with `machine.py`, which has the public interface and dispatches each message and timer to the other files:

- `probing.py`: direct and indirect probes, and local health.
- `updates.py`, `table.py`: applying news to the table of members, including suspicions and refutations.
- `non_member_pings.py`: joining, pinging dead members, and checking addresses.
- `anti_entropy.py`: repairing the differences that gossip missed.
- `sender.py`, `datagram_limits.py`: building outgoing datagrams, and rate-limiting incoming ones.
- `shared_state.py`: the state that these parts share.
- `director_seats.py`: how many directors a swarm has, and how candidates are ranked.
- `messages.py`, `actions.py`, `timing.py`: the wire messages, the machine's outputs and its timeouts.

`docs/internals/protocol/membership.md` is the specification.
"""
