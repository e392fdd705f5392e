"""The dashboard in a real browser: Debian's chromium, or any Chromium on PATH."""

from __future__ import annotations

import os
import re
import shutil
import time
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any

import ifaddr
import pytest
import trio
from selenium import webdriver
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.wait import WebDriverWait

from p2pmods.builds.projects.limits import ProjectLimits
from p2pmods.builds.sessions.go_sessions import GoSessions
from p2pmods.builds.sessions.session_stats import SessionStats
from p2pmods.features.build_cache.service import BuildCache
from p2pmods.go.gomod.info import Info, format_info
from p2pmods.go.gomod.module import FileKey, FileKind, ModuleVersion
from p2pmods.mesh.discovery import network_watch
from p2pmods.mesh.team.report import TeamView
from p2pmods.node.control import git_hosts
from p2pmods.node.control.mesh_commands import MeshCommands
from p2pmods.store.trust.evidence import Source, SourceKind
from tests import go_commands
from tests.builds.projects.samples import QUICK, add_project, session_request, wait_summary, write_files
from tests.mesh.private_swarms import OFFICE
from tests.node.nearby_laptops import laptop
from tests.node.nearby_laptops import start as start_nearby
from tests.privacy import FixedPrivacy
from tests.sources.upstream.vcs.failing_hosts import LoginHost
from tests.sources.upstream.vcs.metered_host import LIB, MeteredHost
from tests.world import WIDGET, open_cluster, wait_offered, wait_until_connected

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    from tests.world import Client, World

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
DRIVER = shutil.which("chromedriver")
FLAGS = (
    "--headless=new --disable-gpu --disable-quic --no-first-run --disable-background-networking"
    " --disable-component-update --disable-sync --window-size=1200,1000"
    " --force-prefers-reduced-motion"  # Without a GPU, the animation of a transfer keeps a processor busy.
)
TIMEOUT = 90.0  # Seconds. The page polls less often if its requests are slow, as they are on a busy machine.
FAST_TIMERS = "const later = setTimeout; window.setTimeout = (work, time) => later(work, time / 10)"
SKIP_A_MINUTE = "const now = performance.now.bind(performance); performance.now = () => now() + 60_000"
# Markup, a color escape and a right-to-left override.
HOSTILE = "<img src=x onerror=document.title='pwned'>\x1b[31m\u202egnp.exe"
SHOWN = "<img src=x onerror=document.title='pwned'>\\u{1b}[31m\\u{202e}gnp.exe"

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not (CHROMIUM and DRIVER), reason="no chromium and chromedriver on PATH"),
]


class Page:
    """A browser. Its methods block."""

    def __init__(self, profile: Path) -> None:
        options = webdriver.ChromeOptions()
        options.binary_location = CHROMIUM or ""
        as_root = ["--no-sandbox"] if hasattr(os, "getuid") and os.getuid() == 0 else []
        for flag in (*FLAGS.split(), *as_root, f"--user-data-dir={profile}"):
            options.add_argument(flag)
        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        self.driver = webdriver.Chrome(options=options, service=Service(DRIVER))

    def run(self, script: str, *arguments: object) -> Any:
        return self.driver.execute_script(script, *arguments)

    def text(self, selector: str = "body") -> str:
        return str(self.run("return document.querySelector(arguments[0]).innerText", selector))

    def is_shown(self, selector: str) -> bool:
        return bool(self.run("return document.querySelector(arguments[0]).checkVisibility()", selector))

    def wait(self, condition: Callable[[], object]) -> None:
        WebDriverWait(self.driver, TIMEOUT, 0.05).until(lambda _: condition())

    def wait_text(self, text: str, selector: str = "body") -> None:
        self.wait(lambda: text in self.text(selector))

    def problems(self) -> list[str]:
        """Return the browser's warnings and errors, such as policy violations, exceptions and missing files."""
        return [
            entry["message"] for entry in self.driver.get_log("browser") if entry["level"] in ("WARNING", "SEVERE")
        ]


