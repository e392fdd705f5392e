"""The values that settings, saved files and privacy rules have in common, such as addresses and private patterns."""
