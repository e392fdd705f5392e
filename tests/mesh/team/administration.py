"""Create and administer a team of real nodes through the control API."""

from __future__ import annotations

from p2pmods.config.state.joined_swarms import PrivateSwarm, new_secret, parse_invite
from p2pmods.go.gomod.patterns import Patterns
from p2pmods.protocol.identity.key import public_bytes
from p2pmods.protocol.team.edits import root_key
from tests.mesh.private_swarms import OFFICE, address
from tests.mesh.team.rotation import team_mesh
from tests.polling import wait_until
from tests.world import WIDGET

CODE = "AAAA-BBBB-CCCC-DDDD-EEEE-FFFF-GGGG-HHHH"
DENY = f'[[deny]]\nmodule = "{WIDGET.path}"\nreason = "SEC-1"\n'


async def start(cluster, name, **settings):
    return await cluster.start(name, **{"swarm": f"{name}s:{OFFICE.secret.hex()}", "name": name, **settings})


async def act(client, action, **body):
    return await client.control("POST", "teams/office", {"action": action, **body})


async def refused(client, route, body):
    headers = {"Authorization": f"Bearer {client.secret}"}
    response = await client.http.post(f"/-/api/v1/{route}", json=body, headers=headers)
    assert response.status_code in (400, 409), response.text
    return response.text


async def invite(client, **body):
    return (await act(client, "invite", **{"lifetime": 3600, **body}))["invite"]


async def join(client, text, *via):
    peers = {"peers": [await address(other, "office") for other in via]} if via else {}
    await client.control("POST", "swarms", {**parse_invite(text).to_json(), **peers})


async def report(client):
    return await client.control("GET", "teams/office")


async def membership(client):
    return (await report(client))["membership"]


async def wait_state(client, state):
    async def has_state():
        found = await membership(client)
        return found if found["state"] == state else None

    return await wait_until(has_state, interval=0.05)


def sync(client):
    return client.node.swarms._administered.syncs["office"]


async def wait_whole(*team):
    """Wait until these nodes are the only members, and are all linked with one secret."""
    ids = {client.node_id for client in team}

    def is_whole(client):
        document, mesh = sync(client).document.current, team_mesh(client)
        is_linked = ids - {client.node_id} <= mesh.links.linked()
        is_same = document.digest == sync(team[0]).document.current.digest and ids <= document.profiles.keys()
        return document.members == ids and document.names_secret(mesh.swarm.secret) and is_linked and is_same

    await wait_until(lambda: all(map(is_whole, team)))


async def create(cluster, *names, patterns="", **settings):
    """Return Ann, who creates the team and gets `settings`, the other members, and their invite."""
    ann = await start(cluster, "ann", **settings)
    team = PrivateSwarm("office", new_secret(), patterns=Patterns(patterns), team_id=public_bytes(root_key(CODE)))
    await ann.control("POST", "swarms", team.to_json())
    await act(ann, "create", code=CODE)
    text, others = await invite(ann), []
    for name in names:
        others.append(await start(cluster, name))
        await join(others[-1], text)
    await wait_whole(ann, *others)
    return ann, *others, text


async def remove(client, name):
    return await client.control("POST", "rotate/office", {"without": name})