@pytest.fixture(scope="module")
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Page]:
    page = Page(tmp_path_factory.mktemp("profile"))
    yield page
    page.driver.quit()


@pytest.fixture
def page(browser: Page) -> Iterator[Page]:
    """A new tab without a key."""
    first = browser.driver.current_window_handle
    browser.driver.switch_to.new_window("tab")
    browser.driver.execute_cdp_cmd("Page.addScriptToEvaluateOnNewDocument", {"source": FAST_TIMERS})
    yield browser
    browser.driver.close()
    browser.driver.switch_to.window(first)
    browser.problems()


async def in_thread(work: Callable[..., object], *arguments: object) -> None:
    await trio.to_thread.run_sync(partial(work, *arguments))


async def open_page(page: Page, node: Client) -> str:
    """Open the dashboard as `p2pmods open` does, and return the link."""
    link = str((await node.control("POST", "links", {}))["url"])
    await in_thread(page.driver.get, link)
    await in_thread(page.wait, lambda: page.run("return !document.getElementById('node').hidden"))
    return link


async def test_a_link_opens_one_tab_and_no_other(world: World, page: Page) -> None:
    async with world.node() as node:
        await in_thread(page.driver.get, f"{node.node.url}/")
        assert "p2pmods open" in page.text("#sign-in")
        link = await open_page(page, node)
        assert "#" not in page.driver.current_url
        await in_thread(page.driver.refresh)
        await in_thread(page.wait_text, "No build has downloaded anything yet")
        assert page.problems() == []

        def steal() -> None:
            page.driver.switch_to.new_window("tab")
            page.driver.get(link)
            page.wait_text("already used", "#sign-in")
            assert not page.run("return sessionStorage.length")
            page.driver.close()
            page.driver.switch_to.window(page.driver.window_handles[-1])

        await in_thread(steal)


