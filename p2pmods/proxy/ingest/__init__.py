"""Verification and storage of downloaded files. Every file that enters the cache passes through this package.

Start with `ingester.py`, which describes the pipeline. The other modules are its stages:

- `spool.py` buffers a download in memory or in a temporary file.
- `prover.py` looks up the file's hash in the checksum database, during the download or later.
- `private_module_verifier.py` does the same for private modules, from the manifests that teammates have signed.
- `write_behind.py` commits the file to the store after it has been served.
- `fetch_result.py` defines what a fetch returns or raises.

`Foreground` tells the prover and the write-behind queue when to yield to a running build.
`streaming_gate_lookups.py` and `peer_sumdb.py` look up records on behalf of peers.
"""
