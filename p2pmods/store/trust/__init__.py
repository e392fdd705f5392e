"""The rules for which files may be stored and served, and on what evidence. This package does no I/O.

Open `file_verification.py` first: `admit` has the rules. `evidence.py` defines the kinds of sources and evidence, and
`manifest.py` the signed manifests of private modules. `placeholders.py` recognizes made-up `.info` files.

A *proof* is an inclusion proof from the checksum database, and a *pin* is a hash from one of the user's go.sum files.
"""
