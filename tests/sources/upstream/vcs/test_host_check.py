"""Only a host that is unreachable or failing is down, and a check leaves the user's logins alone."""

from __future__ import annotations

import shlex
import shutil
import socket
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from p2pmods.sources.upstream.vcs import host_check
from p2pmods.sources.upstream.vcs.anonymous import is_openssh
from p2pmods.sources.upstream.vcs.host_check import MAX_HOSTS, PASSWORD_HELD_BACK, check_hosts
from p2pmods.sources.upstream.vcs.logins import RejectedLogins
from tests.sources.upstream.vcs.failing_hosts import LoginHost, saved_login, ssh_that_says
from tests.sources.upstream.vcs.metered_host import LIB, MODULES, MeteredHost

pytestmark = [pytest.mark.slow, pytest.mark.go, pytest.mark.posix("a shell script as SSH")]
needs_ssh = pytest.mark.skipif(not shutil.which("ssh"), reason="no OpenSSH on PATH")

VANITY = "git.corp.example/team/lib"


@pytest.fixture
def user(tmp_path):
    return MeteredHost(tmp_path / "host").machine("ada")


@pytest.fixture
def home(user):
    return Path(user["HOME"])


@pytest.fixture
def host():
    with LoginHost() as host:
        yield host


@pytest.fixture
def logins(tmp_path):
    return RejectedLogins(tmp_path)


def check(environ, logins=None, paths=(LIB,), timeout=600):
    (found,) = check_hosts(paths, environ, timeout, logins).values()
    return found


def through_proxy(host, login=""):
    return {"GOINSECURE": "*", **dict.fromkeys(["HTTP_PROXY", "HTTPS_PROXY"], f"http://{login}{host.address}")}


def with_ssh_config(user, text):
    """Return an environment in which Git reaches the alias `work` with the real SSH, which has these options."""
    Path(user["HOME"], "ssh_config").write_text(f"Host work\nHostName 127.0.0.1\n{text}\n")
    return user | {"GIT_CONFIG_KEY_0": "url.git@work:.insteadOf", "GIT_SSH_COMMAND": "ssh -F ~/ssh_config"}


@pytest.mark.parametrize(
    ("status", "expected"), [(503, "down"), (401, "up"), (403, "up"), (404, "unknown"), (429, "unknown")]
)
def test_an_http_status_means_the_same_from_git_and_from_go_get(user, host, status, expected):
    host.anonymous = status
    assert check(user | host.route()).state == expected
    assert check(user | through_proxy(host), paths=[VANITY]).state == expected


def test_an_anonymous_check_uses_no_kind_of_login(user, home, host):
    calls = saved_login(home, host)
    (home / ".netrc").write_text("default login ada password s3cret\n")
    (home / "cookies").write_text("127.0.0.1\tFALSE\t/\tFALSE\t0\tsession\ts3cret\n")
    (home / "included").write_text(f'[http "http://{host.address}"]\nextraHeader = Token: s3cret\n')
    with (home / ".gitconfig").open("a") as config:
        config.write("[include]\npath = included\n[http]\ncookieFile = ~/cookies\n")
    environ = user | host.route("ada:s3cret@")
    environ |= {"GIT_CONFIG_PARAMETERS": "'http.extraHeader=Token: other'", "GIT_ASKPASS": "echo"}
    environ |= {"GIT_CONFIG_SYSTEM": str(home / "included"), "GIT_CONFIG_GLOBAL": str(home / ".gitconfig")}
    assert check(environ).state == "up"
    assert (host.logins, calls.read_text()) == ([], "")
    subprocess.run(["git", "ls-remote", f"https://{LIB}"], env=environ, cwd=home, check=True)
    assert len(host.logins) >= 3, "Git itself uses them"


def test_an_anonymous_check_runs_no_goauth_command(user, home, host):
    check(user | through_proxy(host) | {"GOAUTH": f"/bin/mkdir {home}/ran"}, paths=[VANITY])
    assert host.requests > 0
    assert not (home / "ran").exists()


