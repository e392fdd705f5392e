"""One developer starts alone with `p2pmods on`, and every setup asks little and ends with its next step."""

from __future__ import annotations

import os
from unittest.mock import Mock

import pytest

from p2pmods.base.system.ci import is_ci_job
from p2pmods.cli.installer.go.editor import read_env_file
from p2pmods.cli.installer.service.settings import read_settings
from p2pmods.cli.terminal import output
from p2pmods.config.state.joined_swarms import format_invite
from tests.cli.commands.machines import TEAM, create_team, fails, succeeds
from tests.cli.runner import answer

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.posix("a shell script as the service manager")]
QUESTION = "<question>\n"


async def test_nothing_changes_without_consent(machine, monkeypatch):
    ann = machine()
    before = ann.files()
    unasked = await ann.run("on")
    assert (unasked.status, "p2pmods on --yes" in unasked.err) == (1, True)
    answer(monkeypatch, "\n")
    assert "canceled" in (await ann.run("on")).err
    assert (ann.files(), ann.data.exists()) == (before, False)


async def test_being_alone_is_no_fault_and_a_team_continues_from_it(machine):
    ann, bob = machine("ann"), machine("bob")
    await ann.go_env("-w", "GOPRIVATE=git.corp.example")
    await ann.set_up("on")
    assert "GONOPROXY" not in read_env_file(ann.goenv)
    assert "hint" not in await succeeds(ann, "status")
    assert "✗" not in await succeeds(ann, "doctor")
    await bob.set_up("on")
    invite, _ = await create_team(ann)
    assert "1 teammate online" in await bob.set_up("join", invite)
    assert read_env_file(bob.goenv)["GONOPROXY"] == "p2pmods"


async def test_on_saves_the_variables_of_the_shell_only_with_consent(machine, monkeypatch):
    ann = machine()
    await ann.set_up("on", GIT_SSH="first")
    (service_file,) = ann.home.rglob("service.json")

    answer(monkeypatch, "y\n")
    await ann.set_up("on", GIT_SSH="from-a-script")
    assert "differ" not in await succeeds(ann, "on", GIT_SSH="first")
    answer(monkeypatch, "\n")
    question = await succeeds(ann, "on", GIT_SSH="declined")
    assert "GIT_SSH" in question
    assert "declined" not in question
    assert read_settings(service_file).environ["GIT_SSH"] == "first"

    earlier_node = ann.node()
    answer(monkeypatch, "y\n")
    await succeeds(ann, "on", GIT_SSH_COMMAND="second")
    saved = read_settings(service_file).environ
    assert saved["GIT_SSH_COMMAND"] == "second"
    assert "GIT_SSH" not in saved
    assert ann.node().token != earlier_node.token


async def test_start_says_that_it_opens_the_node_and_on_closes_it_only_with_consent(machine):
    ann = machine()
    ann.env |= {"P2PMODS_SUMDB": "sum.golang.org", "P2PMODS_OFFLINE": "on"}
    assert "open to the LAN" in await succeeds(ann, "start")
    still_open = await succeeds(ann, "on")
    assert "open on every network" in still_open
    assert "swarm leave public" in still_open
    assert ann.node().get("status")["peer"] is not None
    assert "Close your node to the LAN" in await ann.set_up("on")
    assert ann.node().get("status")["peer"] is None
    assert "open to the LAN" not in await succeeds(ann, "start")
    assert "every network" not in await succeeds(ann, "on")
    assert "nearby`" in await ann.set_up("init")


@pytest.mark.long
async def test_a_temporary_node_says_so_only_if_it_is_open_to_the_lan(machine, monkeypatch):
    ann = machine()
    ann.env |= {"P2PMODS_SUMDB": "sum.golang.org", "P2PMODS_OFFLINE": "on"}
    assert "LAN" not in (await ann.run("run", "--", "go", "version")).err, "it listens only on loopback"
    monkeypatch.setattr("p2pmods.cli.client.node_lease.load_settings", Mock(return_value=Mock(peer_listen=None)))
    for command in (("run", "--", "go", "version"), ("get", "example.com/greet@v1.0.0")):
        done = await ann.run(*command)
        assert (done.err.count("open to the LAN"), "LAN" in done.out) == (1, False), done
    assert "LAN" not in (await ann.run("run", "--no-mesh", "--", "go", "version")).err
    await ann.set_up("team", "create", "office")
    await succeeds(ann, "stop")
    assert "LAN" not in (await ann.run("run", "--", "go", "version")).err


