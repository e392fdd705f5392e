"""A host's own words reach the user with each old answer, as one line of plain text without secrets."""

from __future__ import annotations

import pytest
import trio

from p2pmods.cli.report.session_summary import summary_lines
from p2pmods.go.gomod.module import ModuleVersion
from p2pmods.sources.upstream.limits import UpstreamLimits
from p2pmods.sources.upstream.vcs.errors import classify_error
from simulations import upstream_faults as faults
from tests.sessions import Command
from tests.sources.upstream.vcs.metered_host import LIB, MODULES, MeteredHost, go


def shown(output, environ=None):
    return classify_error(f"git ls-remote -q origin: exit status 128:\n\t{output}", "/work", "", environ).reason


@pytest.mark.parametrize(
    "secret",
    [
        "https://ada:Zq@git.example/lib",
        "https://ada:Z\x1b[0mq@git.example/lib",
        "https://sso.example/?ticket=Zq",
        "https://sso.example/#access_token=Zq",
        "Authorization: Basic Zq==",
        "Bearer Zq1.Zq.Zq",
        '{"password": "Zq1"}',
        "PRIVATE-TOKEN: Zq1",
        "ghp_ZqZqZqZqZqZqZqZq",
        "glpat-Zq_Zq-ZqZqZq-ZqZqZq",
        "Zq0123456789abcdef0123",
        "Zq from a variable",
        "Zq-of-proxy",
    ],
)
def test_no_part_of_a_secret_is_shown_wherever_the_text_is_cut(secret):
    environ = {"GIT_TOKEN": "Zq from a variable", "HTTPS_PROXY": "http://ada:Zq-of-proxy@proxy.example"}
    for padding in range(340, 540, 7):
        text = shown(f"remote: Sorry {'x' * padding} {secret} {'x' * (900 - padding)} has lapsed", environ)
        assert "Z" not in text
        assert text.startswith("remote: Sorry")
        assert text.endswith("has lapsed")


@pytest.mark.parametrize(
    "words",
    [
        "Please make sure that you are on the VPN",
        "remote: invalid token: expired",
        "remote: HTTP Basic: Access denied",
        "remote: Sign in at https://sso.example/platform-engineering-2024/login",
    ],
)
def test_words_are_shown_without_their_decoration(words):
    frame = f"remote:\nremote: {'=' * 900}\r\n"
    assert shown(f"{frame}\x1b]0;title\x07\x1b[1;31m{words}\x1b[0m\n{frame}") == words


@pytest.mark.parametrize("piece", ["\x1b]", "\x1b[", "\x9b2J\u202e\b", "token: ", "a", "://a", "\rhint: run this"])
def test_hostile_output_becomes_one_short_line(piece):
    text = shown(f"remote: no {piece * 5000}")
    assert text.isprintable()
    assert len(text) <= 800


@pytest.mark.slow
@pytest.mark.limits(upstream=UpstreamLimits(max_attempts=1))
async def test_status_and_every_command_that_got_old_answers_list_them_all(world):
    modules = [world.publish(ModuleVersion(f"example.org/m{number}", "v1.0.0")) for number in range(51)]
    async with world.node() as node:
        bystander, *commands = [await Command.begin(node, "", []) for _ in range(3)]
        world.upstream.fault("/@v/list", faults.status(404, "ask the help desk about token=Zq"))
        for module in modules:
            await node.file(module, "mod")
            async with trio.open_nursery() as nursery:
                for command in commands:
                    nursery.start_soon(node.http.get, f"{command.session['url']}/{module.path}/@v/list")
        outputs = [summary_lines(await command.end(), status) for status, command in enumerate(commands)]
        outputs.append((await node.status())["verdict"]["outage"])
        assert (await bystander.end())["old_answers"] == []
    for text in map("\n".join, outputs):
        assert all(f"{module.path}@latest (v1.0.0)" in text for module in modules)
        assert text.count("ask the help desk about token=…") == 1


@pytest.mark.go
@pytest.mark.slow
@pytest.mark.posix("a shell script stands in for SSH")
async def test_refusal_that_git_reported_once_is_shown_for_each_module(world, tmp_path):
    host = MeteredHost(tmp_path / "host")
    queries = [*(f"{path}@latest" for path in MODULES), f"{LIB}@main"]
    async with world.node(private="github.com", environ={"HTTPS_PROXY": "http://127.0.0.1:9"}) as node:
        command = await Command.begin(node, "", [], launcher=True)
        ada = host.machine("ada", GOPROXY=command.session["url"], GONOPROXY="none", TOKEN="sesame")
        await go(ada, "list", "-m", *queries)
        (host.root / "ssh").write_text('echo "remote: The visit of $TOKEN is over." >&2; exit 1')
        await go(ada, "list", "-m", *queries)
        warning = summary_lines(await command.end())[0]
    assert all(query in warning for query in queries)
    assert "remote: The visit of … is over." in warning
