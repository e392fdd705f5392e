"""The files that the store keeps besides module files, with one module for each kind.

Open `temp.py` first: every download starts as a `TempFile`. `quarantine.py` keeps corrupt files and alarm evidence,
`sumdb.py` the checksum database's files, `manifests.py` signed manifests, and `file_proxy.py` the extra files that
`GOPROXY=file://` needs.
"""
