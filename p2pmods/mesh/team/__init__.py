"""Decides who is in a team, and changes the team's secret.

- `roster.py` records when and where each teammate was last seen.
- `rotation.py` moves a running node from one secret to the next.
- In a team without an administrator, any member may change the secret. `secret_rotation.py` sends it to the online
  members, and `catch_up.py` to those that return later.
- A team with an administrator has a signed document, whose rules are in `p2pmods.protocol.team`. `team_document.py`
  keeps this node's copy, `document_sync.py` exchanges it with teammates, and `administration.py` edits it.
  `administered_teams.py` holds those parts for each of the node's teams.
- `report.py` describes a team of either kind.
"""
