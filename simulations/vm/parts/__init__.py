"""The checks, in parts that can also run alone.

Each user has a role: ada is the main user, bob may not enable lingering, cy starts without a team, dan never has one,
and eva upgrades. In a whole run, ada's node has been through all the earlier parts, as on a real workstation.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from simulations.vm.parts import alone, clients, containers, frozen, kubernetes, server, service

if TYPE_CHECKING:
    from collections.abc import Callable

    from simulations.vm.office import Office

PARTS: Final[dict[str, Callable[[Office], None]]] = {
    "smoke": service.smoke,
    "alone": alone.alone,
    "frozen": frozen.frozen,
    "users": service.users,
    "service": service.service,
    "repair": service.repair,
    "logout": service.logout,
    "newgrp": clients.newgrp,
    "sandbox": clients.sandbox,
    "editor": clients.editor,
    "containers": containers.containers,
    "reboot": containers.reboot,
    "uninstall": service.uninstall,
    "upgrade": service.upgrade,
    "server": server.server,
    "compose": server.compose,
    "kubernetes": kubernetes.kubernetes,  # It stops Docker and all teammates, so it comes last.
}
