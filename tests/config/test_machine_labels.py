"""Machine names are safe to display, whether they come from the host name or from a setting."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.base.errors import UsageError, UserError
from p2pmods.config.settings.load import load_config
from p2pmods.config.state.saved_names import read_names
from p2pmods.config.values.machine_labels import (
    MIN_REVOKED_PREFIX,
    find_member,
    is_machine_name,
    name_from_hostname,
    with_names,
)

if TYPE_CHECKING:
    from pathlib import Path

ANN = "a" * 52


def named(raw: Any, data: Path) -> tuple[str | None, str]:
    config = load_config({"data": str(data), "name": raw}, {}, lambda: None)
    return config.name, config.texts["name"]


@pytest.mark.parametrize(
    ("host", "name"),
    [
        ("ada-laptop", "ada-laptop"),
        ("Adas-MacBook.local", "Adas-MacBook"),
        ("build.corp.example", "build"),
        ("müller-pc", "müller-pc"),
        ("מחשב", "מחשב"),
        ("🚀", "🚀"),
        ("", ""),
        ("localhost.localdomain", ""),
        ("LOCALHOST", ""),
        ("192.168.1.20", ""),
        ("<b>x</b>", "b-x-/b"),
        ("ada\x1b[31m\n\u202eevil", "ada-[31m--evil"),
        ("a b", "a-b"),
        ("a" * 10_000, "a" * 63),
        ("\udcff\udcfe", ""),
    ],
)
def test_host_name_is_sanitized(host: str, name: str) -> None:
    assert name_from_hostname(host) == name


@given(st.text())
def test_any_host_name_yields_a_valid_or_empty_name(host: str) -> None:
    name = name_from_hostname(host)
    assert not name or is_machine_name(name)


def test_name_defaults_to_the_host_name_unless_set_or_off(tmp_path: Path) -> None:
    assert named("Ada's laptop", tmp_path) == ("Ada's laptop", "Ada's laptop")
    assert named("auto", tmp_path) == named(None, tmp_path) == (None, "auto")
    assert named("off", tmp_path) == ("", "off")


@pytest.mark.parametrize("raw", ["", " ", "a" * 64, "<b>", "a\u202eb", "a\x1b[m", "a\u200bb", "a  b", "a&b"])
def test_a_name_that_could_mislead_is_refused(raw: str, tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="name"):
        named(raw, tmp_path)


def test_corrupt_names_file_is_read_as_empty(tmp_path: Path) -> None:
    assert read_names(tmp_path) == {}
    for text in ("{", "[]", "3", '{"a": 3}', '{"a": null}', "[" * 100_000):
        (tmp_path / "names.json").write_text(text)
        assert read_names(tmp_path) == {}
    (tmp_path / "names.json").write_text(f'{{"{ANN}": "ada", "b": "\\u001b[m"}}')
    assert read_names(tmp_path) == {ANN: "ada"}


def test_name_is_shown_with_the_short_node_id() -> None:
    assert (
        with_names(f"from {ANN}, signed by {'b' * 52}", {ANN: "ada"}) == f"from ada (aaaaaaaa), signed by {'b' * 52}"
    )


@pytest.mark.parametrize("length", range(8))
def test_short_name_is_never_the_prefix_of_an_id(length: int) -> None:
    node = "deborahs".ljust(52, "a")
    name = node[:length]
    with pytest.raises(UserError, match="no teammate"):
        find_member(name, {node: "cyd", ANN: ""})
    assert not name or find_member(name.upper(), {node: "cyd", ANN: name}) == ANN


def test_displayed_id_has_priority_over_a_name() -> None:
    assert find_member(ANN[:8], {ANN: "ann", "b" * 52: ANN[:8]}) == ANN
    assert find_member(ANN[:8], {"b" * 52: ANN[:8]}, {ANN: "ann"}) == ANN


def test_rotation_accepts_a_shorter_prefix_unless_it_is_a_name() -> None:
    assert find_member(ANN[:4], {ANN: "ann"}, min_prefix=MIN_REVOKED_PREFIX) == ANN
    assert find_member(ANN[:4], {ANN: "ann", "b" * 52: ANN[:4]}, min_prefix=MIN_REVOKED_PREFIX) == "b" * 52
