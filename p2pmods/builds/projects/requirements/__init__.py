"""Works out which files a set of go.mod and go.sum files needs.

`needs.py` chooses among the files in go.sum, with the help of `required_files.py`. `working_tree.py` applies that to
a directory, and `committed_needs.py` to a commit. `module_graph.py` follows the requirements of dependencies.
"""
