"""Loading settings: precedence, the origin of each value, and the error messages for invalid ones."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.base.errors import UsageError, UserError
from p2pmods.config import Address, Config, load_config
from p2pmods.config.privacy.privacy import Privacy
from p2pmods.config.settings.settings import BY_KEY, SETTINGS
from p2pmods.config.settings.sources import RawValue, parse_raw_value
from p2pmods.config.state.setup_record import SetupRecord, read_setup_record, write_setup_record
from p2pmods.config.values.values import DiskLimit, UploadLimit
from p2pmods.go.gocmd.settings import GoSettings
from tests.cli.runner import is_one_error

if TYPE_CHECKING:
    from collections.abc import Mapping

GO = {
    "GOPROXY": "https://goproxy.example,direct",
    "GOSUMDB": "sum.golang.org",
    "GOPRIVATE": "",
    "GONOPROXY": "",
    "GONOSUMDB": "",
    "GOMODCACHE": str(Path("/go/pkg/mod").absolute()),
    "GOPATH": str(Path("/go").absolute()),
}
EVERYTHING_FROM_GO = {
    "P2PMODS_UPSTREAM": "off",
    "P2PMODS_SUMDB": "off",
    "P2PMODS_PRIVATE": "",
    "P2PMODS_MODULE_CACHE": "off",
    "P2PMODS_GOPATH": "/go",
}


@pytest.fixture(autouse=True)
def config_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Put the user's config file in a temporary directory, and return that directory."""
    home = tmp_path / "config"
    home.mkdir()
    monkeypatch.setattr("p2pmods.config.settings.sources.user_config_file", lambda: home / "config.toml")
    monkeypatch.setattr("p2pmods.config.settings.sources.default_data", lambda: tmp_path / "data")
    monkeypatch.setattr("p2pmods.go.gocmd.settings.passwd_home", lambda: None)
    return home


def load(
    flags: Mapping[str, object] | None = None,
    environ: Mapping[str, str] | None = None,
    go: Mapping[str, str] | None = GO,
) -> Config:
    return load_config(flags or {}, environ or {}, lambda: go)


def is_private(config: Config, path: str) -> bool:
    """Return whether `path` must be hidden from peers."""
    return not Privacy(config, GoSettings({"GOENV": "off", "PATH": ""})).may_tell_peers(path)


def upstream_of(config: Config) -> list[str]:
    return [step.redacted for step in config.upstream]


def test_defaults_and_go_env_apply_when_nothing_is_set(tmp_path: Path) -> None:
    config = load()
    assert config.listen == Address("127.0.0.1", 3070)
    assert config.data == tmp_path / "data"
    assert upstream_of(config) == ["https://goproxy.example", "direct"]
    assert config.sumdb is not None
    assert config.sumdb.name == "sum.golang.org"
    assert (config.offline, config.mesh, config.mdns, config.allow_remote) == (False, True, True, False)
    assert config.module_cache == Path(GO["GOMODCACHE"])
    assert config.gopath == Path(GO["GOPATH"])
    assert config.swarm.name == "public"
    assert config.origins["upstream"] == "go env GOPROXY"
    assert config.origins["listen"] == "default"
    assert config.notices == ()
    assert set(config.origins) == set(config.texts) == {setting.key for setting in SETTINGS}


def test_a_flag_wins_over_the_environment_which_wins_over_the_file(config_home: Path) -> None:
    (config_home / "config.toml").write_text('listen = "127.0.0.1:1"\nupstream = "off"\nsumdb = "off"\n')
    config = load({"listen": "127.0.0.1:3"}, {"P2PMODS_LISTEN": "127.0.0.1:2", "P2PMODS_UPSTREAM": "direct"})
    assert config.listen.port == 3
    assert upstream_of(config) == ["direct"]
    assert config.sumdb is None
    assert config.origins["listen"] == "flag --listen"
    assert config.origins["upstream"] == "environment P2PMODS_UPSTREAM"
    assert config.origins["sumdb"] == str(config_home / "config.toml")


def test_config_in_the_data_directory_replaces_the_user_config(config_home: Path, tmp_path: Path) -> None:
    (config_home / "config.toml").write_text('listen = "127.0.0.1:1"\noffline = true\n')
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "config.toml").write_text('listen = "127.0.0.1:2"\n')
    config = load()
    assert config.listen.port == 2
    assert not config.offline