@pytest.mark.long
async def test_dashboard_shows_sharing_nearby(world: World, page: Page, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(network_watch, "ifaddr", ifaddr)
    async with laptop(world, "organizer") as organizer, laptop(world) as node:
        await start_nearby(node, address=organizer.peer)
        await open_page(page, node)
        await in_thread(page.wait_text, "1 peer nearby", "#swarms")
        assert re.search(
            r"Anyone on this network \(\w+\) can see.*Ends at .*\d:\d\d", page.text("#swarms"), re.DOTALL
        )
        await node.control("DELETE", "nearby")
        await in_thread(page.wait, lambda: "Nearby" not in page.text("#swarms"))
        assert page.problems() == []


async def test_dashboard_shows_transfers_between_peers(world: World, page: Page) -> None:
    world.publish(text=b"package widget\n" * 100_000)
    async with open_cluster(world) as cluster:
        cedar = await cluster.start("cedar", name="cedar")
        await cedar.file(WIDGET, "zip")
        await cedar.file(WIDGET, "mod")
        ann = await cluster.start("ann", cedar, name="ann")
        await wait_until_connected(cedar, ann)
        await wait_offered(ann)
        await open_page(page, ann)
        assert not page.is_shown("#activity")
        await ann.file(WIDGET, "zip")
        await in_thread(page.wait_text, "from cedar", "#transfers")
        assert page.is_shown("#activity")
        assert str(WIDGET) in page.text("#transfers")
        assert "cedar" in page.text("#machines")
        await in_thread(page.wait_text, "from teammates, nothing from upstream", "#headline")
        page.run(SKIP_A_MINUTE)
        await in_thread(page.wait_text, "of downloads saved\nfrom peers", "#benefit")
        assert "command" not in page.text("#benefit")
        await in_thread(page.wait, lambda: not page.is_shown("#activity"))
        await open_page(page, cedar)
        await in_thread(page.wait_text, "Uploaded ", "#headline")
        assert page.text("#headline").endswith(" to 1 teammate.")
        assert page.problems() == []


def zeros(page: Page) -> list[str]:
    """Return the lines of the page that show a figure of zero."""
    return [line for line in page.text().splitlines() if re.search(r"(?<![\w.,:])0(\.0)?(?![\w.:])", line)]


@pytest.mark.long
async def test_a_new_team_shows_no_zeros(world: World, page: Page) -> None:
    async with world.node(**world.meshed()) as node:
        await node.control("POST", "swarms", {**OFFICE.to_json(), "patterns": "corp.example"})
        await add_project(world, node, world.publish())
        await open_page(page, node)
        await in_thread(page.wait_text, "No project is fully cached", "#projects-summary")
        assert not page.is_shown("#benefit")
        assert zeros(page) == []


@pytest.mark.long
@pytest.mark.limits(projects=QUICK)
async def test_what_builds_got_is_not_shown_as_the_total_of_all_downloads(world: World, page: Page) -> None:
    world.publish()
    async with world.node(replicate="own") as node:
        await add_project(world, node, WIDGET)
        await wait_summary(node, lambda summary: summary["ready"])
        used = len((await node.file(WIDGET, "mod")).content)
        await open_page(page, node)
        background = used + len(world.zips[WIDGET])
        assert page.text("#benefit").splitlines() == [
            f"{background} B",
            "downloaded in the background",
            "from upstream",
        ]
        assert page.text("#headline") == f"Builds got {used} B from upstream."
        assert "only once a build uses it" in page.text("#lead")
        assert zeros(page) == []


EMPTY_SPACE = """  // pixels below the last text of each card
const bottom = (one) => one.getBoundingClientRect().bottom;
const texts = (card) => [...card.querySelectorAll("*")].filter((one) => !one.children.length && one.innerText);
const cards = [...document.querySelectorAll("section")].filter((one) => one.checkVisibility());
return cards.map((card) => bottom(card) - Math.max(...texts(card).map(bottom)));
"""


@pytest.mark.long
async def test_on_a_phone_no_card_has_an_empty_half(world: World, page: Page) -> None:
    async with world.node() as node:
        await open_page(page, node)
        phone = {"width": 390, "height": 800, "deviceScaleFactor": 1, "mobile": True}
        page.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", phone)
        try:
            assert max(page.run(EMPTY_SPACE)) < 60
        finally:
            page.driver.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


def quiet_peer(node: str, name: str) -> dict[str, Any]:
    """Return the `peers` entry of a machine with which nothing has been exchanged."""
    nothing = {"files": 0, "bytes": 0}
    about = {"node_id": node, "name": name, "version": None, "address": None, "state": "alive", "swarm": "public"}
    link = {"rtt_ms": 1.0, "linked": True, "given": nothing, "received": nothing, "giving": None, "receiving": None}
    return about | link | {"swarms": ["public"], "teammate": False, "not_uploading": None}


def downloading_from(peers: list[dict[str, Any]]) -> Callable[[object], list[dict[str, Any]]]:
    """Return a replacement for `peers_in_all_swarms`, in which more bytes have arrived from `peers` at each call."""
    calls = count(1)
    return lambda _: [peer | {"received": {"files": 1, "bytes": 1000 * next(calls)}} for peer in peers]


def team_member(number: int, **changes: object) -> dict[str, Any]:
    about = {"node_id": f"{number:08}".ljust(52, "a"), "name": f"laptop-{number}", "role": "member", "invite": None}
    state = {"is_self": False, "is_online": True, "not_uploading": None, "has_left": False, "has_policy": True}
    return about | state | {"last_seen": time.time(), "version": "0.2.0", "short_version": "0.2.0"} | changes


# The rows of a table that are completely visible without scrolling the page or the table.
VISIBLE_ROWS = """
const table = document.querySelector(arguments[0]);
const limit = Math.min(innerHeight, table.getBoundingClientRect().bottom + 1);
const rows = [...table.querySelectorAll("tbody tr")];
return rows.filter((row) => row.getBoundingClientRect().bottom <= limit).map((row) => row.innerText);
"""


@pytest.mark.parametrize("size", [4, 200])
async def test_the_first_screen_shows_the_projects_and_who_cannot_supply_modules(
    world: World, page: Page, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, size: int
) -> None:
    members = [team_member(0, is_self=True), *map(team_member, range(1, size - 2))]
    members.append(team_member(size - 2, is_online=False, last_seen=time.time() - 30.5 * 86400))
    members.append(team_member(size - 1, not_uploading="on battery"))
    team = {"name": "office", "id": None, "members": members, "non_members": [], "invites": [], "membership": None}
    monkeypatch.setattr(TeamView, "report", lambda _: team)
    async with world.node(**world.meshed()) as node:
        for name in ("api", "billing", "tools", "web"):
            project = tmp_path / "a-directory-with-a-rather-long-name" / name
            write_files(project, {"go.mod": "require (" if name == "tools" else "module m\ngo 1.21\n"})
            await node.control("POST", "sessions", {"go_sum": "", "project": str(project)})
        screen = {"width": 1280, "height": 900, "deviceScaleFactor": 1, "mobile": False}
        page.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", screen)
        await open_page(page, node)
        await in_thread(page.wait_text, "3 of 4 projects fully cached", "#projects-summary")
        projects, rows = page.run(VISIBLE_ROWS, "#projects"), page.run(VISIBLE_ROWS, "#members")
        assert len(projects) == 4
        assert projects[0].split()[:2] == ["tools", "unknown:"]
        assert f"{size - 3} of {size - 1} teammates can supply modules" in page.text("#members-summary")
        assert len(rows) >= 4
        assert rows[0].startswith(f"laptop-{size - 1}\tno (on battery)")
        assert rows[1].startswith(f"laptop-{size - 2}\tno (offline for 30 days)")
        assert page.text().count(f"laptop-{size - 1}") == 1
        assert page.run("return document.querySelectorAll('#members tbody tr').length") == size
        assert page.run("return document.documentElement.scrollHeight") < 2000
        assert page.problems() == []


@pytest.mark.limits(projects=ProjectLimits(project_ttl=0))
async def test_dashboard_shows_resting_projects_and_many_vanished_versions(
    world: World, page: Page, tmp_path: Path
) -> None:
    modules = [ModuleVersion(f"example.org/gone{number}", "v1.0.0") for number in range(300)]
    async with world.node() as node:
        await node.control("POST", "projects", {"action": "use", **session_request(tmp_path / "shop", *modules)})
        node.node.store.vanished.add(f"{module}.zip" for module in modules)
        await open_page(page, node)
        await in_thread(page.wait_text, "300 versions", "#vanished-summary")
        assert f"{modules[0]}\t{tmp_path / 'shop'} (resting)\tno known copy" in page.text("#vanished")
        assert page.run("return document.querySelectorAll('#vanished tbody tr').length") == 100
        assert "shop\tresting" in page.text("#projects")
        assert page.text("#projects-summary") == ""
        assert page.problems() == []


async def test_dashboard_shows_the_verdict_the_team_and_compiled_packages(
    world: World, page: Page, monkeypatch: pytest.MonkeyPatch
) -> None:
    teammate = quiet_peer("a" * 52, "ann") | {"swarms": ["office"], "teammate": True}
    monkeypatch.setattr(
        MeshCommands, "peers_in_all_swarms", downloading_from([quiet_peer("b" * 52, "ann"), teammate])
    )
    traffic = {"given": {"packages": 0, "bytes": 0}, "received": {"packages": 362, "bytes": 9_000_000}}
    monkeypatch.setattr(BuildCache, "traffic", lambda _: traffic | {"peers": {teammate["node_id"]: traffic}})
    build = {"command": "go build", "directory": "/src", "count": 1, "at": 1.0, "running": False}
    build |= {"givers": {"colleagues": 0, "strangers": 0}, "compiled": {"packages": 362, "peers": 1}}
    monkeypatch.setattr(GoSessions, "report", lambda _: [{**SessionStats().summary(FixedPrivacy()), **build}])
    async with world.node(**world.meshed()) as node:
        await node.control("POST", "swarms", {**OFFICE.to_json(), "patterns": "corp.example"})
        await open_page(page, node)
        verdict = (await node.status())["verdict"]
        assert page.text("#verdict") == verdict["text"].replace("`", "")
        assert verdict["attention"][0]["text"] in page.text("#attention")
        assert "p2pmods team setup" in page.text("#attention")
        for text in ("Team office", "corp.example", "Closed to the LAN"):
            assert text in page.text("#swarms")
        await in_thread(page.wait_text, "from ann (not a teammate)", "#transfers")
        assert page.text("#machines .teammate").startswith("ann")
        assert "362 compiled packages from teammates" in page.text("#headline")
        assert "362 compiled packages from 1 teammate" in page.text("#commands")
        traffic["received"] = {"packages": 400, "bytes": 10_000_000}
        await in_thread(page.wait_text, "400 compiled packages", "#transfers")
        assert page.problems() == []


async def test_untrusted_names_and_errors_are_rendered_as_text(
    world: World, page: Page, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    peer = {**quiet_peer("a" * 52, HOSTILE), "address": HOSTILE, "receiving": HOSTILE}
    monkeypatch.setattr(MeshCommands, "peers_in_all_swarms", downloading_from([peer]))
    team = {"name": "office", "members": [team_member(1, name=HOSTILE, not_uploading=HOSTILE)], "invites": []}
    monkeypatch.setattr(TeamView, "report", lambda _: team)
    project = tmp_path / HOSTILE.replace("/", "")
    hashes = f"{WIDGET.path} {WIDGET.version}/go.mod h1:{'A' * 43}=\n"
    go_mod = f"module example.com/main\ngo 1.21\nrequire {WIDGET.path} {WIDGET.version}\n"
    write_files(project, {"go.mod": go_mod, "go.sum": hashes, "broken/go.mod": "require ("})
    async with world.node(**world.meshed()) as node:
        source = Source(SourceKind.UPSTREAM, HOSTILE, 1.0)
        node.node.store.refuse(FileKey(WIDGET, FileKind.ZIP), source, HOSTILE)
        node.node.store.alarms.raise_alarm(f"other:{HOSTILE}", HOSTILE)
        for directory in (project, project / "broken"):
            await node.control("POST", "sessions", {"go_sum": hashes, "project": str(directory)})
        await open_page(page, node)
        page.run("for (const one of document.querySelectorAll('main > details')) one.open = true")
        for selector in ("#machines", "#transfers", "#projects", "#members", "#peers", "#refused"):
            await in_thread(page.wait_text, SHOWN, selector)
        await in_thread(page.wait_text, "gnp.exe", "#alarms")
        assert "unterminated block" in page.text("#projects")
        assert page.run("return document.querySelectorAll('main img').length") == 0
        assert "pwned" not in page.driver.title
        assert not {"\x1b", "\u202e"} & set(page.run("return document.documentElement.outerHTML"))
        assert "p2pmods get" not in page.text("#projects"), "nobody should paste that name"
        assert page.problems() == []


@pytest.mark.long
async def test_ten_thousand_modules_and_three_hundred_machines_stay_quick(
    world: World, page: Page, monkeypatch: pytest.MonkeyPatch
) -> None:
    peers = [quiet_peer(f"{i:052}", f"desk-{i}") for i in range(300)]
    monkeypatch.setattr(MeshCommands, "peers_in_all_swarms", lambda _: peers)
    world.publish()
    async with world.node() as node:
        await node.file(WIDGET, "zip")
        await node.wait_proven()
        store = node.node.store
        stored = store.indexed_copies(FileKey(WIDGET, FileKind.ZIP))[0]
        await in_thread(add_rows, store, stored, 10_000)
        await open_page(page, node)
        await in_thread(page.wait_text, "10,001 versions", "#found")
        await in_thread(page.wait_text, "(300)", "#peers")
        page.driver.find_element("id", "search").send_keys("acme/lib77")
        started_at = time.monotonic()
        await in_thread(page.wait_text, "100 of 111 matches", "#found")
        assert time.monotonic() - started_at < 5
        assert page.run("return document.querySelectorAll('*').length") < 2000


CROSSED_LABELS = """  // the peer labels that a line crosses
const others = [...document.querySelectorAll("#machines li:not(.me)")];
const labels = others.map((one) => [one.title, one.lastChild.getBoundingClientRect()]);
const inside = ({ x, y }, box) => x > box.left && x < box.right && y > box.top && y < box.bottom;
const found = new Set();
for (const path of document.querySelectorAll("#flows path"))
  for (let i = 0; i <= 100; i++) {
    const at = path.getPointAtLength((path.getTotalLength() * i) / 100).matrixTransform(path.getScreenCTM());
    for (const [name, box] of labels) if (inside(at, box)) found.add(name);
  }
return [...found];
"""
LOW_CONTRAST = """  // the texts whose contrast with their background is below WCAG AA
const canvas = new OffscreenCanvas(1, 1).getContext("2d", { willReadFrequently: true });
const light = (color) => {
  canvas.fillStyle = color;
  canvas.fillRect(0, 0, 1, 1);
  const [r, g, b] = [...canvas.getImageData(0, 0, 1, 1).data].map((c) => c / 255)
    .map((c) => (c <= 0.04045 ? c / 12.92 : ((c + 0.055) / 1.055) ** 2.4));
  return 0.2126 * r + 0.7152 * g + 0.0722 * b;
};
const behind = (one) => {
  const color = getComputedStyle(one).backgroundColor;
  return color === "rgba(0, 0, 0, 0)" ? behind(one.parentElement) : color;
};
const faint = [];
for (const one of document.querySelectorAll("body *")) {
  const isText = [...one.childNodes].some((child) => child.nodeType === 3 && child.data.trim());
  if (!one.checkVisibility() || !(isText || one.placeholder)) continue;
  const color = getComputedStyle(one, one.placeholder ? "::placeholder" : null).color;
  const [a, b] = [light(color), light(behind(one))].sort((a, b) => b - a);
  if ((a + 0.05) / (b + 0.05) < 4.5) faint.push(one.outerHTML);
}
return faint;
"""


@pytest.mark.long
async def test_peer_labels_are_legible(world: World, page: Page, monkeypatch: pytest.MonkeyPatch) -> None:
    names = ["ann", "cedar", "a-build-server-of-the-platform-team-in-the-cellar", "mac-mini", "zoe", "eve", "desk-7"]
    peers: list[dict[str, Any]] = []
    monkeypatch.setattr(MeshCommands, "peers_in_all_swarms", downloading_from(peers))
    async with world.node() as node:
        await open_page(page, node)
        for name in names:
            peers.append(quiet_peer(f"{len(peers):052}", name))
            await in_thread(page.wait_text, name[:5], "#machines")
            assert page.run(CROSSED_LABELS) == []
        for scheme in ("light", "dark"):
            features = [{"name": "prefers-color-scheme", "value": scheme}]
            page.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": features})
            assert page.run(LOW_CONTRAST) == []


@pytest.mark.long
async def test_updates_keep_the_layout_and_the_focus(
    world: World, page: Page, monkeypatch: pytest.MonkeyPatch
) -> None:
    peers = [quiet_peer(f"{i:052}", f"desk-{i}") for i in range(2)]
    monkeypatch.setattr(MeshCommands, "peers_in_all_swarms", downloading_from(peers))
    position_below = "return document.getElementById('summary-title').offsetTop"
    world.publish()
    async with world.node() as node:
        await node.file(WIDGET, "zip")
        await open_page(page, node)
        await in_thread(page.wait_text, "desk-1", "#machines")
        await in_thread(page.wait_text, str(WIDGET), "#modules")
        page.run("document.querySelector('#modules summary').focus()")
        before = page.run(position_below)
        peers += [quiet_peer(f"{i:052}", f"desk-{i}") for i in range(2, 8)]
        await in_thread(page.wait_text, "from desk-7", "#transfers")
        assert page.run(position_below) == before
        await node.file(world.publish(ModuleVersion("example.org/acme/later", "v1.0.0")), "zip")
        await in_thread(page.wait_text, "2 modules", "#summary")
        await in_thread(page.driver.execute_async_script, "setTimeout(arguments[0], 3000)")
        assert page.run("return document.activeElement.innerText").startswith(str(WIDGET))


def add_rows(store: Any, stored: Any, number: int) -> None:
    """Add index rows for `number` other modules, copied from `stored`."""
    from dataclasses import replace

    keys = [FileKey(ModuleVersion(f"example.org/acme/lib{i}", "v1.0.0"), FileKind.ZIP) for i in range(number)]
    store._core.rows.put_many(replace(stored, key=key, path=store._core.layout.file(key)) for key in keys)


async def test_dashboard_shows_the_address_for_guests(world: World, page: Page) -> None:
    async with world.node() as node:
        shared = await node.control("POST", "share", {"open": True, "address": "127.0.0.1"})
        await open_page(page, node)
        await in_thread(page.wait_text, shared["urls"][0], "#guests")
        await in_thread(page.wait_text, "No downloads", "#guests")
        assert page.problems() == []


@pytest.mark.long
async def test_dashboard_is_usable_with_only_the_keyboard(world: World, page: Page) -> None:
    world.publish()
    async with world.node() as node:
        await node.file(WIDGET, "zip")
        await open_page(page, node)

        def type_in() -> None:
            page.run("document.activeElement.blur()")
            keys = webdriver.ActionChains(page.driver)
            keys.send_keys(Keys.TAB, Keys.ENTER).perform()  # The first tab stop leads to the search field.
            # Insert it all at once, so that only one search runs.
            page.driver.execute_cdp_cmd("Input.insertText", {"text": "widget"})
            page.wait_text("1 match.", "#found")
            keys.send_keys(Keys.TAB, Keys.ENTER).perform()
            page.wait_text("verified by sum.example.org", "#modules")

        await in_thread(type_in)
        nameless = (
            "return [...document.querySelectorAll('button, input, section')].filter((one) => !(one.innerText ||"
        )
        nameless += " one.labels?.length || one.getAttribute('aria-labelledby'))).length"
        assert page.run(nameless) == 0


@pytest.mark.long
async def test_hidden_tab_does_not_poll(world: World, page: Page) -> None:
    count_requests = (
        "return performance.getEntriesByType('resource').filter((one) => one.name.endsWith('/live')).length"
    )
    hide = "Object.defineProperty(document, 'hidden', { value: arguments[0], configurable: true });"
    async with world.node() as node:
        await open_page(page, node)
        await in_thread(page.wait, lambda: page.run(count_requests) >= 2)
        page.run(hide, True)
        max_requests = page.run(count_requests) + 1  # One request may be in flight.
        # Five times the polling interval.
        await in_thread(page.driver.execute_async_script, "setTimeout(arguments[0], 10_000)")
        assert page.run(count_requests) <= max_requests
        page.run(hide + "document.dispatchEvent(new Event('visibilitychange'))", False)
        await in_thread(page.wait, lambda: page.run(count_requests) > max_requests)


async def test_dashboard_reports_a_stopped_or_restarted_node(world: World, page: Page) -> None:
    async with world.node() as node:
        await open_page(page, node)
        port = node.node.url.rpartition(":")[2]
    await in_thread(page.wait_text, "Reconnecting", "#notice")
    assert "p2pmods status" in page.text("#attention")
    assert "not responding" in page.text("#verdict")
    async with world.node(listen=f"127.0.0.1:{port}"):
        await in_thread(page.wait_text, "restarted", "#sign-in")


@pytest.mark.go
async def test_go_commands_are_listed_with_their_downloads_and_failures(world: World, page: Page) -> None:
    directory = go_commands.project(world, [world.publish()], "<img src=x>")
    async with world.node() as node:
        await open_page(page, node)
        await go_commands.go(node, directory, "mod download")
        await go_commands.go(node, directory, f"mod download {WIDGET.path}@v1.9.9", check=False)
        for text in ("1 module from upstream", "<img src=x>", f"cannot download {WIDGET.path}@v1.9.9"):
            await in_thread(page.wait_text, text, "#commands")
        assert page.problems() == []


async def test_rules_and_a_cooldown_that_work_are_not_shown_as_problems(world: World, page: Page) -> None:
    world.publish()
    young = world.publish(ModuleVersion("example.org/acme/young", "v1.0.0"))
    released = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
    world.upstream.files[f"/{young.path}/@v/v1.0.0.info"] = format_info(Info(young.version, released))
    async with world.node(cooldown="7d", deny=WIDGET.path) as node:
        await node.control("POST", "sessions", session_request(world.directory, WIDGET))
        await node.file(WIDGET, "mod")
        assert (await node.file(WIDGET, "zip")).status_code == 403
        assert "cooldown" in (await node.get(f"/{young.path}/@v/list")).text
        assert (await node.status())["verdict"]["attention"] == []
        await open_page(page, node)
        await in_thread(page.wait_text, f"{WIDGET} is denied", "#projects")
        assert "missing" not in page.text("#projects")
        assert page.problems() == []


@pytest.mark.limits(projects=QUICK)
async def test_dashboard_explains_a_withheld_module(world: World, page: Page) -> None:
    module = world.publish(ModuleVersion("example.com/lib", "v1.0.0"))
    async with world.node(replicate="own") as node:
        await add_project(world, node, module, action="use")
        await wait_summary(node, lambda summary: summary["withheld"])
        await open_page(page, node)
        await in_thread(page.wait_text, "same owner", "#withheld")
        assert "projects add" in page.text("#withheld")
        assert f"lacks {module} (not downloading" in page.text("#projects")
        assert "p2pmods get" not in page.text("#projects")
        assert page.problems() == []


@pytest.mark.go
@pytest.mark.posix("a shell script as SSH")
@pytest.mark.parametrize("offline", [False, True])
async def test_git_host_is_tried_when_a_person_looks_and_never_by_a_poll(
    world: World,
    page: Page,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    request: pytest.FixtureRequest,
    offline: bool,
) -> None:
    monkeypatch.setattr(git_hosts, "HOST_TIMEOUT", 600)
    host = LoginHost()
    request.addfinalizer(host.server_close)
    host.anonymous, host.text = 503, HOSTILE
    user = MeteredHost(tmp_path / "host").machine("ada") | host.route("ada:s3cret@")
    count_polls = (
        "return performance.getEntriesByType('resource').filter((item) => item.name.endsWith('live')).length"
    )
    async with world.node(environ=user, private="github.com", offline=offline) as node:
        project = session_request(tmp_path / "app", ModuleVersion(LIB, "v1.0.0"))
        await node.control("POST", "projects", {"action": "add", **project})
        if offline:
            assert (await node.control("GET", "git-hosts"))["hosts"] == []
            return
        await open_page(page, node)
        await in_thread(page.wait_text, "Your Git host was down", "#verdict")
        assert "p2pmods run" in page.text("#attention")
        assert "<img src=x" in page.text("#attention")
        polls = page.run(count_polls)
        page.run(SKIP_A_MINUTE)
        await in_thread(page.wait, lambda: page.run(count_polls) > polls + 3)
        assert host.requests == 1

        host.anonymous = 401
        page.run("document.dispatchEvent(new Event('visibilitychange'))")
        await in_thread(page.wait_text, "github.com is up", "#swarms")
        assert "Git host" not in page.text("#verdict")
        assert host.logins == []
        assert page.problems() == []
