"""Merges the policies in a team's document. Each applies until an authority that has seen it replaces it.

A policy names the ones that it replaces in a comment on its last line, which older nodes ignore and pass on. A policy
from an older release has no such line, and replaces those with a lower (epoch, number).

Older nodes apply only the policy with the highest number. If that is not all that applies, an administrator's node
writes a *merge* for them, which has the strictest of the settings and replaces nothing.
"""

from __future__ import annotations

import base64
import hashlib
import re
from dataclasses import dataclass
from itertools import chain
from typing import TYPE_CHECKING, Final

from p2pmods.protocol.team.entries import MAX_NUMBER, Policy, Signed
from p2pmods.protocol.wire.codec import encode_part

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

MAX_POLICIES_PER_ADMIN: Final = 8  # An administrator has several only if its data directory was restored or cloned.
MAX_NAMES: Final = 512  # in one policy. If an earlier policy is then replayed, it counts as a conflict.
NUMBER_STEP: Final = 1000  # An older release adds 1, so its concurrent edits do not overtake a policy of this one.
_NAME_SIZE: Final = 9  # bytes, which are 12 characters in Base64
_NAMES: Final = f"((?:[A-Za-z0-9+/]{{12}}){{0,{MAX_NAMES}}})"
_LAST_LINE: Final = re.compile(rf"# p2pmods edit ([0-9]+\.[0-9]+) replaces={_NAMES} merges={_NAMES}")


@dataclass(frozen=True, slots=True)
class PolicyEdit:
    """A Policy entry and its `text` without the last line. `replaces` is None if an older release has written it.

    `name` is a hash of the body, so it stays the same when the root signs the policy again.
    """

    signed: Signed[Policy]
    name: str
    text: str
    replaces: tuple[str, ...] | None = None
    merges: tuple[str, ...] = ()

    @classmethod
    def read(cls, signed: Signed[Policy]) -> PolicyEdit:
        body = signed.body
        name = base64.b64encode(hashlib.sha256(encode_part(body)).digest()[:_NAME_SIZE]).decode()
        text, _, line = body.text.rpartition("\n")
        match = _LAST_LINE.fullmatch(line)
        if match is None or match[1] != f"{body.epoch}.{body.number}":  # An older release may have copied the line.
            return cls(signed, name, body.text)
        return cls(signed, name, text, _split(match[2]), _split(match[3]))

    @property
    def rank(self) -> tuple[int, int]:
        return self.signed.body.epoch, self.signed.body.number

    @property
    def parts(self) -> tuple[str, ...]:
        """The names of the edits whose settings this one has."""
        return self.merges or (self.name,)


class Policies:
    """The result of the policies of the `current` authorities and of `former` administrators.

    `applied` has those that apply, from the lowest number to the highest. `latest` is the one that older nodes apply,
    among those for which `is_in_term` is true.
    """

    def __init__(
        self,
        current: Iterable[Signed[Policy]],
        former: Iterable[Signed[Policy]],
        is_in_term: Callable[[Signed[Policy]], bool],
    ) -> None:
        binding = _latest(current)
        self.kept = sorted((*binding, *_latest(former)), key=_order)
        self.replaced = _replaced(self.kept, by=binding)
        remaining = [edit for edit in self.kept if edit.name not in self.replaced]
        # A merge counts only in place of a policy that has not arrived, because an older node did not pass it on.
        known = self.replaced.union(edit.name for edit in remaining)
        needed = (edit for edit in remaining if not (edit.merges and known.issuperset(edit.merges)))
        self.applied = list({edit.name: edit for edit in needed}.values())
        self.latest = next((edit for edit in reversed(self.kept) if is_in_term(edit.signed)), None)

    @property
    def has_conflict(self) -> bool:
        """Whether policies with different texts apply at once."""
        return len({edit.text for edit in self.applied}) > 1 or any(len(edit.merges) > 1 for edit in self.applied)

    @property
    def needs_merge(self) -> bool:
        """Whether older nodes apply something else than this one."""
        return set(self._parts()) != set(() if self.latest is None else self.latest.parts)

    def next_number(self, epoch: int) -> int:
        number = self.latest.rank[1] if self.latest is not None and self.latest.rank[0] == epoch else 0
        return min(number + NUMBER_STEP, MAX_NUMBER)

    def last_line(self, epoch: int, *, is_merge: bool) -> str:
        """Return the line that ends the next policy, which either replaces all known ones or merges them."""
        newest_first = self.kept[::-1]
        own = (name for edit in newest_first for name in (edit.name, *edit.merges))
        earlier = (name for edit in newest_first for name in edit.replaces or ())
        seen = [name for name in dict.fromkeys(chain(own, earlier)) if name in self.replaced or not is_merge]
        replaces = "".join(seen[:MAX_NAMES])
        merges = "".join(self._parts()[:MAX_NAMES]) if is_merge else ""
        return f"\n# p2pmods edit {epoch}.{self.next_number(epoch)} replaces={replaces} merges={merges}"

    def _parts(self) -> list[str]:
        return sorted({name for edit in self.applied for name in edit.parts})


def _split(names: str) -> tuple[str, ...]:
    return tuple(re.findall(".{12}", names))


def _order(edit: PolicyEdit) -> tuple[tuple[int, int], str, bytes]:
    return edit.rank, edit.signed.body.author, edit.signed.id


def _replaced(edits: Sequence[PolicyEdit], by: Sequence[PolicyEdit]) -> set[str]:
    """Return the names that the policies `by` have replaced, including those of `edits` that have a lower number."""
    rank = max((edit.rank for edit in by if edit.replaces is None), default=(0, 0))
    return {name for edit in by for name in edit.replaces or ()} | {edit.name for edit in edits if edit.rank < rank}


def _latest(policies: Iterable[Signed[Policy]]) -> list[PolicyEdit]:
    """Drop the policies that their own signer has replaced, and all but its last merge.

    The last one from an older release stays, because only its number says what it has replaced.
    """
    by_signer: dict[tuple[str, int], list[PolicyEdit]] = {}
    for edit in sorted(map(PolicyEdit.read, policies), key=_order):
        by_signer.setdefault((edit.signed.signer, edit.signed.entry.term), []).append(edit)
    latest: list[PolicyEdit] = []
    for own in by_signer.values():
        unnamed = [edit for edit in own if edit.replaces is None]
        named = [edit for edit in own if edit.replaces is not None and not edit.merges]
        replaced = _replaced(named, by=[*unnamed, *named])
        kept = [edit for edit in unnamed if edit.rank == unnamed[-1].rank]
        kept += [edit for edit in named if edit.name not in replaced]
        latest += kept[-MAX_POLICIES_PER_ADMIN:]
        latest += [edit for edit in own if edit.merges][-1:]
    return latest
