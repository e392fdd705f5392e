"""Runs one day for each seed, and reports the results.

A day has four parts: random work, a pause in which everyone is online, a little more work, and the outage. A command
must work during the outage if its member ran it before the pause or is still online. The random work includes
the episodes of `troubled_work.py`, `mishaps.py` and `side_effects.py`, and on the git route those of
`cache_work.py`.
"""

from __future__ import annotations

import random
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field, replace
from functools import partial
from multiprocessing import get_context
from statistics import median
from textwrap import indent
from typing import TYPE_CHECKING, Final

from simulations.bench.children import BenchFailed
from simulations.bench.workspace import ROOT
from simulations.lab.day.benefit import Benefit, describe_benefits
from simulations.lab.day.cache_work import CacheTask, CacheWork, random_cache_tasks
from simulations.lab.day.company import Conventions, Via
from simulations.lab.day.fetched_commits import choose_authors, share_commit
from simulations.lab.day.git_down.users import User
from simulations.lab.day.mishaps import Mishap, Mishaps, random_mishaps
from simulations.lab.day.outage import IN_CI, MEMBER_CHECKS, MIXED, Outage
from simulations.lab.day.results import PRIVACY, Result
from simulations.lab.day.side_effect_rules import judge_logins
from simulations.lab.day.side_effects import SideEffect, SideEffects, random_side_effects
from simulations.lab.day.site import MEMBERS, TWINNED, Place, Programs, copy_checkout, copy_go, open_site
from simulations.lab.day.trouble import OUTAGES, Kind, Server, Trouble
from simulations.lab.day.troubled_work import Episode, TroubledWork, random_episodes
from simulations.lab.day.twin import Case
from simulations.lab.day.twin_rules import (
    EXCEPTIONS,
    FETCH_ORDER,
    OWN_CLONE,
    TRAFFIC,
    count_cases,
    excess_bytes,
    judge,
    judge_coverage,
)
from simulations.lab.day.work import COPY_TIME, Workday

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from pathlib import Path

    from simulations.lab.day.catalog import Catalog
    from simulations.lab.day.site import Site
    from simulations.lab.day.twin import Comparison

    AnyEpisode = Episode | Mishap | CacheTask | SideEffect

SIDE_EFFECTS: Final = "side-effects"  # The name for all tasks of `side_effects.py`.
STEPS: Final = 17  # Enough for each kind of work to come up.
FIRST_WAIT_TARGET: Final = 5.0  # Seconds that a member's first command may wait for dead hosts.
LATER_WAIT_TARGET: Final = 1.0
_LATE_STEPS: Final = 4
_COMPLETION: Final = "the day runs to its end"


@dataclass(frozen=True, slots=True)
class Plan:
    """What all seeds have in common. With `has_older`, every second member runs an older version.

    Each seed chooses its own `episodes` if they are None, and keeps those with the named `tasks` if there are any.
    Without `has_outage`, the day ends after the random work, and with `is_short` the outage has only its main checks.
    `via` is the route of the twin's member and of one teammate. The others are on the node route. With
    `is_alone`, there is no team. If there are `users`, the seeds take them in turn, which replaces those two fields.
    """

    catalog: Catalog
    programs: Programs
    steps: int
    has_older: bool
    episodes: Sequence[AnyEpisode] | None = None
    tasks: Sequence[str] = ()
    has_outage: bool = True
    via: Via = Via.NODE
    is_short: bool = False
    is_alone: bool = False
    users: Sequence[User] = ()

    def for_seed(self, seed: int) -> Plan:
        """Return the plan for that seed's user. The final outage needs a team."""
        if not self.users:
            return self
        user = self.users[(seed - 1) % len(self.users)]
        is_alone = user is User.LONE
        return replace(self, via=user.via or Via.GIT, is_alone=is_alone, has_outage=self.has_outage and not is_alone)


@dataclass(frozen=True, slots=True)
class Day:
    """The history and the results of one seed."""

    seed: int
    setup: str
    has_older: bool
    history: list[str] = field(default_factory=list)
    results: list[Result] = field(default_factory=list)
    comparisons: list[Comparison] = field(default_factory=list)
    benefit: Benefit = field(default_factory=Benefit)

    @property
    def failures(self) -> list[Result]:
        """The failed checks. A team with an older version has only the promises that this version made."""
        failed = [result for result in self.results if result.failure]
        return [result for result in failed if not self.has_older or result.check in (MIXED, PRIVACY, _COMPLETION)]

    def describe(self) -> str:
        """Return one line if the day passed, and otherwise its history and its failures too."""
        compared = sum(len(comparison.pairs) for comparison in self.comparisons)
        verdict = "FAILED" if self.failures else "passed"
        counts = f"{compared} commands beside the twin; {_outage_counts([self])}"
        lines = [f"seed {self.seed} ({self.setup}) {verdict}: {counts}"]
        lines += self.history if self.failures else []
        for result in self.failures:
            lines += [f"{result.check}: {result.machine}: {result.subject}", indent(result.failure, "    ")]
        return "\n".join(lines)


