"""`LiveRules` is defined in `policy/rule_reloading.py`. This name remains until its last importer has moved."""

from p2pmods.policy.rule_reloading import LiveRules

__all__ = ["LiveRules"]
