"""What a node costs on real repositories, and how many commands it keeps working in an outage.

`commands` derives a developer's commands from each clone, `mirror` copies the upstream, `laptops` takes one laptop
through a day online and an outage, and `results` prints the tables.
"""