def make_plan(
    directory: Path, catalog: Catalog, go: Path, steps: int, checkout: Path = ROOT, older: Path | None = None
) -> Plan:
    """Copy the programs to `directory`. Every machine runs `checkout`, unless some run `older`."""
    first = copy_checkout(checkout, directory / "new", catalog.sumdb_key)
    second = first if older is None else copy_checkout(older, directory / "old", catalog.sumdb_key)
    checkouts = {name: second if number % 2 else first for number, name in enumerate(MEMBERS)}
    programs = Programs(copy_go(go, directory / "go", catalog.sumdb_key), checkouts)
    return Plan(catalog, programs, steps, has_older=older is not None, episodes=None if older is None else ())


def run_days(plan: Plan, base: Path, seeds: Sequence[int], jobs: int) -> Iterator[Day]:
    """Run `jobs` seeds at a time, each in its own process and lab."""
    with ProcessPoolExecutor(jobs, mp_context=get_context("fork")) as pool:
        yield from pool.map(partial(run_day, plan, base), seeds)


def run_day(plan: Plan, base: Path, seed: int) -> Day:
    plan = plan.for_seed(seed)
    rng = random.Random(seed)
    on_git_route = _on_git_route(plan, seed)
    directory = base / f"seed{seed}"
    with open_site(directory, plan.catalog.modules, plan.programs, Conventions.of(seed), on_git_route) as site:
        day = Workday(site, plan.catalog, rng, has_vpn=not plan.has_older, is_alone=plan.is_alone)
        outage = Outage(site, day)
        try:
            _work(plan, site, day, random.Random(f"trouble {seed}"), outage.results)
            if plan.episodes is None and not plan.tasks:
                outage.results += judge_coverage(day.comparisons)
            if plan.has_outage:
                run_outage = _run_short_outage if plan.is_short else partial(_run_outage, plan)
                run_outage(site, day, outage, rng)
            outage.check_privacy()
        except BenchFailed as error:
            outage.results.append(Result(_COMPLETION, "", "the lab", f"line {len(day.history)}", str(error)))
    results = [*judge(day.comparisons), *outage.results]
    setup = "alone" if plan.is_alone else f"{plan.via} route"
    return Day(seed, setup, plan.has_older, day.history, results, day.comparisons, outage.benefit)


def _on_git_route(plan: Plan, seed: int) -> list[str]:
    if plan.via is Via.NODE:
        return []
    checkouts = plan.programs.checkouts
    if plan.is_alone:
        return list(checkouts)
    teammates = [name for name in checkouts if name != TWINNED and checkouts[name] == checkouts[TWINNED]]
    return [TWINNED, teammates[seed % len(teammates)]]


def task_names(plan: Plan, seeds: Sequence[int]) -> list[str]:
    """Return the names that select a task for at least one of these seeds."""
    episodes = [episode for seed in seeds for episode in _all_episodes(random.Random(0), plan.for_seed(seed))]
    return sorted({name for episode in episodes for name in _names_of(episode)})


def _names_of(episode: AnyEpisode) -> set[str]:
    return {episode.task.__name__, SIDE_EFFECTS} if isinstance(episode, SideEffect) else {episode.task.__name__}


def _all_episodes(rng: random.Random, plan: Plan) -> list[AnyEpisode]:
    episodes: list[AnyEpisode] = [*random_episodes(rng), *random_mishaps(rng), *random_side_effects(rng)]
    if plan.via is Via.GIT:
        episodes += random_cache_tasks(rng, is_alone=plan.is_alone)
    rng.shuffle(episodes)
    if not plan.has_outage:  # The outage needs the member's node.
        episodes.append(SideEffect(SideEffects.uninstall_and_hand_over))
    return episodes


def _choose_episodes(rng: random.Random, plan: Plan) -> list[AnyEpisode]:
    if plan.episodes is not None:
        return list(plan.episodes)
    episodes = _all_episodes(rng, plan)
    return [episode for episode in episodes if not plan.tasks or _names_of(episode).intersection(plan.tasks)]


