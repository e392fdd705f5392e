"""The list of this machine's projects.

`registry.py` owns the list. `known_project.py` and `privacy_hints.py` describe an entry, `projects_file.py` saves the
entries, and `overflow.py` limits them. `exclusions.py` has the local and the removed repositories,
`tool_clones.py` recognizes what is not a project, and `spellings.py` corrects the letter case of saved paths.
"""
