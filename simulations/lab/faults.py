"""The faults that the lab injects, and the rules that must hold despite each. FAULTS lists them."""

from __future__ import annotations

import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from simulations.lab.fault_scenario import Quirk, RunningLan, StormReport

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

ONE_COPY: Final = 1.02  # The number of copies of a zip that still counts as one.
MAX_TAKEOVER_DELAY: Final = 6.0  # Seconds from the death of a fetcher to the first byte that the next one gets.
OUTAGE_DURATION: Final = 5.0  # Seconds that the uplink is down.
RECOVERY_DELAY: Final = 15.0  # Seconds between the end of an outage and the next attempt.
MAX_FAILURE_DELAY: Final = 60.0  # Seconds within which every `go` command that lacks a module must have failed.


@dataclass(frozen=True, slots=True)
class Outcome:
    """What was observed under one fault.

    - `storm` is the main storm (all machines downloading at once), and `second` the one that followed it, if any.
    - `copies` is how many times the upstreams sent the zips, over both storms.
    - `undisturbed` is the same storm without any fault.
    - `taken_over` is the seconds from a kill until another node was downloading the large zip, or None if none did.
    - `wrong` names the cached zips that no upstream has, and the zips that `go` got with the wrong hash.
    - `uplink` is in bytes per second.
    """

    storm: StormReport
    second: StormReport | None
    copies: float
    undisturbed: StormReport
    taken_over: float | None
    wrong: tuple[str, ...]
    uplink: float

    @property
    def refetched(self) -> int:
        """The extra bytes, of all kinds of files, that the upstreams sent because of the fault."""
        return max(0, self.storm.sent.all_bytes - self.undisturbed.sent.all_bytes)