def _work(plan: Plan, site: Site, day: Workday, rng: random.Random, results: list[Result]) -> None:
    """Alternate between the team's work and the episodes. Check all traffic and logins, also between commands."""
    troubled = TroubledWork(site, day, plan.catalog, rng)
    mishaps = Mishaps(site, day, plan.catalog, rng)
    cache_work = CacheWork(site, day, plan.catalog, rng, results)
    side_effects = SideEffects(site, day, plan.catalog, rng, results)
    chosen = _choose_episodes(rng, plan)
    last = [episode for episode in chosen if episode.task is SideEffects.uninstall_and_hand_over]
    episodes = [episode for episode in chosen if episode not in last]

    def play(episode: AnyEpisode) -> None:
        if isinstance(episode, SideEffect):
            episode.task(side_effects, episode.route)
        elif isinstance(episode, Mishap):
            episode.task(mishaps, episode.route)
        elif isinstance(episode, CacheTask):
            cache_work.play(episode)
        else:
            troubled.play(episode)

    day.begin()
    for _ in day.work(plan.steps):
        if episodes and site.twinned in site.online():
            play(episodes.pop(0))
    day.gather()
    for episode in episodes:
        play(episode)
    troubled.finish()
    mishaps.finish()
    for episode in last:
        play(episode)
    results += judge_logins(day.comparisons, site.login_use(site.twinned), site.login_use(site.twin))
    sent = site.servers.git_bytes()
    commands = max(len(day.comparisons), plan.steps)
    clones = sum(result.exception in (OWN_CLONE, FETCH_ORDER) for result in judge(day.comparisons))
    excess = excess_bytes(sent[site.twinned.name], sent[site.twin.name], commands, clones)
    results.append(Result(TRAFFIC, "whole day", site.twinned.name, "the whole day", excess))


def _pause(day: Workday) -> None:
    day.note("everyone", f"is online for {COPY_TIME:.0f} s")
    time.sleep(COPY_TIME)


def _cut_off_servers(site: Site, day: Workday, rng: random.Random) -> None:
    for server in Server:
        trouble = Trouble(rng.choice(OUTAGES), server=server)
        day.note("outage", str(trouble))
        site.servers.start(trouble)


def _run_short_outage(site: Site, day: Workday, outage: Outage, rng: random.Random) -> None:
    """Let a CI job repeat one author's work, and then the twin's member, when that author is offline too."""
    author = site.desktop
    commits = share_commit(site, day, author, rng)
    day.run_tool(author)
    runs = [run for run in day.runs if run.member is author]
    _pause(day)

    outage.check_advice(is_host_down=False)
    _cut_off_servers(site, day, rng)
    outage.repeat_in_ci(runs)
    day.go_to(author, Place.OFFLINE)
    for commit in commits:
        outage.build_fetched(commit)
        outage.build_after_clean(commit)
    outage.repeat_on_members([(site.twinned, run) for run in runs])
    outage.check_advice(is_host_down=True)
    outage.repeat_on_twin(runs)


def _run_outage(plan: Plan, site: Site, day: Workday, outage: Outage, rng: random.Random) -> None:
    authors = choose_authors(site, rng)
    commits = [commit for author in authors for commit in share_commit(site, day, author, rng)]
    day.install_private_tool(next(author for author in authors if site.via[author] is plan.via))
    _pause(day)
    copied = len(day.runs)
    day.work_late(0 if plan.has_older else _LATE_STEPS)

    outage.check_advice(is_host_down=False)
    _cut_off_servers(site, day, rng)
    for member in rng.sample(authors, rng.choice([0, 1, 1, 1, 2])):  # Each route keeps a member who is no author.
        day.go_to(member, Place.OFFLINE)
    commits = [commit for commit in commits if commit.consumer in site.online()]
    for commit in commits:
        outage.build_fetched(commit)
    for member in rng.sample(site.online(), rng.randint(0, len(site.online()))):
        day.clean(member)
    outage.save_claims()
    for commit in commits:
        if site.via[commit.consumer] is Via.GIT:
            outage.build_after_clean(commit)

    due = [*day.runs[:copied], *(run for run in day.runs[copied:] if run.member in site.online())]
    runs = list({(run.command.line, run.command.source): run for run in reversed(due)}.values())
    attempts = [(member, run) for member in site.online() for run in runs]
    outage.repeat_on_members(rng.sample(attempts, len(attempts)))
    outage.check_advice(is_host_down=True)
    outage.repeat_in_ci(rng.sample(runs, len(runs)))
    outage.repeat_on_twin(runs)

    outage.isolate_saved_disks()
    outage.check_claims()
    if plan.has_older:
        outage.check_copies_between_versions()


