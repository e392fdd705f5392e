"""The `day` scenario: a team does a random day's work, and must be able to repeat it during an outage.

Start with `runner.py`. `catalog.py` has the public modules, `site.py` the machines and their network, `work.py` the
day and the record of it, and `outage.py` the checks that follow from that record.
"""
