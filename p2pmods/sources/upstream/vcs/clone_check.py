"""Check what `go` has read from a lasting clone where the Git script cannot run, as on Windows.

`go` trusts the tags of a clone, and takes a file that it cannot read for a missing one. The script in
`git_wrapper.py` guards against both during the run. This module does so afterward, at the cost of a request.
"""

from __future__ import annotations

import hashlib
import json
from typing import TYPE_CHECKING, Final

from p2pmods.base.concurrency.subprocesses import run_bounded
from p2pmods.base.system.programs import look_path
from p2pmods.sources.upstream.vcs.git_wrapper import Event, report_event

if TYPE_CHECKING:
    from collections.abc import Mapping

    from p2pmods.base.concurrency.subprocesses import Completed
    from p2pmods.sources.upstream.vcs.checkouts import Checkout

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
