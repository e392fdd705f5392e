"""Values are accepted in the forms in which people and other tools write them."""

from __future__ import annotations

import json
from base64 import b64encode

import pytest

from p2pmods.config import load_config
from p2pmods.config.state.joined_swarms import PrivateSwarm, format_invite, parse_invite
from p2pmods.config.state.publish_token import read_publish_token
from p2pmods.node.api.authentication import sent_secret

TEAM = PrivateSwarm("acme", bytes(range(32)))


def load(data, **environ):
    return load_config({"data": str(data)}, environ, lambda: None)


@pytest.mark.parametrize("text", ["1024Gi", "1024 GiB", "1ti", "1TiB", "1048576Mi", "1073741824Ki"])
def test_a_size_may_have_a_binary_unit(tmp_path, text):
    assert load(tmp_path, P2PMODS_DISK_LIMIT=text).disk_limit.size == 2**40


@pytest.mark.parametrize("text", ["2Mi", "2MiB", "2MiB/s", "2048Ki", "16Mibit", "16Mib"])
def test_a_rate_may_have_a_binary_unit(tmp_path, text):
    config = load(tmp_path, P2PMODS_UPLOAD_LIMIT=text)
    assert config.upload_limit.rate == 2 << 20
    assert not any("upload_limit" in notice for notice in config.notices)


@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_a_secret_may_end_in_a_newline(tmp_path, end):
    proxy = "https://user:password@proxy.example"
    config = load(tmp_path, P2PMODS_API_TOKEN=f"the-token{end}", P2PMODS_UPSTREAM=proxy + end)
    assert config.api_token == "the-token"
    assert config.upstream == load(tmp_path, P2PMODS_UPSTREAM=proxy).upstream
    (tmp_path / "config.toml").write_text(f"api_token = {json.dumps(f'the-token{end}')}")
    assert load(tmp_path).api_token == "the-token"
    (tmp_path / "publish.json").write_text(json.dumps({"token": f"the-token{end}"}))
    assert read_publish_token(tmp_path) == "the-token"
    assert sent_secret({"authorization": f"Basic {b64encode(f'ci:the-token{end}'.encode()).decode()}"}) == "the-token"


@pytest.mark.parametrize(
    "form", ["({})", "[{}]", "{{{}}}", "({}).", "(`p2pmods join {}`)", "[\n{}\n]\n", "\uff08{}\uff09"]
)
@pytest.mark.parametrize("invite", [format_invite(TEAM), f"acme:{TEAM.secret.hex()}"])
def test_an_invite_may_be_in_brackets(tmp_path, form, invite):
    assert parse_invite(form.format(invite)) == TEAM
    assert load(tmp_path, P2PMODS_SWARM=form.format(invite)).swarm == TEAM.setting