@pytest.mark.parametrize("private", ["", "git.corp.example,*.internal.corp.example,git.partner.example"])
async def test_each_question_fits_a_third_of_the_screen(machine, monkeypatch, private):
    def agree(_prompt, **_options):
        print(QUESTION, end="")
        return "y"

    async def set_up(name, question_count, *command):
        out = await succeeds(machine(name), *command, P2PMODS_REPLICATE="team")
        *questions, result = out.split(QUESTION)
        assert len(questions) == question_count
        assert all(len(text.strip().splitlines()) < 24 // 3 for text in questions), out
        assert ("is ready" in result, "hint:" in result, "warning:" in result) == (True, False, False), result
        return result

    answer(monkeypatch, "")
    monkeypatch.setattr(output, "terminal_width", lambda _stream: 80)
    monkeypatch.setattr(output, "ask", agree)
    monkeypatch.setattr("p2pmods.cli.commands.machine.private_question.ask", agree)
    count = 2 if private else 1
    created = await set_up("ann", count, "team", "create", "office", "--private", private)
    assert "Next, " in await set_up("bob", count, "join", created.splitlines()[-1])
    assert "Next, " in await set_up("cy", 1, "on")


def make_read_only(monkeypatch, file):
    """Deny writing as a file mode would, but for root too."""
    access = os.access
    monkeypatch.setattr(
        os, "access", lambda path, mode, **options: (path, mode) != (file, os.W_OK) and access(path, mode, **options)
    )


async def test_read_only_go_settings_leave_one_line_to_add(machine, monkeypatch):
    ann = machine()
    before = ann.goenv.read_text()
    make_read_only(monkeypatch, ann.goenv)
    first = await ann.set_up("on")
    [line] = [line.strip() for line in first.splitlines() if line.startswith("  GOPROXY=")]
    assert (ann.goenv.read_text(), "is ready" in first, ann.node() is not None) == (before, False, True)
    again = await succeeds(ann, "on")
    assert line in again
    assert "uses the node" not in again
    ann.goenv.write_text(f"{line}\n")
    assert "uses the node" in await succeeds(ann, "on")
    assert await ann.repairs() == []
    assert f"  {before.splitlines()[1]}\n" in await succeeds(ann, "off")
    removal = await ann.run("uninstall", "--yes")
    assert (removal.status, "make the changes above" in removal.err, ann.data.exists()) == (1, True, False)


async def test_only_the_node_of_a_job_obeys_ci(machine):
    ann = machine()
    ann.env |= {"CI": "1", "P2PMODS_REPLICATE": "auto"}
    await succeeds(ann, "start")
    assert ann.node().get("projects")["replication"] is None
    await ann.set_up("on")
    assert ann.node().get("projects")["replication"]["mode"] == "own"
    await succeeds(ann, "stop")
    await succeeds(ann, "start")
    assert ann.node().get("projects")["replication"]["mode"] == "own"


def test_ci_can_be_turned_off():
    values = "", "0", "false", "False ", "no", "1", "true", "woodpecker"
    assert [value for value in values if is_ci_job({"CI": value})] == ["1", "true", "woodpecker"]


@pytest.mark.parametrize(
    "command", [("team", "create", "office"), ("join", format_invite(TEAM))], ids=["create", "join"]
)
@pytest.mark.usefixtures("impatient")
async def test_a_terminal_that_sets_ci_does_not_turn_a_teammate_into_a_job(machine, command):
    ann = machine()
    for arguments in (command, ("init",)):
        await ann.set_up(*arguments, CI="1")
        (service_file,) = ann.home.rglob("service.json")
        assert not is_ci_job(read_settings(service_file).environ)


async def test_read_only_go_settings_are_printed_without_a_password(machine, monkeypatch):
    ann = machine()
    ann.goenv.write_text(ann.goenv.read_text().replace("://", "://ann:hunter2@"))
    make_read_only(monkeypatch, ann.goenv)
    done = await ann.run("setup")
    assert "  GOPROXY=" in done.out
    assert "hunter2" not in done.out + done.err
    assert "credentials in your present GOPROXY" in done.out
    assert (done.status, "make the changes above" in done.err) == (1, True)


async def test_the_only_proxy_in_read_only_go_settings_keeps_running(machine, monkeypatch):
    ann = machine()
    await create_team(ann, "--private", "git.corp.example", "--private-via", "node")
    make_read_only(monkeypatch, ann.goenv)
    assert "still the only proxy" in await fails(ann, "off")
    assert ann.node() is not None