def test_user_config_can_set_the_data_directory(config_home: Path, tmp_path: Path) -> None:
    elsewhere = tmp_path / "elsewhere"
    (config_home / "config.toml").write_text(f"data = {str(elsewhere)!r}\n")
    assert load().data == elsewhere
    assert load(environ={"P2PMODS_DATA": str(tmp_path / "third")}).data == tmp_path / "third"


def test_config_in_the_data_directory_cannot_set_data(tmp_path: Path) -> None:
    (tmp_path / "config.toml").write_text('data = "/elsewhere"\n')
    with pytest.raises(UsageError, match="cannot be set"):
        load({"data": str(tmp_path)})


def test_go_env_is_not_run_when_all_its_values_are_set() -> None:
    def go() -> None:
        raise AssertionError("go env was run")

    config = load_config({}, EVERYTHING_FROM_GO, go)
    assert config.sumdb is None
    assert config.module_cache is None


@pytest.mark.parametrize("missing", sorted(EVERYTHING_FROM_GO))
def test_go_env_runs_once_when_one_value_is_missing(missing: str) -> None:
    calls = []
    environ = {name: text for name, text in EVERYTHING_FROM_GO.items() if name != missing}

    def go() -> Mapping[str, str]:
        calls.append(1)
        return GO

    load_config({}, environ, go)
    assert calls == [1]


@pytest.mark.parametrize(
    ("text", "value"),
    [("on", True), ("1", True), ("YES", True), ("true", True), ("off", False), ("0", False), ("no", False)],
)
def test_true_and_false_have_four_forms(text: str, value: bool) -> None:
    assert load(environ={"P2PMODS_OFFLINE": text}).offline is value


@pytest.mark.parametrize(
    ("text", "rate"),
    [("50Mbit", 6.25e6), ("6 MB/s", 6e6), ("1.5mb", 1.5e6), ("64kb", 64e3), ("10Gbit", 1.25e9), ("off", None)],
)
def test_an_upload_limit_is_in_bits_or_bytes_a_second(text: str, rate: float | None) -> None:
    assert load(environ={"P2PMODS_UPLOAD_LIMIT": text}).upload_limit == UploadLimit(rate, is_automatic=False)


@pytest.mark.parametrize(
    ("text", "rate", "warning"),
    [
        *((text, 6.25e6, "") for text in ("50Mb", "50 Mb/s", "50Mbps", "50mbps", "50MBit/s", "50MBIT")),
        *((text, 50e6, "") for text in ("50MB", "50MB/s", "50MBps")),
        *((text, 50e6, "is ambiguous") for text in ("50mb", "50mb/s", "50MBPS")),
        ("1Gb", 1.25e8, ""),
        ("100kbps", 64e3, "is below the minimum"),
    ],
)
def test_unit_case_distinguishes_bits_from_bytes(text: str, rate: float, warning: str) -> None:
    config = load(environ={"P2PMODS_UPLOAD_LIMIT": text})
    assert config.upload_limit.rate == rate
    assert [warning in notice for notice in config.notices] == ([True] if warning else [])


def test_a_disk_limit_in_bits_is_read_as_bytes_with_a_warning() -> None:
    config = load(environ={"P2PMODS_DISK_LIMIT": "20Gb"})
    assert config.disk_limit == DiskLimit(20 * 10**9, None)
    assert "hint: write 20GB" in config.notices[0]
    assert not load(environ={"P2PMODS_DISK_LIMIT": "20gb"}).notices


def test_an_upload_limit_is_automatic_unless_it_is_set() -> None:
    config = load()
    assert config.upload_limit == UploadLimit(None, is_automatic=True)
    assert config.texts["upload_limit"] == "auto"


def test_negated_flag_is_reported_as_typed() -> None:
    config = load({"mesh": False, "mdns": None})
    assert not config.mesh
    assert config.origins["mesh"] == "flag --no-mesh"
    assert config.origins["mdns"] == "default"


