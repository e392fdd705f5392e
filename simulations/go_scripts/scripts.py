"""Adapts temporary copies of Go's test scripts to a node, and reads their results from the test's output.

`cmd/go/testdata/script/README` in Go's source describes the language of the scripts.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from typing import Final

UPSTREAM_VARIABLE: Final = "UPSTREAM"  # has the value that GOPROXY would have without a node

_FIRST_FILE: Final = re.compile(r"^-- .* --$", re.MULTILINE)
_LINE: Final = re.compile(r"^(?P<conditions>(?:\[\S+\] )*)(?P<command>.*)$", re.MULTILINE)
# Any other value, such as `off`, `direct` or an invalid one, takes the node out of the script's way.
_LOCAL_PROXIES: Final = re.compile(r"env GOPROXY=(?P<list>(?:file:|\$(?!WORK))\S*)")
_HEADING: Final = re.compile(r"=== \w+ +TestScript/(?P<name>\S+)")
_VERDICT: Final = re.compile(r"    --- (?P<verdict>PASS|FAIL|SKIP): TestScript/(?P<name>\S+) .*")
_FAILURE: Final = re.compile(r"FAIL: testdata/script/\S+ (.*)")
_UNMATCHED: Final = re.compile(r"> (?:\[\S+\] )*\? (stderr .*)\n(?!\s+(?:matched|\[condition not met))")


@dataclass(frozen=True, slots=True)
class Script:
    """One script: its commands, and the archive of files that follows them."""

    name: str
    commands: str
    files: str

    @classmethod
    def parse(cls, name: str, text: str) -> Script:
        first_file = _FIRST_FILE.search(text)
        end = len(text) if first_file is None else first_file.start()
        # The scripts use this address for a proxy that is down. A closed port on loopback does the same.
        return cls(name, text[:end].replace("https://0.0.0.0", "https://127.0.0.1:1"), text[end:])

    @property
    def changes_proxies(self) -> bool:
        """Whether the script chooses other local proxies, and so needs a node of its own."""
        return any(_LOCAL_PROXIES.fullmatch(line["command"]) for line in _LINE.finditer(self.commands))

    def alone(self, proxy: str) -> str:
        """Return the text of a script that uses `proxy` without a node."""
        return f"env GOPROXY={proxy}\n{self.commands}{self.files}"

    def through_node(self, proxy: str, goproxy: str, switch_url: str) -> str:
        """Return the text of a script that uses `goproxy`, which names a node in front of `proxy`.

        Where the script chooses other proxies, it posts them to `switch_url`, which makes them the node's upstream.
        A message that does not match no longer ends the script, so that its other commands are checked too.
        """

        def adapt(line: re.Match[str]) -> str:
            commands = _adapt_command(line["command"], goproxy, switch_url)
            return "\n".join(line["conditions"] + command for command in commands)

        adapted = _LINE.sub(adapt, self.commands)
        return f"env {UPSTREAM_VARIABLE}={proxy}\nenv GOPROXY={goproxy}\n{adapted}{self.files}"


def _adapt_command(command: str, goproxy: str, switch_url: str) -> list[str]:
    if command.startswith("stderr ") and not command.startswith("stderr -"):  # Only these log their match.
        return [f"? {command}"]
    if command.startswith("env "):
        command = re.sub(r"\$GOPROXY\b", f"${UPSTREAM_VARIABLE}", command)
    if (proxies := _LOCAL_PROXIES.fullmatch(command)) is None:
        return [command]
    return [
        f"env {UPSTREAM_VARIABLE}={proxies['list']}",
        f"exec curl --silent --fail --data-raw ${UPSTREAM_VARIABLE} {switch_url}",
        f"env GOPROXY={goproxy}",
    ]


@dataclass(slots=True)
class ScriptResult:
    """The outcome of one script. `verdict` is PASS, FAIL or SKIP, or empty if the script did not finish."""

    verdict: str = ""
    lines: list[str] = field(default_factory=list)

    @property
    def log(self) -> str:
        return "".join(f"{line}\n" for line in self.lines)

    def differences(self, verdict_alone: str) -> list[str]:
        """Return each message that did not match, and the command that ended the script early, if any."""
        found: list[str] = _UNMATCHED.findall(self.log)
        if self.verdict != verdict_alone:
            found += _FAILURE.findall(self.log) or [f"the verdict is {self.verdict or 'missing'}"]
        return found


def parse_results(output: str) -> dict[str, ScriptResult]:
    """Return the result of each script in the verbose output of `TestScript`."""
    results: dict[str, ScriptResult] = {}
    current = ScriptResult()
    for line in output.split("\n"):
        if heading := _HEADING.fullmatch(line):
            current = results.setdefault(heading["name"], ScriptResult())
        elif end := _VERDICT.fullmatch(line):
            results[end["name"]].verdict = end["verdict"]
        else:
            current.lines.append(line)
    return results