@pytest.mark.parametrize("source", ["variable", "config", "go-get"])
def test_only_the_check_of_run_sends_a_web_proxy_its_password(user, home, host, logins, source):
    host.anonymous = host.after_login = 407
    environ = user | {"GIT_CONFIG_COUNT": "0"} | through_proxy(host, "ada:s3cret@")
    if source == "config":
        environ["HTTPS_PROXY"] = user["HTTPS_PROXY"]
        (home / ".gitconfig").write_text(f'[http "https://github.com"]\nproxy = ada:s3cret@{host.address}\n')
    paths = [VANITY if source == "go-get" else LIB]
    assert check(environ, paths=paths).state == "unknown"
    assert (host.requests > 0, host.logins) == (True, [])
    assert check(environ, logins, paths).state == "rejected"
    host.logins.clear()
    assert check(environ, logins, paths).state == "unknown"
    assert host.logins == []


def test_a_host_that_may_want_a_client_certificate_is_down_only_if_it_cannot_be_reached(user, host):
    environ = user | {"GIT_CONFIG_KEY_0": f"url.https://{host.address}/.insteadOf", "GIT_SSL_CERT": "/ada.pem"}
    del environ["HTTPS_PROXY"]
    assert check(environ).state == "unknown"
    host.server_close()
    assert check(environ).state == "down"


def test_a_path_that_names_its_version_control_system_is_tried(user, host):
    assert check(user | host.route(), paths=["git.corp.example/team/lib.git/api"]).state == "up"


def test_settings_that_depend_on_the_remote_apply(user, home, host):
    (home / "work").write_text(f'[url "http://{host.address}/"]\ninsteadOf = https://\n')
    (home / ".gitconfig").write_text('[includeIf "hasconfig:remote.*.url:https://github.com/**"]\npath = work\n')
    assert check(user | {"GIT_CONFIG_COUNT": "0"}).state == "up"


@needs_ssh
@pytest.mark.parametrize(
    ("greeting", "expected"),
    [(b"Welcome\r\nSSH-2.0-host\r\n", "up"), (b"", "down"), (b"HTTP/1.1 400\r\n" * 1000, "unknown")],
    ids=["ssh", "nothing", "other"],
)
def test_an_ssh_server_gets_only_a_greeting(user, greeting, expected):
    def serve():
        with server.accept()[0] as connection:
            received = connection.recv(4096)
            connection.sendall(greeting)
            return received + (connection.recv(4096) if expected == "up" else b"")

    with ThreadPoolExecutor(1) as pool, socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(60)
        received = pool.submit(serve)
        assert check(with_ssh_config(user, f"Port {server.getsockname()[1]}")).state == expected
        assert received.result() == b"SSH-2.0-p2pmods\r\n"


@needs_ssh
def test_an_ssh_route_that_may_log_in_is_unknown(user, home, tmp_path):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = f"Port {closed.getsockname()[1]}"
        refused = check(with_ssh_config(user, port))
        assert (refused.state, "Connection refused" in refused.reason) == ("down", True)
        for option in (f"ProxyCommand touch {home}/ran", "ProxyJump 127.0.0.1:9", f"ControlPath {home}/go.mod"):
            assert check(with_ssh_config(user, f"{port}\n{option}")).state == "unknown"
    assert check(user | ssh_that_says(tmp_path, "Connection refused")).state == "unknown"
    assert not (home / "ran").exists()
    assert (tmp_path / "attempts").read_text() == ""


def test_a_host_that_ignores_an_anonymous_request_is_silent(user, host, logins):
    host.anonymous = None
    for allowed in (None, logins):
        found = check(user | host.route(), allowed, timeout=2)
        assert (found.state, found.is_silent) == ("down", True)


