"""Passwords and signatures in URLs are redacted however they are written, and other text is unchanged."""

from __future__ import annotations

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2pmods.base.errors import printable
from p2pmods.base.httpd.message import text
from p2pmods.base.logs import escape_values
from p2pmods.base.util.redact import redact_urls
from p2pmods.cli.terminal.output import echo, echo_err, echo_json
from p2pmods.go.gomod.goproxy import redact_goproxy

URLS = (
    "https://ada:{}@modules.corp.example/",
    "https://ada:{}@modules.corp.example/go?sig=abc123,direct",
    "http://127.0.0.1:3070|https://ada:{}@modules.corp.example|https://proxy.example,off",
    "https://{}@athens:3000/go",
)
TEXTS = (
    *URLS,
    "sum.golang.org https://ada:{}@mirror.example/sumdb?sig=abc123",
    "see 'https://ada:{}@athens:3000/go?sig=abc123' (no space)",
    "socks5://ada:{}@proxy.corp.example:1080: connection refused",
)
PRINTED = st.characters(codec="utf-8", exclude_categories=("C", "Z"))


@pytest.mark.slow
@pytest.mark.parametrize("text", TEXTS)
@given(password=st.text(PRINTED).filter(lambda text: not set("/?#").intersection(text)))
def test_no_text_shows_a_password(text: str, password: str) -> None:
    shown = redact_urls(text.format(f"Zq7{password}Zq8"))
    assert "Zq" not in shown
    assert "abc123" not in shown
    assert redact_urls(shown) == shown


@pytest.mark.parametrize("text", [*URLS[:2], "ada:{}@modules.corp.example,direct"])
@given(password=st.text(PRINTED | st.just(" ")))
def test_goproxy_is_redacted_even_if_it_is_not_a_valid_url(text: str, password: str) -> None:
    shown = redact_goproxy(text.format(f"Zq7{password}Zq8"))
    assert "Zq" not in shown
    assert "abc123" not in shown


def test_a_list_is_readable_without_its_secrets() -> None:
    text = "token@one.example,https://u:p@two.example/go|https://three.example/?sig=x,direct"
    assert redact_goproxy(text) == "https://…@one.example,https://…@two.example/go|https://three.example/?…,direct"
    assert (
        redact_goproxy("https://proxy.example|mirror.example,direct") == "https://proxy.example|mirror.example,direct"
    )


@pytest.mark.parametrize(
    "text",
    [
        "ready http://127.0.0.1:3070",
        "the node (process 3, http://127.0.0.1:3070) does not answer",
        "http://[::1]:3070: refused",
        "'http://athens:3000/example.org/x/@v/list': 404 Not Found",
        "http://127.0.0.1:3070/#key-of-the-page",
        "https://proxy.example/example.org/x/@v/v1.0.0.zip: 410 Gone",
        "https://git.corp.example/lib@v1.2.3 and https://git.corp.example/lib@latest",
        "example.org/x@v1.2.3: hash is h1:abc=, but /home/ada/go.sum says h1:def=",
        "poisoned:example.org@v1.0.0",
        "git@github.com: Permission denied (publickey)",
        "is it at https://docs.example/x?",
    ],
)
def test_text_without_secrets_is_unchanged(text: str) -> None:
    assert redact_urls(text) == text


def test_punctuation_after_a_redacted_query_is_kept() -> None:
    shown = redact_urls("see https://ada@one.example/?sig=abc; then (https://two.example/a?b=c).")
    assert shown == "see https://…@one.example/?…; then (https://two.example/a?…)."
    assert redact_urls(shown) == shown


def test_every_output_function_redacts_secrets(capsys: pytest.CaptureFixture[str]) -> None:
    message = "asked https://ada:hunter2@corp.example/?sig=abc123"
    shown = "asked https://…@corp.example/?…"
    echo(message)
    echo_err(message)
    echo_json({"told": [message], "to": {"nobody": None}})
    out, err = capsys.readouterr()
    assert (out.splitlines()[0], err) == (shown, f"{shown}\n")
    assert json.loads(out.partition("\n")[2]) == {"told": [shown], "to": {"nobody": None}}
    assert text(404, message).body == f"{shown}\n".encode()
    assert escape_values(None, "", {"event": message}) == {"event": shown}


def test_password_is_redacted_before_truncation() -> None:
    assert printable("see https://ada:hunter2@corp.example", 20) == "see https://…@corp.…"