@pytest.mark.parametrize(
    ("key", "text"),
    [
        ("LISTEN", "3070"),
        ("LISTEN", "127.0.0.1:99999"),
        ("LISTEN", "127.0.0.1:٣"),
        ("LISTEN", ":3070"),
        ("LISTEN", "[::x]:1"),
        ("UPSTREAM", "ftp://h.example"),
        ("UPSTREAM", "rubbish"),
        ("SUMDB", "no key at all"),
        ("OFFLINE", "maybe"),
        ("PEERS", "host:"),
        ("PEERS", "host:0"),
        ("SWARM", "corp"),
        ("SWARM", "corp:1234"),
        ("SWARM", "public:" + "0" * 64),
        ("API_TOKEN", "a/b/c/d/e/f"),
        ("API_TOKEN", "short"),
        ("ALLOWED_HOSTS", "a b"),
        ("PEER_LISTEN", "x"),
        ("UPLOAD_LIMIT", "5"),
        ("UPLOAD_LIMIT", "fast"),
        ("UPLOAD_LIMIT", "-5MB"),
        ("UPLOAD_LIMIT", "0MB"),
        ("UPLOAD_LIMIT", "63kB"),
        pytest.param("DATA", "~nobody-of-this-name/x", marks=pytest.mark.posix("a list of users' homes")),
    ],
)
def test_invalid_value_error_names_the_key_value_and_allowed_values(key: str, text: str) -> None:
    with pytest.raises(UsageError) as caught:
        load(environ={f"P2PMODS_{key}": text})
    message = str(caught.value)
    assert key.lower() in message
    assert f"P2PMODS_{key}" in message
    assert "\nhint: " in message
    assert key in ("API_TOKEN", "SWARM") or text in message or not text.isascii()


def test_reserved_path_element_is_rejected_as_a_token() -> None:
    with pytest.raises(UsageError, match="api_token"):
        load(environ={"P2PMODS_API_TOKEN": "cached-only"})


def test_invalid_secret_is_not_echoed() -> None:
    with pytest.raises(UsageError) as caught:
        load(environ={"P2PMODS_SWARM": "corp:deadbeef"})
    assert "deadbeef" not in str(caught.value)


@pytest.mark.parametrize(
    ("key", "text"),
    [
        ("upstream", "https://good.example,ftp://ann:pass@h.example"),
        ("upstream", "https://ann:pass@h.example:99999|direct"),
        ("sumdb", "sum.golang.org ftp://ann:pass@h.example"),
    ],
)
def test_credentials_in_an_invalid_value_are_not_echoed(key: str, text: str) -> None:
    with pytest.raises(UsageError) as raised:
        load({key: text})
    assert "pass" not in str(raised.value)
    assert "h.example" in str(raised.value)


def test_an_unknown_key_in_a_file_is_an_error_that_names_the_closest(config_home: Path) -> None:
    (config_home / "config.toml").write_text('upsteam = "off"\n')
    with pytest.raises(UsageError, match=r"unknown setting upsteam \(did you mean upstream\?\)"):
        load()


def test_an_unknown_variable_is_a_notice_that_names_the_closest() -> None:
    assert load(environ={"P2PMODS_LISTN": "x"}).notices == (
        "unknown environment variable P2PMODS_LISTN (did you mean P2PMODS_LISTEN?)",
    )
    assert load(environ={"P2PMODS_LOG": "debug"}).notices == ()


@pytest.mark.parametrize(
    "text",
    [
        "listen = ",
        "listen = 3070",
        "offline = 'maybe'",
        "peers = [1]",
        "\x00",
        "a = " + "[" * 5000,
        "a = " + "9" * 5000,
    ],
)
def test_a_broken_file_is_one_error_that_names_it(config_home: Path, text: str) -> None:
    (config_home / "config.toml").write_text(text)
    with pytest.raises(UsageError, match=r"config\.toml"):
        load()


@pytest.mark.parametrize(
    ("line", "advice"),
    [
        ('api_token =\u00a0"1secret12"', "U+00A0"),
        ("api_token = \u201c1secret12\u201d", "U+201C"),
        ("api_token = 1secret12", "put text in quotes"),
    ],
)
def test_a_syntax_error_names_its_cause_but_not_the_value(config_home: Path, line: str, advice: str) -> None:
    (config_home / "config.toml").write_bytes(f"\ufeff# Settings\r\n{line}\r\n".encode())
    with pytest.raises(UsageError, match="line 2") as raised:
        load()
    assert advice in str(raised.value).partition("\nhint: ")[2]
    assert "1secret12" not in str(raised.value)