@pytest.mark.parametrize("section", ["credential", 'credential "http://{}/github.com/corp"'])
@pytest.mark.parametrize(("status", "expected"), [(200, "up"), (503, "down"), (401, "rejected")])
def test_a_login_is_sent_once_and_is_neither_stored_nor_erased(user, home, host, logins, section, status, expected):
    host.after_login = status
    calls = saved_login(home, host, section)
    found = check(user | host.route(), logins)
    assert (found.state, found.is_silent) == (expected, False)
    assert (calls.read_text(), len(host.logins)) == ("get\n", 1)


@pytest.mark.parametrize("slow", ["helper", "host"])
def test_time_in_or_after_a_login_is_not_silence(user, home, host, logins, monkeypatch, slow):
    monkeypatch.setattr(host_check, "LOGIN_HEAD_START", 0)
    monkeypatch.setattr(host_check, "LOGIN_TIMEOUT_FACTOR", 1.5)
    saved_login(home, host)
    host.after_login = None
    if slow == "helper":
        (home / ".gitconfig").write_text("[credential]\nhelper = !tail -f /dev/null\n")
    assert check(user | host.route(), logins, timeout=3).state == "unknown"


def test_after_a_rejection_an_outage_is_still_found_without_the_login(user, home, host, logins):
    (home / ".netrc").write_text("default login ada password old\n")
    host.after_login = 401
    assert check(user | host.route(), logins).state == "rejected"
    assert check(user | host.route(), logins) == PASSWORD_HELD_BACK
    host.anonymous = 503
    assert check(user | host.route(), logins).state == "down"
    assert len(host.logins) == 1


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("ssh: connect to host github.com port 22: Connection refused", "down"),
        ("ssh: Could not resolve hostname github.com: Name or service not known", "down"),
        ("ERROR: no healthy upstream", "down"),
        ("git@github.com: Permission denied (publickey).", "rejected"),
        ("Host key verification failed.", "rejected"),
        ("Bad owner or permissions on /home/ada/.ssh/config", "unknown"),
        ("", "unknown"),
    ],
)
def test_one_ssh_login_decides_for_all_modules_of_a_host(user, tmp_path, logins, message, expected):
    assert check(user | ssh_that_says(tmp_path, message), logins, MODULES).state == expected
    assert (tmp_path / "attempts").read_text() == "\n"


@needs_ssh
def test_rejected_ssh_keys_pause_the_login_only_briefly(user, home, tmp_path):
    environ = with_ssh_config(user, f"ProxyCommand sh -c 'echo >> {home}/attempts'")
    RejectedLogins(tmp_path, lambda: 0).record("github.com", 3)
    assert check(environ, RejectedLogins(tmp_path, lambda: 10)).state == "unknown"
    assert not (home / "attempts").exists()
    assert check(environ, RejectedLogins(tmp_path, lambda: 100)).state == "down"


@pytest.mark.parametrize(
    "message",
    [
        "kex_exchange_identification: Connection closed by remote host",
        "banner exchange: Connection to UNKNOWN port 65535: Broken pipe",
    ],
)
def test_a_tunnel_that_closes_at_once_is_an_outage_whichever_side_is_first(user, logins, message):
    assert check(user | {"GIT_SSH_COMMAND": f"sh -c 'echo {message} >&2; exit 255'"}, logins).state == "down"


def test_an_accepted_ssh_key_ends_the_pause(user, tmp_path):
    ssh = tmp_path / "ssh"
    ssh.write_text('#!/bin/sh\n[ "$1" = -G ] && exit\nfor command; do :; done\nexec sh -c "$command"\n')
    ssh.chmod(0o700)
    RejectedLogins(tmp_path, lambda: 0).record("github.com", 3)
    logins = RejectedLogins(tmp_path, lambda: 100)
    assert check(user | {"GIT_SSH_COMMAND": str(ssh)}, logins).state == "up"
    assert not logins.is_paused("github.com")


