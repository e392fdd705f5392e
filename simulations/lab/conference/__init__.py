"""The `conference` scenario: attendees who do not know each other share modules with `p2pmods nearby`.

`program` has their projects and commands, and `attendee` the histories of their laptops. `hack_day`, `dead_uplink`
and `afterward` are the cases.
"""
