"""Which nodes of the virtual network can reach each other."""

from __future__ import annotations


class Reachability:
    """The blocks between nodes. Initially there are none.

    A partition blocks datagrams and links in both directions. The `block` methods are more selective.
    """

    def __init__(self) -> None:
        self._group: dict[str, int] = {}
        self._isolated: set[str] = set()
        self._blocked: set[tuple[str, str]] = set()
        self._without_datagrams: set[str] = set()
        self._without_links: set[str] = set()

    def partition(self, *groups: set[str]) -> None:
        """Replace the current partition."""
        self._group = {name: number for number, names in enumerate(groups) for name in names}

    def heal(self) -> None:
        self._group.clear()
        self._blocked.clear()
        self._without_datagrams.clear()
        self._without_links.clear()

    def isolate(self, name: str) -> None:
        """Permanently cut the node off from all others."""
        self._isolated.add(name)

    def group_of(self, name: str) -> object:
        """Return a value that is equal for all nodes that no partition or isolation separates."""
        return name if name in self._isolated else self._group.get(name)

    def block(self, sender: str, receiver: str) -> None:
        """Block one direction, from `sender` to `receiver`."""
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
        """Return whether a link works, which requires both directions."""
        if sender in self._without_links or receiver in self._without_links:
            return False
        return self._open(sender, receiver) and (receiver, sender) not in self._blocked

    def _open(self, sender: str, receiver: str) -> bool:
        if sender in self._isolated or receiver in self._isolated:
            return False
        sender_group, receiver_group = self._group.get(sender), self._group.get(receiver)
        return (sender_group is None or receiver_group is None or sender_group == receiver_group) and (
            sender,
            receiver,
        ) not in self._blocked
