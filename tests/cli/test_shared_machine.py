"""Users of one machine get different ports, although none can read another's files or see a stopped node."""

from __future__ import annotations

import os
import sys
from random import Random
from typing import TYPE_CHECKING

import pytest

from p2pmods.base.system import accounts
from p2pmods.base.system.accounts import Account
from p2pmods.cli.installer import listen_port
from p2pmods.cli.installer.listen_port import Caller
from p2pmods.cli.installer.service.settings import ServiceSettings, write_settings
from p2pmods.config.settings.load import load_config
from p2pmods.config.settings.sources import default_data
from p2pmods.config.state.off_record import OffRecord, write_off_record
from p2pmods.config.state.setup_record import SetupRecord, write_setup_record

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="/etc/passwd")

DEFAULT_URL = "http://127.0.0.1:3070"
EARLIER_SETUP = SetupRecord(DEFAULT_URL, f"{DEFAULT_URL}/token", None, "direct", "token")


class SharedHost:
    """A password file, home directories, and the ports on which the nodes of logged-in users listen."""

    def __init__(self, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.root = root
        self.patch = monkeypatch
        self.listening: dict[Account, int] = {}
        self.passwd = root / "passwd"
        self.passwd.write_text("root:x:0:0::/root:/bin/bash\nnobody:x:65534:65534::/nonexistent:/sbin/nologin\n")
        (root / "homes" / "lost+found").mkdir(parents=True)
        monkeypatch.setattr(accounts, "PASSWORD_FILE", self.passwd)
        monkeypatch.setattr(accounts, "HOMES", root / "homes")
        monkeypatch.setattr(listen_port, "is_only_user", accounts.is_only_user)
        monkeypatch.setattr(listen_port, "is_free", lambda port: port not in self.listening.values())

    def add(self, uid: int, *, is_local: bool = True, homes: str = "homes") -> Account:
        home = self.root / homes / f"user{uid}"
        home.mkdir(parents=True)
        if is_local:
            self.passwd.write_text(f"{self.passwd.read_text()}{home.name}:x:{uid}:{uid}::{home}:/bin/sh\n")
        return Account(uid, home.name, home)

    def become(self, account: Account) -> Path:
        self.patch.setenv("HOME", str(account.home))
        self.patch.setattr(listen_port, "own_account", lambda: account)
        return default_data()

    def port_of(self, account: Account, caller: Caller = Caller.SETUP) -> int:
        self.become(account)
        listen_port.ensure_free_port({}, caller)
        return load_config({}, os.environ, lambda: None).listen.port


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> SharedHost:
    return SharedHost(tmp_path, monkeypatch)


@pytest.mark.parametrize("seed", range(20))
def test_no_order_of_new_accounts_setups_and_logouts_gives_two_users_one_port(machine: SharedHost, seed: int) -> None:
    random = Random(seed)
    uids = random.sample([*range(1000, 1010), 998, 70_123], 5)
    waiting: list[Account] = []
    ports: dict[Account, int] = {}
    for _ in range(25):
        action = random.choice(["add", "set up", "log in", "log out"])
        if action == "add" and uids:
            kind = random.choice([{}, {"is_local": False}, {"homes": "elsewhere"}])
            waiting.append(machine.add(uids.pop(), **kind))
        elif action == "set up" and waiting:
            user = waiting.pop(random.randrange(len(waiting)))
            if not ports and random.random() < 0.5:  # An earlier release always took the default port.
                write_setup_record(machine.become(user), EARLIER_SETUP)
                ports[user] = 3070
            else:
                ports[user] = machine.port_of(user)
                url = f"http://127.0.0.1:{ports[user]}"
                write_setup_record(default_data(), SetupRecord(url, url, None, "direct", None))
        elif action == "log in" and (stopped := [user for user in ports if user not in machine.listening]):
            user = random.choice(stopped)
            machine.listening[user] = machine.port_of(user, Caller.SERVICE)
            assert machine.listening[user] == ports[user], "a setup keeps its port"
        elif action == "log out" and machine.listening:
            del machine.listening[random.choice(list(machine.listening))]
        assert len(set(ports.values())) == len(ports)


@pytest.mark.parametrize("caller", [Caller.SETUP, Caller.FOREGROUND])
def test_only_a_single_user_gets_the_default_port(machine: SharedHost, caller: Caller) -> None:
    assert machine.port_of(Account(0, "root", machine.root), caller) == 3070
    assert machine.port_of(machine.add(1000), caller) == 3070
    assert machine.port_of(machine.add(1001), caller) == 21001


@pytest.mark.parametrize("passwd", [None, b"+\n", b"a:x:b:c:d:e:f\n", b"\xff" * (2 << 20)], ids=range(4))
def test_accounts_that_cannot_be_read_count_as_other_users(machine: SharedHost, passwd: bytes | None) -> None:
    ada = machine.add(1000)
    machine.passwd.unlink()
    if passwd is not None:
        machine.passwd.write_bytes(passwd)
    assert machine.port_of(ada) == 21000


@pytest.mark.parametrize("sign", ["setup", "off", "service", "goproxy"])
def test_an_existing_setup_keeps_the_default_port(machine: SharedHost, sign: str) -> None:
    ada, _ = machine.add(1000), machine.add(1001)
    data = machine.become(ada)
    data.mkdir(parents=True)
    if sign == "setup":
        write_setup_record(data, EARLIER_SETUP)
    elif sign == "off":
        write_off_record(data, OffRecord(EARLIER_SETUP))
    elif sign == "service":
        write_settings(ServiceSettings({"data": str(data)}, {}))
    else:
        machine.patch.setenv("GOPROXY", "http://localhost:3070,direct")
    assert machine.port_of(ada) == 3070


def test_servers_and_ci_jobs_keep_the_default_port_until_they_set_up_go(machine: SharedHost) -> None:
    ada, bob, daemon = machine.add(1000), machine.add(1001), machine.add(998)
    assert machine.port_of(daemon, Caller.FOREGROUND) == 3070
    assert machine.port_of(daemon) != 3070
    machine.become(ada).mkdir(parents=True)
    (default_data() / "identity.key").touch()
    assert machine.port_of(ada, Caller.FOREGROUND) == 3070, "it may have run there for years"
    assert machine.port_of(ada) != 3070, "`p2pmods run` creates that file too"
    machine.patch.setenv("CI", "true")
    assert machine.port_of(bob, Caller.FOREGROUND) == 3070
