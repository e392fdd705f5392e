"""The link protocol and the wire format, without I/O.

Start with `mux.py`, which multiplexes many requests over one link. It is built from `frames.py` (framing),
`outgoing.py` and `incoming.py` (the requests in each direction), `outbox.py` (the send queue) and `events.py` (its
outputs). The other files stand alone:

- `codec.py`: defines and encodes messages.
- `tls.py`, `datagram_encryption.py`: encrypt links and datagrams.
- `sumdb_messages.py`: the messages for sharing the checksum database.
- `entropy.py`: the interface through which state machines get randomness.

`docs/internals/protocol/links.md` is the specification.
"""
