"""Saves teams in a data directory, as `p2pmods swarm join` would."""

from dataclasses import replace

from p2pmods.config.state.joined_swarms import Memberships


def write_joined_swarms(data, swarms) -> None:
    replace(Memberships.read(data), joined={swarm.name: swarm for swarm in swarms}).write(data)
