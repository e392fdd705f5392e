"""Nodes that can run `p2pmods nearby` on loopback."""

from __future__ import annotations

PUBLIC_NODE = {"swarm": None, "sumdb": "sum.golang.org", "offline": True}
HOUR = {"seconds": 3600}


def laptop(world, name="node", **settings):
    return world.node(name, **{**world.meshed(), **PUBLIC_NODE, **settings})


async def start(node, **body):
    await node.control("DELETE", "swarms/public")
    return await node.control("POST", "nearby", {**HOUR, **body})