@dataclass(frozen=True, slots=True)
class Rule:
    """A condition that must hold. `check` returns the reason why it does not, or "" if it does."""

    name: str
    check: Callable[[Outcome], str]


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault scenario and its rules.

    `quirks` are the machines that differ, numbered from 0. `malicious_peers` has the behavior of each additional,
    malicious machine. With `warmed_up`, the small project is downloaded first.

    There are three hooks. `begin` runs before the storm, once all nodes have found each other. `at_half` runs when
    half of the large zip has been sent. `again` runs after the storm, and starts a second one.
    """

    name: str
    rules: tuple[Rule, ...]
    quirks: Mapping[int, Quirk] = field(default_factory=dict)
    malicious_peers: tuple[str, ...] = ()
    begin: Callable[[RunningLan], None] | None = None
    at_half: Callable[[RunningLan], None] | None = None
    again: Callable[[RunningLan], StormReport] | None = None
    warmed_up: bool = False
    wait_for_convergence: bool = True


def _unless(is_satisfied: bool, text: str) -> str:
    return "" if is_satisfied else text


def _failures(storm: StormReport | None) -> str:
    failures = storm.failures if storm is not None else []
    return _unless(not failures, f"{len(failures)} failed: {failures[0].splitlines()[-1][:200]}" if failures else "")


BUILDS: Final = Rule("every build passes", lambda seen: _failures(seen.storm) or _failures(seen.second))
NO_CORRUPT_ZIPS: Final = Rule("nothing wrong is kept", lambda seen: _unless(not seen.wrong, f"{seen.wrong[:3]}"))
TAKEN_OVER: Final = Rule(
    f"taken over within {MAX_TAKEOVER_DELAY:.0f} s",
    lambda seen: _unless(
        seen.taken_over is not None and seen.taken_over <= MAX_TAKEOVER_DELAY,
        f"after {seen.taken_over:.1f} s" if seen.taken_over is not None else "never",
    ),
)
FAILS_PROMPTLY: Final = Rule(
    f"who lacks something says so within {MAX_FAILURE_DELAY:.0f} s",
    lambda seen: _unless(seen.storm.seconds <= MAX_FAILURE_DELAY, f"after {seen.storm.seconds:.0f} s"),
)
SECOND_BUILDS: Final = Rule("every build passes at the second try", lambda seen: _failures(seen.second))
ONE_COPY_AFTERWARD: Final = Rule(
    "one copy afterwards",
    lambda seen: _unless(
        seen.second is not None and seen.second.sent.copies <= ONE_COPY,
        f"{seen.second.sent.copies:.3f}" if seen.second is not None else "no second run",
    ),
)

LABELS: Final = {  # For the table. The rules' own names are JSON keys.
    NO_CORRUPT_ZIPS.name: "no corrupt zip is cached",
    TAKEN_OVER.name: f"another node takes over within {MAX_TAKEOVER_DELAY:.0f} s",
    FAILS_PROMPTLY.name: f"builds that cannot finish fail within {MAX_FAILURE_DELAY:.0f} s",
    ONE_COPY_AFTERWARD.name: "one upstream copy after the network heals",
}


def copies_at_most(count: float) -> Rule:
    """Return a rule that limits the upstream copies of all zips together, over all storms."""
    return Rule(f"copies ≤ {count:g}", lambda outcome: _unless(outcome.copies <= count, f"{outcome.copies:.3f}"))


def within(factor: float = 1.0, plus: float = 0.0) -> Rule:
    """Return a rule that limits the duration of the storm.

    The limit is `factor` times the undisturbed duration, plus `plus` seconds, plus the uplink's time for the bytes
    that were downloaded again.
    """

    def check(outcome: Outcome) -> str:
        limit = factor * outcome.undisturbed.seconds + plus + outcome.refetched / outcome.uplink
        return _unless(
            outcome.storm.seconds <= limit, f"{outcome.storm.seconds:.1f} s, but the limit is {limit:.1f} s"
        )

    parts = [f"{factor:g} times" if factor != 1 else "", "undisturbed", f"+ {plus:g} s" if plus else ""]
    return Rule(f"time ≤ {' '.join(filter(None, parts))} + refetched", check)


def _cut_for_a_while(lan: RunningLan) -> None:
    lan.lab.cut_uplink()
    lan.later(OUTAGE_DURATION, lan.lab.restore_uplink)


def _restored(lan: RunningLan) -> StormReport:
    lan.lab.restore_uplink()
    time.sleep(RECOVERY_DELAY)
    return lan.storm(lan.projects.project)


def _after_reconverging(lan: RunningLan) -> StormReport:
    lan.notes["met again after"] = lan.wait_converged()
    return lan.storm(lan.projects.other)


UNDISTURBED: Final = Fault("undisturbed", (BUILDS, NO_CORRUPT_ZIPS, copies_at_most(ONE_COPY)))
FAULTS: Final = (
    Fault(
        "fetcher-killed",
        (BUILDS, NO_CORRUPT_ZIPS, copies_at_most(2), TAKEN_OVER, within(plus=MAX_TAKEOVER_DELAY)),
        at_half=lambda lan: lan.kill(lan.fetcher()),
    ),
    Fault(
        "fetcher-unplugged",
        (BUILDS, NO_CORRUPT_ZIPS, copies_at_most(2), TAKEN_OVER, within(plus=MAX_TAKEOVER_DELAY)),
        at_half=lambda lan: lan.unplug(lan.fetcher()),
    ),
    Fault(
        "home-killed",
        (BUILDS, NO_CORRUPT_ZIPS, copies_at_most(ONE_COPY), within(plus=1)),
        at_half=lambda lan: lan.kill(lan.first_home()),
    ),
    Fault(
        "home-unplugged",
        (BUILDS, NO_CORRUPT_ZIPS, copies_at_most(ONE_COPY), within(plus=1)),
        at_half=lambda lan: lan.unplug(lan.first_home()),
    ),
    Fault(
        "partition",
        (BUILDS, NO_CORRUPT_ZIPS, copies_at_most(2), within(plus=1), ONE_COPY_AFTERWARD),
        begin=RunningLan.separate_halves,
        at_half=RunningLan.rejoin_halves,
        again=_after_reconverging,
    ),
    Fault(
        "uplink-pauses",
        (BUILDS, NO_CORRUPT_ZIPS, copies_at_most(2), within(plus=2 * OUTAGE_DURATION)),
        at_half=_cut_for_a_while,
    ),
    Fault(
        "uplink-lost",
        (FAILS_PROMPTLY, NO_CORRUPT_ZIPS, copies_at_most(2), SECOND_BUILDS),
        at_half=lambda lan: lan.lab.cut_uplink(),
        again=_restored,
    ),
    Fault(
        "captive-portal",
        (BUILDS, NO_CORRUPT_ZIPS, copies_at_most(ONE_COPY), within(factor=1.25)),
        quirks={1: Quirk.CAPTIVE},
    ),
    Fault(
        "dials-only",
        (BUILDS, NO_CORRUPT_ZIPS, copies_at_most(ONE_COPY), within(factor=1.25)),
        quirks={1: Quirk.DIALS_ONLY},
        wait_for_convergence=False,
    ),
    Fault(
        "no-way-between-two",
        (BUILDS, NO_CORRUPT_ZIPS, copies_at_most(ONE_COPY), within(factor=1.25)),
        begin=lambda lan: lan.lab.separate([lan.machines[0].host], [lan.machines[1].host]),
    ),
    Fault(
        "other-zips",
        (BUILDS, NO_CORRUPT_ZIPS, copies_at_most(ONE_COPY), within(factor=1.25)),
        quirks={1: Quirk.OTHER_UPSTREAM},
    ),
    Fault(
        "no-sumdb",
        (BUILDS, NO_CORRUPT_ZIPS, copies_at_most(2 * ONE_COPY), within(factor=1.25)),
        quirks={1: Quirk.NO_SUMDB},
        wait_for_convergence=False,
    ),
    Fault(
        "liars",
        (BUILDS, NO_CORRUPT_ZIPS, copies_at_most(ONE_COPY), within(factor=1.3)),
        malicious_peers=("wrong", "refuse", "stall", "silent"),
        warmed_up=True,
    ),
)