def test_lists_in_a_file_may_be_arrays_or_strings(config_home: Path) -> None:
    (config_home / "config.toml").write_text(
        'private = ["corp.example/*", "*.internal.example"]\n'
        'peers = ["a.example:1", "[::1]:2"]\nallowed_hosts = "Host.docker.internal"\n'
    )
    config = load()
    assert config.private.matches("corp.example/x")
    assert config.private.matches("git.internal.example/y")
    assert config.peers == (Address("a.example", 1), Address("::1", 2))
    assert config.allowed_hosts == ("host.docker.internal",)


def test_private_defaults_to_all_three_lists_of_go_together() -> None:
    config = load(go=GO | {"GOPRIVATE": "a.example", "GONOPROXY": "b.example", "GONOSUMDB": "c.example"})
    for path in ("a.example/x", "b.example/x", "c.example/x"):
        assert config.private.matches(path)
        assert is_private(config, path)
    assert str(config.no_proxy) == "b.example"
    assert str(config.no_sumdb) == "c.example"


def test_a_private_setting_is_the_default_of_the_two_other_lists() -> None:
    config = load({"private": "corp.example"}, go=GO | {"GONOPROXY": "b.example"})
    assert str(config.no_proxy) == str(config.no_sumdb) == "corp.example"
    assert config.origins["no_proxy"] == "private"


def test_peer_without_a_port_gets_the_default_port(tmp_path: Path) -> None:
    text = "10.1.2.3, seed.corp.example,[fe80::1],2001:db8::7, 10.1.2.4:99"
    hosts = ["10.1.2.3", "seed.corp.example", "fe80::1", "2001:db8::7"]
    config = load({"data": str(tmp_path)}, {"P2PMODS_PEERS": text})
    assert config.peers == (*(Address(host, 3071) for host in hosts), Address("10.1.2.4", 99))


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("http://10.1.2.3:3070", "not a URL"),
        ("10.1.2.3:", "invalid port"),
        (":3071", "invalid host"),
        ("a b", "value 'a b' .*invalid host"),
    ],
)
def test_invalid_peer_error_gives_the_reason(tmp_path: Path, text: str, reason: str) -> None:
    with pytest.raises(UsageError, match=reason):
        load({"data": str(tmp_path), "peers": [text]})


def test_no_sumdb_alone_hides_its_paths_from_peers() -> None:
    config = load(environ={"P2PMODS_NO_SUMDB": "only.example"})
    assert not config.private.matches("only.example/x")
    assert is_private(config, "only.example/x")


def test_without_a_go_command_the_upstream_is_off_and_a_notice_says_so() -> None:
    config = load(go=None, environ={"GOPRIVATE": "corp.example"})
    assert upstream_of(config) == ["off"]
    assert config.sumdb is not None
    assert config.module_cache is None
    assert "`go` command was not found" in config.notices[0]
    assert is_private(config, "corp.example/x"), "GOPRIVATE must apply even without a `go` command"


@pytest.mark.parametrize(
    "goproxy",
    [
        "http://127.0.0.1:3070|https://goproxy.example,direct",
        "http://localhost:3070/0123456789abcdef|https://goproxy.example,direct",
        "https://goproxy.example,http://127.0.0.1:3070,direct",
    ],
)
def test_the_upstream_is_never_the_node_itself(goproxy: str) -> None:
    assert upstream_of(load(go=GO | {"GOPROXY": goproxy})) == ["https://goproxy.example", "direct"]


def test_a_list_that_names_only_the_node_itself_is_off_with_a_notice() -> None:
    config = load(go=GO | {"GOPROXY": "http://127.0.0.1:3070/0123456789abcdef"})
    assert upstream_of(config) == ["off"]
    assert "only this node" in config.notices[0]


def test_node_on_another_port_is_a_valid_upstream() -> None:
    assert upstream_of(load(go=GO | {"GOPROXY": "http://127.0.0.1:4000"})) == ["http://127.0.0.1:4000"]


def test_upstream_comes_from_the_setup_record_without_the_nodes_address(tmp_path: Path) -> None:
    record = SetupRecord(
        "http://127.0.0.1:5000",
        "http://127.0.0.1:5000|direct",
        None,
        "http://127.0.0.1:5000,https://corp.example,direct",
        None,
    )
    write_setup_record(tmp_path / "data", record)
    assert read_setup_record(tmp_path / "data") == record
    config = load()
    assert upstream_of(config) == ["https://corp.example", "direct"]
    assert config.origins["upstream"] == "setup record"


