"""The rules for which files may be stored and served, and on what evidence. This package does no I/O.

Open `verified_files.py` first: `admit` has the rules. `evidence.py` defines the kinds of sources and evidence, and
`manifest.py` the signed manifests of private modules.
"""
