"""The state files that commands keep in the data directory.

`data_directory.py` creates that directory, and `secret_files.py` writes files that only their owner can read. Most
other modules each read or write one file. `state_file.py` keeps a node's own files, which `declared_files.py` lists.
"""