@pytest.mark.parametrize(
    "text", ["", "{}", "[]", '{"node": 1, "written": 2, "before": 3, "upstream": 4, "token": 5}']
)
def test_corrupt_setup_record_error_has_a_hint(tmp_path: Path, text: str) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "setup.json").write_text(text)
    with pytest.raises(UserError, match="go env -w"):
        load()


@pytest.mark.parametrize("listen", ["0.0.0.0:3070", "192.0.2.1:3070", "[::]:3070", "laptop.example:3070"])
def test_non_loopback_address_requires_a_token_and_allow_remote(listen: str) -> None:
    with pytest.raises(UsageError, match=r"allow_remote true.*api_token"):
        load({"listen": listen})
    with pytest.raises(UsageError, match="listen"):
        load({"listen": listen}, {"P2PMODS_ALLOW_REMOTE": "on"})
    with pytest.raises(UsageError, match="listen"):
        load({"listen": listen}, {"P2PMODS_API_TOKEN": "0123456789"})
    config = load({"listen": listen}, {"P2PMODS_ALLOW_REMOTE": "on", "P2PMODS_API_TOKEN": "0123456789"})
    assert not config.listen.is_loopback


def test_credentials_and_secrets_are_not_displayed() -> None:
    config = load(
        {"upstream": "https://ann:pass@h.example/p|direct", "swarm": "corp:" + "ab" * 32},
        {"P2PMODS_API_TOKEN": "0123456789"},
    )
    assert config.upstream[0].url == "https://ann:pass@h.example/p"
    shown = " ".join(config.texts[key] for key in ("upstream", "swarm")) + repr(config.swarm)
    assert "pass" not in shown
    assert "abab" not in shown
    assert config.swarm.secret == bytes.fromhex("ab" * 32)


def test_sumdb_credentials_are_not_displayed() -> None:
    config = load({"sumdb": "sum.golang.org https://ann:pass@h.example/p?key=pass"})
    assert config.sumdb is not None
    assert config.sumdb.url == "https://ann:pass@h.example/p?key=pass"
    assert config.texts["sumdb"] == "sum.golang.org https://h.example/p"


@pytest.mark.parametrize(
    ("environ", "mdns", "origin"),
    [({"CI": "true"}, False, "environment CI"), ({"CI": ""}, True, "default"),
     ({"CI": "1", "P2PMODS_MDNS": "on"}, True, "environment P2PMODS_MDNS")],
)  # fmt: skip
def test_mdns_defaults_to_off_in_ci(environ: dict[str, str], origin: str, *, mdns: bool) -> None:
    config = load(environ=environ)
    assert (config.mdns, config.origins["mdns"]) == (mdns, origin)


def test_a_directory_may_have_any_name_but_one_with_control_characters(tmp_path: Path) -> None:
    for name in ("マイ\u3000データ", "non\u00a0breaking", "no\udcffutf8"):
        assert load({"data": str(tmp_path / name)}).data == tmp_path / name
    for name in ("two\nlines", "\x1b[2J", "nul\0", "c1\x9b"):
        with pytest.raises(UsageError, match="control character"):
            load({"data": str(tmp_path / name)})


def test_byte_order_mark_is_ignored(config_home: Path) -> None:
    (config_home / "config.toml").write_text('\ufefflisten = "127.0.0.1:9"', encoding="utf-8")
    assert load().listen.port == 9


def test_an_empty_variable_is_not_set_except_where_empty_is_a_value() -> None:
    config = load(environ={"P2PMODS_UPSTREAM": "", "P2PMODS_PRIVATE": ""}, go=GO | {"GOPRIVATE": "a.example"})
    assert upstream_of(config) == ["https://goproxy.example", "direct"]
    assert not config.private


def test_relative_paths_are_resolved_against_the_config_file(config_home: Path) -> None:
    (config_home / "config.toml").write_text('module_cache = "cache"\n')
    assert load().module_cache == config_home / "cache"


def test_first_element_of_gopath_is_used() -> None:
    sep = ";" if sys.platform == "win32" else ":"
    assert load(go=GO | {"GOPATH": f"{GO['GOPATH']}{sep}/second"}).gopath == Path(GO["GOPATH"])


