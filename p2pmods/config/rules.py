"""The rules are defined in `policy/rules.py`. This name remains until its last importer has moved."""

from p2pmods.policy.rules import Rule, Rules, format_rules, parse_rules

__all__ = ["Rule", "Rules", "format_rules", "parse_rules"]
