"""`p2pmods token`: create, list and revoke tokens. These commands change a file, which a running node reloads."""

from __future__ import annotations

import os
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

import click

from p2pmods.base.errors import UsageError, UserError, printable
from p2pmods.base.suggested_commands import suggest
from p2pmods.base.system.state_files import DamagedFile
from p2pmods.cli.client.settings_and_store import data_directory, inherited_flags
from p2pmods.cli.options import complete_files, data_option, json_option, print_group_help, with_default
from p2pmods.cli.terminal.output import date, echo, echo_err, echo_json, table, warn
from p2pmods.config.settings.load import load_tokens_path
from p2pmods.config.state.data_directory import make_data_directory
from p2pmods.config.state.tokens import MAX_TOKENS, Token, editing_tokens, hash_secret, new_secret, read_tokens
from p2pmods.store.datadir.layout import Layout
from p2pmods.store.index.audit import AuditLog

if TYPE_CHECKING:
    from p2pmods.base.reports.tokens import TokenListReport, TokenReport

_SCOPES = {"public": "public modules", "private": "public and private modules"}


@dataclass(frozen=True, slots=True)
class _Target:
    """The tokens file that a command works on, and the data directory of its node unless `--file` named it."""

    file: Path
    data: Path | None

    @classmethod
    def find(cls, data: Path | None, file: Path | None) -> _Target:
        if file is not None:
            return cls(file, None)
        directory = data_directory(data)
        flags = {"data": str(data) if data else None}
        return cls(load_tokens_path({**flags, **inherited_flags(flags)}, os.environ), directory)

    def hint(self, command: str) -> str:
        return suggest(command if self.data else f"{command} --file FILE")

    def audit(self, event: str, name: str, scope: str) -> None:
        if self.data is not None:
            AuditLog(Layout(self.data).audit, time.time).token_changed(event, name, scope)


_tokens_file_option = click.option(
    "--file",
    metavar="FILE",
    type=click.Path(dir_okay=False, path_type=Path),
    shell_complete=complete_files,
    help=with_default("Use this tokens file, such as one for a Kubernetes Secret.", "the tokens_file setting"),
)


def group() -> None:
    """A token lets a machine that has only `go` use this node as its GOPROXY. The node stores a hash of each token,
    and notices changes within a second. It does not have to be running.

    Examples:
      p2pmods token create ci
      p2pmods token revoke ci
    """
    print_group_help()


@click.argument("name", metavar="NAME")
@click.option("--private", "is_private", is_flag=True, help="Allow private modules as well as public ones.")
@_tokens_file_option
@data_option
@json_option
def create(name: str, data: Path | None, file: Path | None, *, is_private: bool, as_json: bool) -> None:
    """Only the token is printed on standard output, so a script can capture it. Clients send it as a Bearer token, or
    as the password of Basic authentication with any user name.

    Examples:
      p2pmods token create ci
      p2pmods token create alice --private
    """
    secret = new_secret()
    try:
        token = Token(name, "private" if is_private else "public", int(time.time()), hash_secret(secret))
    except ValueError as error:
        raise UsageError(f"invalid token name: {error}\nhint: use a name such as ci or alice") from error
    target = _Target.find(data, file)
    if target.data is not None and target.file.parent == target.data:
        make_data_directory(target.data)
    with editing_tokens(target.file) as tokens:
        if any(other.name == name for other in tokens):
            raise UserError(
                f"cannot create the token {name}: it already exists\n"
                f"hint: choose another name, or run `{target.hint(f'token revoke {name}')}` first"
            )
        if len(tokens) >= MAX_TOKENS:
            raise UserError(f"cannot create more than {MAX_TOKENS} tokens\nhint: revoke those that are unused")
        tokens.append(token)
    target.audit("token_created", name, token.scope)
    if as_json:
        report: TokenReport = {**_report(token), "token": secret}
        echo_json(report)
        return
    echo_err(f"Created the token {name} for {_SCOPES[token.scope]}. Copy it now, because it is not shown again:")
    print(secret)  # `echo` would wrap it on a narrow terminal.
    echo_err("To use it, add this line to the client's ~/.netrc, with the server's HTTPS address as HOST:PORT:")
    echo_err(f"  machine HOST:PORT login {name} password TOKEN")
    echo_err("Then run `go env -w GOPROXY=https://HOST:PORT`. Other tools can send it as a Bearer token.")


@_tokens_file_option
@data_option
@json_option
def show(data: Path | None, file: Path | None, *, as_json: bool) -> None:
    """The tokens themselves cannot be shown, because only their hashes are stored.

    Examples:
      p2pmods token list
    """
    target = _Target.find(data, file)
    try:
        tokens = read_tokens(target.file)
    except DamagedFile as damage:
        warn(str(damage))
        if not as_json:
            return
        tokens = []
    if as_json:
        report: TokenListReport = {"file": str(target.file), "tokens": list(map(_report, tokens))}
        echo_json(report)
    elif tokens:
        rows = [(token.name, token.scope, date(token.created)) for token in tokens]
        echo("\n".join(table([("NAME", "SCOPE", "CREATED"), *rows])))
    else:
        echo(f"There are no tokens in {target.file}.\nhint: create one with `{target.hint('token create NAME')}`")


@click.argument("name", metavar="NAME")
@_tokens_file_option
@data_option
@json_option
def revoke(name: str, data: Path | None, file: Path | None, *, as_json: bool) -> None:
    """A running node rejects the token within a second, even on connections that are already open.

    Examples:
      p2pmods token revoke ci
    """
    target = _Target.find(data, file)
    token = None
    shown = printable(name, 64)
    with suppress(DamagedFile):  # It is replaced, so that a repair cannot bring the token back unnoticed.
        if (token := next((token for token in read_tokens(target.file) if token.name == name), None)) is None:
            raise UserError(
                f"cannot revoke {printable(name, 20)}: {target.file} has no token with that name\n"
                f"hint: list the names with `{target.hint('token list')}`"
            )

    def explain(backup: Path) -> None:
        hint = f"to keep the others, repair {backup}, delete {shown} from it and move it back"
        warn(f"{target.file} is damaged, so all its tokens are revoked\nhint: {hint}")

    with editing_tokens(target.file, explain) as tokens:
        tokens[:] = [other for other in tokens if other.name != name]
    target.audit("token_revoked", shown, token.scope if token else "unknown")
    if as_json:
        echo_json(_report(token) if token else {"name": name, "scope": None, "created": None})
    else:
        echo(f"Revoked the token {shown}. Nodes that read {target.file} reject it within a second.")


def _report(token: Token) -> TokenReport:
    return {"name": token.name, "scope": token.scope, "created": token.created}