@given(
    key=st.sampled_from([setting.key for setting in SETTINGS]), raw=st.text(max_size=50) | st.integers() | st.none()
)
def test_any_value_either_parses_or_is_a_usage_error(key: str, raw: Any) -> None:
    setting = next(item for item in SETTINGS if item.key == key)
    try:
        parse_raw_value(setting, RawValue(raw, "a test"))
    except UsageError as error:
        message = str(error)
        assert is_one_error(message)


@pytest.mark.parametrize(
    ("text", "size"), [("500GB", 500 * 10**9), ("1.5 tb", 1500 * 10**9), ("1GB", 10**9), ("99999MB", 99_999 * 10**6)]
)
def test_disk_limit_in_bytes_is_independent_of_disk_size(text: str, size: int) -> None:
    limit = load(environ={"P2PMODS_DISK_LIMIT": text}).disk_limit
    assert {limit.in_bytes(total) for total in (None, 1, 10**15)} == {size}


@pytest.mark.parametrize(("text", "part"), [("10%", 100), ("2.5 %", 25), ("1%", 10), ("100%", 1000)])
def test_disk_limit_may_be_a_share_of_the_disk(text: str, part: int) -> None:
    limit = load(flags={"disk_limit": text}).disk_limit
    assert limit.in_bytes(1000) == part
    assert limit.in_bytes(None) is None, "no limit if the disk size is unknown"


@pytest.mark.parametrize(
    "raw",
    [
        *("", "500", "500iB", "-1GB", "0.9GB", "999MB", "1e9GB", "9" * 11 + "GB", "all", "0GB", "none", "10", "%"),
        *(
            "0%",
            "0.9%",
            "100.1%",
            "101%",
            "-10%",
            "1e1%",
            "10%%",
            "nan%",
            "inf%",
            "\uff11\uff10%",
            "10% 20GB",
            "1\n0%",
        ),
        *(10, 0, True, 0.5, ["10%"]),
    ],
)
def test_invalid_disk_limit_is_rejected(raw: object) -> None:
    with pytest.raises(UsageError, match="20GB"):
        parse_raw_value(BY_KEY["disk_limit"], RawValue(raw, "a test"))


def test_disk_limit_applies_unless_turned_off() -> None:
    for flags in ({}, {"disk_limit": "auto"}, {"disk_limit": "AUTO"}):
        limit = load(flags=flags).disk_limit
        assert (limit.in_bytes(10**15), limit.in_bytes(10**9), limit.in_bytes(None)) == (
            10 * 10**9,
            10**8,
            10 * 10**9,
        )
    for off in ("off", False):
        config = load(flags={"disk_limit": off})
        assert config.disk_limit.in_bytes(10**9) is None
        assert load(flags={"disk_limit": config.texts["disk_limit"]}).disk_limit == config.disk_limit


def test_seed_has_a_larger_default_disk_limit() -> None:
    limit = load(flags={"seed": True}).disk_limit
    assert (limit.in_bytes(10**15), limit.in_bytes(10**9)) == (100 * 10**9, 5 * 10**8)
    assert load(flags={"seed": True, "disk_limit": "2GB"}).disk_limit.in_bytes(10**15) == 2 * 10**9


@pytest.mark.parametrize(("size", "share"), [(0, None), (-1, None), (None, 0.0), (None, 1.1), (10**9, -0.1)])
def test_disk_limit_rejects_out_of_range_values(size: int | None, share: float | None) -> None:
    with pytest.raises(ValueError, match=r"invalid (disk limit|share)"):
        DiskLimit(size, share)


def test_seed_is_off_by_default() -> None:
    assert not load().seed
    assert load(environ={"P2PMODS_SEED": "on"}).seed


@pytest.mark.parametrize(("text", "value"), [("auto", None), ("AUTO", None), ("yes", True), ("off", False)])
def test_metered_is_automatic_unless_set(text: str, value: bool | None) -> None:
    assert load().metered is None
    config = load(flags={"metered": text})
    assert config.metered is value
    assert load(flags={"metered": config.texts["metered"]}).metered is value
    with pytest.raises(UsageError, match="use auto, true"):
        load(flags={"metered": "perhaps"})


