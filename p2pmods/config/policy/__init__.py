"""Decides whether a module version may be used.

Open `marks.py` first: `Marks.refusal` is the only place that answers the question. It combines the *marks* that the
store has saved, such as for a version that was removed or withdrawn as malware, with the `deny` and `allow` rules.
`rules.py` parses and matches those, and `config/settings/rule_reloading.py` follows config.toml in a running node.

The cooldown, token scopes and `SharingPolicy` answer other questions: which versions are listed, who may read a
module, and what is offered to peers.
"""
