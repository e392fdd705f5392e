"""What a node costs on real repositories, and how many commands it keeps working in an outage.

`company` makes each clone closed source, and `own_modules` does so for its owner's modules. `commands` derives a
developer's commands from it, and `mirror` copies the upstream. `office` takes the `laptops` of one side through a day
online and an outage. `results` prints the tables, and `purposes` says what the downloads were for.
"""