@pytest.mark.posix("no such permissions")
@pytest.mark.parametrize(
    ("text", "mode", "directory", "warns"),
    [
        ('api_token = "0123456789"', 0o644, 0o755, True),
        (f'swarm = "corp:{"5a" * 32}"', 0o604, 0o755, True),
        ('upstream = "https://ann:pw@proxy.example"', 0o644, 0o755, True),
        ('api_token = "0123456789"', 0o600, 0o755, False),
        ('api_token = "0123456789"', 0o644, 0o700, False),
        ('upstream = "https://proxy.example"\nswarm = "public"', 0o644, 0o755, False),
    ],
    ids=["token", "swarm", "password", "own file", "own directory", "no secret"],
)
def test_secret_readable_by_others_causes_a_warning_with_a_fix(
    config_home: Path, text: str, mode: int, directory: int, warns: bool
) -> None:
    file = config_home / "config.toml"
    file.write_text(text)
    file.chmod(mode)
    config_home.chmod(directory)
    warnings = [notice for notice in load().notices if "readable by other users" in notice]
    assert [notice.endswith(f"`chmod 600 {file}`") for notice in warnings] == [True] * warns
    assert not any("0123456789" in notice or "5a5a" in notice for notice in warnings)


def test_a_list_over_several_lines_is_one_list(config_home: Path) -> None:
    (config_home / "config.toml").write_text('private = """\na.example,\n\tgit@b.example:team/x.git\n"""\n')
    config = load()
    assert config.texts["private"] == "a.example,b.example/team/x.git,b.example/team/x"
    assert is_private(config, "b.example/team/x")


def test_a_pattern_that_protects_nothing_is_refused() -> None:
    for key in ("private", "no_proxy", "no_sumdb"):
        with pytest.raises(UsageError, match=rf"for {key} \(.*corp.example or \*\.corp"):
            load(environ={f"P2PMODS_{key.upper()}": "a.example corp"})


def test_unmatchable_go_pattern_is_a_notice_not_an_error() -> None:
    config = load(go=GO | {"GOPRIVATE": "a.example, b.example", "GONOPROXY": "a.example, b.example"})
    assert [notice.partition(" ")[0] for notice in config.notices] == ["GOPRIVATE"]
    assert is_private(config, "b.example/x")


def test_without_a_go_command_its_env_file_still_counts(tmp_path: Path) -> None:
    (tmp_path / "env").write_text("GOPRIVATE=corp.example\nGOSUMDB=off\n")
    config = load(go=None, environ={"GOENV": str(tmp_path / "env"), "PATH": ""})
    assert str(config.no_proxy) == "corp.example"
    assert config.sumdb is None


@pytest.mark.parametrize(("encoding", "named"), [("utf-16", "is UTF-16"), ("cp1252", "not valid UTF-8")])
def test_config_in_another_encoding_is_reported_with_a_hint(config_home: Path, encoding: str, named: str) -> None:
    (config_home / "config.toml").write_bytes('data = "/b\u00fccher"\r\n'.encode(encoding))
    with pytest.raises(UsageError, match=rf"{named}.*\nhint: save it as UTF-8$"):
        load()


def test_uppercase_team_name_error_lists_the_allowed_characters() -> None:
    with pytest.raises(UsageError, match="lowercase letters") as caught:
        load(environ={"P2PMODS_SWARM": f"School:{'5a' * 32}"})
    assert "5a5a" not in str(caught.value)


@pytest.mark.parametrize(
    ("raw", "days"),
    [
        ("7d", 7),
        ("7 days", 7),
        ("1 day", 1),
        ("2w", 14),
        ("1 Week", 7),
        ("365d", 365),
        ("off", 0),
        ("0", 0),
        (0, 0),
        (False, 0),
    ],
)
def test_a_cooldown_is_in_days(raw: object, days: int) -> None:
    config = load(flags={"cooldown": raw})
    assert config.cooldown == days
    assert load(flags={"cooldown": config.texts["cooldown"]}).cooldown == days
    assert load().cooldown == 0


@pytest.mark.parametrize(
    "raw", ["", "7", 7, True, 7.0, "-1d", "366d", "53w", "1y", "1 year", "7h", "7dd", "d", "7d 1w", ["7d"]]
)
def test_invalid_cooldown_is_rejected(raw: object) -> None:
    with pytest.raises(UsageError, match=r"cooldown .*\nhint: .* 7d"):
        parse_raw_value(BY_KEY["cooldown"], RawValue(raw, "a test"))
