"""Run each fault in a separate lab, and report which of its rules held."""

from __future__ import annotations

import hashlib
import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from p2pmods.go.gomod.h1 import parse_go_sum
from p2pmods.go.gomod.module import FileKey, FileKind
from simulations.bench.children import BenchFailed
from simulations.lab.fault_scenario import open_lan
from simulations.lab.faults import LABELS, UNDISTURBED, Outcome
from simulations.lab.flash_crowd import MAX_CPU_UTILIZATION
from simulations.lab.netns import open_lab

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence
    from pathlib import Path

    from simulations.lab.caddy_subsets import FaultProjects
    from simulations.lab.fault_scenario import RunningLan, StormReport
    from simulations.lab.faults import Fault
    from simulations.lab.machines import Machine
    from simulations.lab.netns import Lab


@dataclass(frozen=True, slots=True)
class FaultVerdict:
    """The result of one fault.

    `broken` maps each rule that did not hold to the reason. `problem` explains why there is no outcome, if there is
    none.
    """

    fault: str
    outcome: Outcome | None
    rules: tuple[str, ...]
    broken: Mapping[str, str]
    notes: Mapping[str, Any]
    problem: str = ""

    @property
    def is_void(self) -> bool:
        """Whether the run was CPU-bound, so that its timing is meaningless."""
        return self.outcome is not None and self.outcome.storm.cpu > MAX_CPU_UTILIZATION


@dataclass(frozen=True, slots=True)
class FaultRunner:
    """Runs faults. `machines(lab, directory)` creates the machines: `count` honest ones, plus any malicious peers."""

    projects: FaultProjects
    environ: Mapping[str, str]
    base: Path
    count: int
    uplink_mbit: float
    machines: Callable[[Lab, Path], list[Machine]]

    def run(self, faults: Sequence[Fault]) -> list[FaultVerdict]:
        """Run `faults` and return their verdicts. A run without a fault comes first, as the baseline for timing."""
        verdicts: list[FaultVerdict] = []
        undisturbed: StormReport | None = None
        for fault in (UNDISTURBED, *faults):
            print(f"lab: {fault.name} …", file=sys.stderr, flush=True)
            verdicts.append(self._evaluate(fault, undisturbed))
            print(format_verdicts(verdicts[-1:]), file=sys.stderr, flush=True)
            if fault is UNDISTURBED:
                outcome = verdicts[0].outcome
                if outcome is None:
                    raise BenchFailed(f"the baseline run without a fault failed: {verdicts[0].problem}")
                undisturbed = outcome.storm
        return verdicts

    def _evaluate(self, fault: Fault, undisturbed: StormReport | None) -> FaultVerdict:
        rules = tuple(rule.name for rule in fault.rules)
        notes: dict[str, Any] = {}
        try:
            outcome = self._run_fault(fault, undisturbed, notes)
        except BenchFailed as error:
            return FaultVerdict(fault.name, None, rules, {}, notes, str(error))
        broken = {rule.name: why for rule in fault.rules if (why := rule.check(outcome))}
        return FaultVerdict(fault.name, outcome, rules, broken, notes)

    def _run_fault(self, fault: Fault, undisturbed: StormReport | None, notes: dict[str, Any]) -> Outcome:
        count = self.count + len(fault.malicious_peers)
        with open_lab(count, uplink_mbit=self.uplink_mbit) as lab:
            machines = self.machines(lab, self.base / fault.name)
            with open_lan(
                lab,
                machines,
                self.projects,
                self.environ,
                notes,
                quirks=fault.quirks,
                malicious_peers=fault.malicious_peers,
            ) as lan:
                if fault.wait_for_convergence:
                    notes["met after"] = lan.wait_converged()
                if fault.warmed_up:
                    notes["warming up"] = lan.storm(self.projects.other)
                if fault.begin is not None:
                    fault.begin(lan)
                before = lan.sent()
                lan.at_half = fault.at_half
                storm = lan.storm(self.projects.project)
                second = fault.again(lan) if fault.again is not None else None
                return Outcome(
                    storm,
                    second,
                    lan.sent().since(before).copies,
                    undisturbed or storm,
                    notes.get("taken over after"),
                    tuple(wrong_files(lan)),
                    self.uplink_mbit * 1e6 / 8,
                )


def wrong_files(lan: RunningLan) -> list[str]:
    """Return the cached zips that match no upstream's, and the zips that `go` got with the wrong hash."""
    material, wrong = lan.projects, []
    roots = (material.project.modules, material.rezipped)
    known: dict[str, set[str]] = {}
    for machine in lan.machines:
        store = machine.data / "modules"
        for file in store.rglob("*.zip"):
            name = str(file.relative_to(store))
            if name not in known:
                known[name] = {_sha256(root / name) for root in roots if (root / name).is_file()}
            if _sha256(file) not in known[name]:
                wrong.append(f"{machine.host.namespace}: {name}")
        wrong += _go_sum_mismatches(machine, (material.project.source / "go.sum").read_bytes())
    return wrong


def _go_sum_mismatches(machine: Machine, go_sum: bytes) -> list[str]:
    found = []
    listed = parse_go_sum(go_sum)
    for module, has_zip in listed.modules:
        file = machine.directory / "modcache/cache/download" / FileKey(module, FileKind.ZIP).url_path
        hash_file = file.with_suffix(".ziphash")
        if has_zip and hash_file.is_file() and hash_file.read_text().strip() != listed.zip_h1(module):
            found.append(f"{machine.host.namespace}: go downloaded {module} with the wrong hash")
    return found


def _sha256(file: Path) -> str:
    with file.open("rb") as opened:
        return hashlib.file_digest(opened, "sha256").hexdigest()


def format_verdicts(verdicts: Sequence[FaultVerdict]) -> str:
    """Format a table with a row for each fault, followed by the rules that had to hold."""
    rows = [("fault", "succeeded", "time", "/ undisturbed", "zip copies", "CPU", "")]
    rows += [_row(verdict) for verdict in verdicts]
    widths = [max(len(row[i]) for row in rows) for i in range(len(rows[0]))]
    lines = ["  ".join(map(str.ljust, row, widths)).rstrip() for row in rows]
    text = [lines[0]]
    for line, verdict in zip(lines[1:], verdicts, strict=True):
        text += [line, *_rule_lines(verdict)]
    return "\n".join(text)


def _rule_lines(verdict: FaultVerdict) -> list[str]:
    if verdict.outcome is None:
        return []
    lines = []
    for rule in verdict.rules:
        why, label = verdict.broken.get(rule), LABELS.get(rule, rule)
        lines.append(f"    ok     {label}" if why is None else f"    FAILED {label}: {why}")
    return lines


def _row(verdict: FaultVerdict) -> tuple[str, str, str, str, str, str, str]:
    outcome = verdict.outcome
    if outcome is None:
        return (verdict.fault, "", "", "", "", "", f"FAILED: {verdict.problem}")
    storm = outcome.storm
    return (
        verdict.fault,
        f"{storm.expected - len(storm.failures)}/{storm.expected}",
        f"{storm.seconds:.1f} s",
        f"{storm.seconds / outcome.undisturbed.seconds:.2f}" if outcome.undisturbed is not storm else "",
        f"{outcome.copies:.3f}",
        f"{storm.cpu:.0%}",
        "VOID: CPU-bound" if verdict.is_void else "",
    )
