"""Which nodes of the virtual network reach each other."""

from __future__ import annotations


class Reachability:
    """At first all do. A partition blocks datagrams and links in both directions; the other methods block less."""

    def __init__(self) -> None:
        self._group: dict[str, int] = {}
        self._isolated: set[str] = set()
        self._blocked: set[tuple[str, str]] = set()
        self._without_datagrams: set[str] = set()
        self._without_links: set[str] = set()

    def partition(self, *groups: set[str]) -> None:
        """Replace the present partition."""
        self._group = {name: number for number, names in enumerate(groups) for name in names}

    def heal(self) -> None:
        self._group.clear()
        self._blocked.clear()
        self._without_datagrams.clear()
        self._without_links.clear()

    def isolate(self, name: str) -> None:
        """For good: it reaches no other node."""
        self._isolated.add(name)

    def group_of(self, name: str) -> object:
        """The same for all that a partition or isolation leaves together."""
        return name if name in self._isolated else self._group.get(name)

    def block(self, sender: str, receiver: str) -> None:
        """Block one direction: what `sender` sends does not reach `receiver`."""
        self._blocked.add((sender, receiver))

    def block_datagrams(self, name: str) -> None:
        """Act as a firewall that blocks UDP, in and out."""
        self._without_datagrams.add(name)

    def block_links(self, name: str) -> None:
        """Act as a firewall that blocks TCP, in and out."""
        self._without_links.add(name)

    def by_datagram(self, sender: str, receiver: str) -> bool:
        return not self._without_datagrams & {sender, receiver} and self._open(sender, receiver)

    def by_link(self, sender: str, receiver: str) -> bool:
        """A link needs both directions."""
        if self._without_links & {sender, receiver}:
            return False
        return self._open(sender, receiver) and self._open(receiver, sender)

    def _open(self, sender: str, receiver: str) -> bool:
        if sender in self._isolated or receiver in self._isolated:
            return False
        ours, theirs = self._group.get(sender), self._group.get(receiver)
        return (ours is None or theirs is None or ours == theirs) and (sender, receiver) not in self._blocked
