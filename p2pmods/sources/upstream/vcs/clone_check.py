"""Check after a run of `go` whether a lasting clone has spoiled its result.

`go` trusts the tags of a clone, and takes a file that it cannot read for a missing one. The script in
`git_wrapper.py` reports both during the run. Where it cannot run, as on Windows, `check_clone` does so afterward, at
the cost of a request. `inspect_clones` acts on those reports and on Git's errors.
"""

from __future__ import annotations

import hashlib
import json
import re
import subprocess
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from p2pmods.base.concurrency.subprocesses import run_bounded
from p2pmods.base.system.programs import look_path, run_captured
from p2pmods.sources.upstream.vcs.clones import record_failure, remove, repair
from p2pmods.sources.upstream.vcs.git_wrapper import Event, report_event, take_event

if TYPE_CHECKING:
    from collections.abc import Mapping
    from pathlib import Path

    from p2pmods.base.concurrency.subprocesses import Completed
    from p2pmods.sources.upstream.vcs.checkouts import Checkout

# Failures that lie with the clone rather than with the host.
_CLONE_FAILURE: Final = re.compile(
    rb"\.lock': File exists|'origin' does not appear|not a git repository|dubious ownership|is corrupt|bad object"
    rb"|signal: (killed|terminated)|exit status (137|143)|codehost\.WorkDir|insufficient permission"
)
# The failure of a Git command. The group is the name of its clone.
_GIT_FAILURE: Final = re.compile(rb"[/\\]([0-9a-f]{64}): exit status ")
_DAMAGED_OBJECT: Final = re.compile(rb"is corrupt|(bad|invalid) object|not a tree object|inflate: |unresolved delta")
_WRONG_HASH: Final = (
    b"mismatched algorithms"  # One of the clone and the repository uses SHA-1, and the other SHA-256.
)
# The usual results of a prefix probe. A damaged clone fails earlier, with Git's own message.
_NO_SUCH_MODULE: Final = re.compile(rb' import path "|no matching versions|unknown revision')
GIT_TIMEOUT: Final = 60.0  # seconds, while no client is waiting
_MAX_OUTPUT: Final = 16 << 20  # bytes; the limit of a go.mod file
_NO_PROMPTS: Final = {"GIT_TERMINAL_PROMPT": "0", "GCM_INTERACTIVE": "never"}  # the defaults of `go`


async def check_clone(checkout: Checkout, output: bytes, environ: Mapping[str, str]) -> None:
    """Report the events of a successful run that has printed `output`. Raises OSError and LimitExceeded."""
    try:
        origin = json.loads(output)["Origin"]
        url, commit = origin["URL"], origin["Hash"]
    except (ValueError, KeyError, TypeError):  # The run has read no commit.
        return
    clone = checkout.clones / hashlib.sha256(f"git3:{url}".encode()).hexdigest()  # as in codehost.WorkDir
    if origin.get("VCS") != "git" or not clone.is_dir():
        return

    async def git(*arguments: str) -> Completed:
        return await run_bounded(
            [look_path("git", environ) or "git", "--git-dir=.", *arguments],
            cwd=clone,
            env={**_NO_PROMPTS, **environ},
            timeout=GIT_TIMEOUT,
            max_output=_MAX_OUTPUT,
            allow_daemons=True,
        )

    go_mod = f"{origin.get('Subdir', '')}/go.mod".lstrip("/")
    if (await git("cat-file", "blob", f"{commit}:{go_mod}")).status != 0:
        entry = await git("ls-tree", commit, "--", go_mod)
        if entry.status != 0 or b" blob " in entry.stdout:
            report_event(checkout.directory, Event.DAMAGED, clone.name)
    ref = origin.get("Ref", "")
    if not ref.startswith("refs/tags/") or (ref, commit) in checkout.confirmed_tags:
        return
    listing = await git("ls-remote", "-q", "origin", ref, f"{ref}^{{}}")
    if listing.status != 0:
        report_event(checkout.directory, Event.UNCONFIRMED, clone.name)
    elif commit.encode() in listing.stdout.split():
        checkout.confirmed_tags.add((ref, commit))
    else:
        await git("update-ref", "-d", ref)
        report_event(checkout.directory, Event.STALE, clone.name)


def inspect_clones(clones: Path, checkout: Checkout, result: Completed | None, environ: Mapping[str, str]) -> bool:
    """Repair the clones after a run, and return whether its `result` is reliable. It is None after a kill. Blocks."""
    errors = b"" if result is None or result.status == 0 else result.stdout + result.stderr
    if result is None or result.status != 0:
        record_failure(clones)
    is_stale = take_event(checkout.directory, Event.STALE)
    damaged = take_event(checkout.directory, Event.DAMAGED)
    if failure := _GIT_FAILURE.search(errors):
        name = failure[1].decode()
        if _DAMAGED_OBJECT.search(errors) or _WRONG_HASH in errors or _is_unreadable(clones / name, environ):
            damaged = name
    if damaged:
        with suppress(OSError):
            remove(clones / damaged)
    may_have_leftovers = result is None or (result.status != 0 and not _NO_SUCH_MODULE.search(result.stderr))
    is_repaired = may_have_leftovers and repair(clones)
    return not (is_stale or damaged or is_repaired or _CLONE_FAILURE.search(errors))


def _is_unreadable(clone: Path, environ: Mapping[str, str]) -> bool:
    """Return whether Git fails on the configuration, the refs or their commits in an initialized clone. Blocks."""
    command = [look_path("git", environ) or "git", "--git-dir=.", "rev-list", "-1", "--all"]
    with suppress(OSError, subprocess.SubprocessError):
        if (clone / "objects").is_dir():
            return run_captured(command, environ, cwd=clone, timeout=GIT_TIMEOUT).returncode != 0
    return False