def table(days: Sequence[Day]) -> list[tuple[str, ...]]:
    """Return the number of passed checks of each kind."""
    results = [result for day in days for result in day.results]
    totals = Counter((result.check, result.kind) for result in results)
    passed = Counter((result.check, result.kind) for result in results if not result.failure)
    excepted = Counter((result.check, result.kind) for result in results if result.exception)
    rows = [(*key, str(passed[key]), str(total), str(excepted[key] or "")) for key, total in sorted(totals.items())]
    return [("check", "kind", "passed", "of", "by an exception"), *rows]


def twin_table(days: Sequence[Day]) -> list[tuple[str, ...]]:
    """Return the totals of the member and its twin. The times are of the commands that succeeded on both."""
    comparisons = [comparison for day in days for comparison in day.comparisons]
    pairs = [pair for comparison in comparisons for pair in comparison.pairs]
    successes = sum(not pair.member.status for pair in pairs), sum(not pair.twin.status for pair in pairs)
    sent = sum(it.member_bytes for it in comparisons), sum(it.twin_bytes for it in comparisons)
    rows = [
        (f"{len(pairs)} commands", "member", "twin"),
        ("succeeded", *map(str, successes)),
        ("from the Git host", *(f"{count / 1e6:.1f} MB" for count in sent)),
    ]
    for name, kinds in (("without trouble", {Kind.NONE}), ("with trouble", set(Kind) - {Kind.NONE})):
        some = [pair for it in comparisons if it.trouble.kind in kinds for pair in it.pairs]
        times = [(it.member.seconds, it.twin.seconds) for it in some if it.member.status == it.twin.status == 0]
        if columns := list(zip(*times, strict=True)):
            rows.append((f"median time {name}", *(f"{median(column):.2f} s" for column in columns)))
            rows.append((f"worst time {name}", *(f"{max(column):.2f} s" for column in columns)))
    return rows


def _outage_counts(days: Sequence[Day]) -> str:
    """Count the distinct commands of each day, and their runs. A command worked if it did so on every machine."""
    runs = [(day.seed, result) for day in days for result in day.results if result.check in (*MEMBER_CHECKS, IN_CI)]
    if not runs:
        return "no final outage"
    commands = {(seed, result.subject) for seed, result in runs}
    failed = [(seed, result.subject) for seed, result in runs if result.failure]
    return (
        f"in the final outage, {len(commands.difference(failed))} of {len(commands)} distinct commands worked"
        f" on every machine ({len(runs) - len(failed)} of {len(runs)} runs)"
    )


def _runs_by_route(days: Sequence[Day]) -> Iterator[str]:
    for check in (*MEMBER_CHECKS, IN_CI):
        if results := [result for day in days for result in day.results if result.check == check]:
            yield f"    {check}: {sum(not result.failure for result in results)} of {len(results)} runs"


def summary(days: Sequence[Day]) -> str:
    cases = count_cases([comparison for day in days for comparison in day.comparisons])
    exceptions = Counter(result.exception for day in days for result in day.results)
    first: dict[tuple[int, str], float] = {}
    later = []
    for day in days:
        for result in (result for result in day.results if result.check in MEMBER_CHECKS):
            if (day.seed, result.machine) in first:
                later.append(result.waited)
            else:
                first[day.seed, result.machine] = result.waited
    lines = [
        f"{sum(not day.failures for day in days)} of {len(days)} seeds passed",
        *(f"commands with {case}: {cases[case]}" for case in Case),
        *(f"exceptions because {reason}: {exceptions[reason]}" for reason in EXCEPTIONS),
        _outage_counts(days),
        *_runs_by_route(days),
    ]
    if not first:
        return "\n".join(lines)
    lines += describe_benefits([day.benefit for day in days])
    for name, waits, target in (("first", [*first.values()], FIRST_WAIT_TARGET), ("later", later, LATER_WAIT_TARGET)):
        lines.append(
            f"the members' {name} commands waited at most {max(waits, default=0):.1f} s;"
            f" {sum(wait > target for wait in waits)} of {len(waits)} waited more than {target:.0f} s"
        )
    return "\n".join(lines)
