"""The ways in which the servers of the `day` scenario slow down or fail, and a meter for the Git host's traffic."""

from __future__ import annotations

import json
import threading
from collections import Counter
from contextlib import contextmanager
from dataclasses import dataclass
from enum import StrEnum
from typing import TYPE_CHECKING, Final

from simulations.lab import code_host, machines, ssh_host

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from pathlib import Path

    from simulations.lab.name_server import NameServer
    from simulations.lab.netns import Host


class Server(StrEnum):
    PROXY = "the module proxy"
    GIT = "the Git host"


class Kind(StrEnum):
    """A kind of trouble. A gap drops packets for a fixed time, and an outage lasts until the command has ended.

    In a stall, a connection goes silent for good in the middle of a download, as when a VPN reconnects. Only the Git
    host can answer 503, either to every request or only after the login. Over SSH, it accepts the login in both
    cases, and ends the session with an error.
    """

    NONE = "no trouble"
    SLOW_LOOKUPS = "slow name lookups"
    SLOW_GIT = "slow Git host"
    GAP = "gap"
    UNAVAILABLE = "answers 503"
    UNAVAILABLE_AFTER_LOGIN = "answers 503 after the login"
    REFUSES = "refuses"
    DROPS = "drops packets"
    STALL = "stalls"


OUTAGES: Final = (Kind.REFUSES, Kind.DROPS)
_VERDICTS: Final = {Kind.REFUSES: "reject with tcp reset", Kind.DROPS: "drop", Kind.GAP: "drop"}
_PORTS: Final = {
    Server.PROXY: f"{machines.PORT}",
    Server.GIT: f"{{ {code_host.PORT}, {code_host.INSECURE_PORT}, {ssh_host.PORT} }}",
}
_BYTES_BEFORE_STALL: Final = 200_000
# `dead` has the client's end of each stalled connection, until a new connection has the same one.
_CHAINS: Final = """
add table ip servers
add chain ip servers input { type filter hook input priority 0; }
add chain ip servers output { type filter hook output priority 0; }
add chain ip servers stall { type filter hook output priority -1; }
add chain ip servers office { type filter hook input priority 1; }
add chain ip servers connect { type filter hook input priority -1; }
add set ip servers dead { type ipv4_addr . inet_service; flags dynamic; }
add rule ip servers output ip daddr . tcp dport @dead drop
add rule ip servers connect tcp flags syn delete @dead { ip saddr . tcp sport }
"""


@dataclass(frozen=True, slots=True)
class Trouble:
    """`seconds` is the delay of each response, or the length of a gap. Only `server` fails or stalls."""

    kind: Kind = Kind.NONE
    seconds: float = 0.0
    server: Server = Server.GIT

    def __str__(self) -> str:
        if self.kind in OUTAGES:
            return f"{self.server} {self.kind}"
        if self.kind is Kind.STALL:
            return f"{self.server} {self.kind} until Ctrl-C"
        if self.kind is Kind.GAP:
            return f"{self.server} is silent for {self.seconds:g} s"
        return f"{self.kind}, {self.seconds:g} s each" if self.seconds else self.kind


NO_TROUBLE: Final = Trouble()


class Servers:
    """Controls the servers on `host`, and the machines' name servers."""

    def __init__(self, host: Host, repositories: Path, name_servers: Sequence[NameServer]) -> None:
        self._host = host
        self._delay_file = repositories / code_host.DELAY_FILE
        self._unavailable_file = repositories / code_host.UNAVAILABLE_FILE
        self._broken_git_file = repositories / code_host.BROKEN_GIT_FILE
        self._requests_file = repositories / code_host.REQUESTS_FILE
        self._requests_file.touch()
        self._name_servers = name_servers
        self._destinations: dict[str, str] = {}
        host.run("nft", _CHAINS)

    def meter(self, name: str, addresses: Sequence[str]) -> None:
        """Start to count the bytes that the Git host sends to a machine with these addresses."""
        self._destinations[name] = f"ip daddr {{ {', '.join(addresses)} }}"
        packets = f"{self._destinations[name]} tcp sport {_PORTS[Server.GIT]}"
        self._host.run(
            "nft", f"add counter ip servers {name}; add rule ip servers output {packets} counter name {name}"
        )

    def git_bytes(self) -> Mapping[str, int]:
        """Return the count for each metered machine, which includes the packets' headers."""
        items = json.loads(self._host.output("nft", "--json", "list", "counters"))["nftables"]
        return {item["counter"]["name"]: item["counter"]["bytes"] for item in items if "counter" in item}

    def git_requests(self) -> Counter[str]:
        """Count the Git host's HTTP requests and SSH sessions from each address."""
        return Counter(self._requests_file.read_text().split())

    def has_stalled(self, name: str) -> bool:
        """Return whether the current stall has hit a connection of this metered machine."""
        rules = self._host.output("nft", "list chain ip servers stall")
        return f'counter packets 0 bytes 0 comment "{name}"' not in rules

    def start(self, trouble: Trouble) -> None:
        if trouble.kind is Kind.SLOW_LOOKUPS:
            self._delay_lookups(trouble.seconds)
        elif trouble.kind is Kind.SLOW_GIT:
            self._delay_file.write_text(str(trouble.seconds))
        elif trouble.kind is Kind.UNAVAILABLE:
            self._unavailable_file.touch()
        elif trouble.kind is Kind.UNAVAILABLE_AFTER_LOGIN:
            self._broken_git_file.touch()
        elif trouble.kind is Kind.STALL:
            self._stall(trouble.server)
        elif verdict := _VERDICTS.get(trouble.kind):
            self._host.run("nft", f"add rule ip servers input tcp dport {_PORTS[trouble.server]} {verdict}")

    @contextmanager
    def having(self, trouble: Trouble) -> Iterator[None]:
        """Cause trouble for the duration of the block. A gap may end earlier."""
        self.start(trouble)
        timer = threading.Timer(trouble.seconds, self._recover)
        if trouble.kind is Kind.GAP:
            timer.start()
        try:
            yield
        finally:
            timer.cancel()
            if trouble.kind is not Kind.NONE:
                self._recover()

    @contextmanager
    def only_through_web_proxy(self, addresses: Sequence[str]) -> Iterator[None]:
        """Refuse direct connections from these addresses to the module proxy, for the duration of the block."""
        packets = f"ip saddr {{ {', '.join(addresses)} }} tcp dport {_PORTS[Server.PROXY]}"
        self._host.run("nft", f"add rule ip servers office {packets} {_VERDICTS[Kind.REFUSES]}")
        try:
            yield
        finally:
            self._host.run("nft", "flush chain ip servers office")

    def _stall(self, server: Server) -> None:
        for name, destination in self._destinations.items():
            data = f"{destination} tcp sport {_PORTS[server]} meta length > 1000"
            action = f'add @dead {{ ip daddr . tcp dport }} counter comment "{name}"'
            self._host.run("nft", f"add rule ip servers stall {data} quota over {_BYTES_BEFORE_STALL} bytes {action}")

    def _recover(self) -> None:
        self._delay_lookups(0)
        self._delay_file.write_text("")
        self._unavailable_file.unlink(missing_ok=True)
        self._broken_git_file.unlink(missing_ok=True)
        self._host.run("nft", "flush chain ip servers input; flush chain ip servers stall")

    def _delay_lookups(self, seconds: float) -> None:
        for server in self._name_servers:
            server.delay = seconds