@needs_ssh
@pytest.mark.parametrize(
    ("jump_host", "expected"),
    [
        ("", "down"),
        ("debug1: Remote protocol version 2.0", "unknown"),
        ("debug1: Remote protocol version 2.0\\nAuthenticated to bastion", "down"),
    ],
    ids=["silent", "logging-in", "logged-in"],
)
def test_a_host_behind_a_jump_host_is_silent_unless_that_login_is_slow(
    user, home, logins, monkeypatch, jump_host, expected
):
    monkeypatch.setattr(host_check, "GREETING_TIMEOUT_FACTOR", 2 / 600)
    (home / "jump").write_text(f"printf {shlex.quote(jump_host)}'\\n' >&2; exec cat 3>&1 >/dev/null")
    found = check(with_ssh_config(user, f"ProxyCommand sh {home}/jump"), logins)
    assert (found.state, found.is_silent) == (expected, expected == "down")


def test_another_ssh_program_that_never_ends_counts_as_silence(user, logins, monkeypatch):
    monkeypatch.setattr(host_check, "LOGIN_HEAD_START", 0)
    monkeypatch.setattr(host_check, "LOGIN_TIMEOUT_FACTOR", 3 / 600)
    found = check(user | {"GIT_SSH_COMMAND": "sh -c 'exec tail -f /dev/null'"}, logins)
    assert (found.state, found.is_silent) == ("down", True)


def test_a_missing_repository_is_no_outage(user, logins):
    assert check(user, logins).state == "up"
    assert check(user, logins, ["github.com/corp/gone"]).state == "unknown"


def test_a_missing_program_is_no_outage(user, tmp_path, logins):
    environ = user | {"PATH": str(tmp_path)}
    assert check(environ).state == "unknown"
    (tmp_path / "go").symlink_to(shutil.which("go"))
    assert [check(environ, allowed).state for allowed in (None, logins)] == ["unknown"] * 2


def test_the_number_of_hosts_is_limited(tmp_path):
    paths = (f"host{number}.example/lib" for number in range(1000))
    assert len(check_hosts(paths, {"PATH": str(tmp_path)}, 600)) == MAX_HOSTS


@needs_ssh
@pytest.mark.parametrize("source", ["default", "variable", "config"])
def test_ssh_keeps_the_users_options_and_offers_no_security_key(user, tmp_path, logins, monkeypatch, source):
    monkeypatch.setattr(host_check, "LOGIN_HEAD_START", 600)
    ssh = tmp_path / "ssh"
    ssh.write_text(f'#!/bin/sh\n{shutil.which("ssh")} -G -F /dev/null "$@" > {tmp_path}/options\n')
    ssh.chmod(0o700)
    del user["GIT_SSH_COMMAND"]
    if source == "variable":
        user["GIT_SSH_COMMAND"] = "ssh -l work"
    elif source == "config":
        Path(user["HOME"], ".gitconfig").write_text("[core]\nsshCommand = ssh -l work\n")
    check(user | {"PATH": f"{tmp_path}:{user['PATH']}"}, logins)
    options = dict(line.split(" ", 1) for line in (tmp_path / "options").read_text().splitlines())
    assert options["batchmode"] == "yes"
    assert "ssh-ed25519" in options["pubkeyacceptedalgorithms"]
    assert "sk-" not in options["pubkeyacceptedalgorithms"]
    assert (options["user"] == "work") == (source != "default")


@pytest.mark.parametrize(
    ("command", "expected"),
    [
        (r"'C:\Windows\System32\OpenSSH\ssh.exe'", True),
        ('"C:/Program Files/OpenSSH/SSH.EXE" -i $HOME/key', True),
        (r'"C:\Program Files\PuTTY\plink.exe"', False),
        ("/opt/ssh/autossh", False),
        ("ssh bastion true && ssh", False),
        ("ssh '", False),
    ],
)
def test_only_a_plain_openssh_command_gets_options(command, expected):
    assert is_openssh(command) == expected
