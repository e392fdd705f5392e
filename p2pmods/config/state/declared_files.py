"""Declares everything in the data directory. `uninstall` deletes a directory only if it has no other names."""

from __future__ import annotations

import re
from enum import Enum, IntEnum, auto, unique
from typing import Final

BEHIND_SUFFIX: Final = ".behind"  # of the empty file that marks a change that a full disk has prevented
_KIB: Final = 1 << 10
_MIB: Final = 1 << 20


class Care(IntEnum):
    """What `StateFile` does for a file. Each level includes those before it."""

    NONE = auto()  # The owner reports a failed write, or a node does not keep the file in memory.
    RETRIED = auto()  # A failed save is repeated, and a damaged file is backed up.
    GUARDED = auto()  # A deleted file counts as damaged, unless a running node can write it again.
    PRIVACY = auto()  # A failed save survives a kill. The file is a list whose entries each hide module paths.


@unique
class DeclaredFile(Enum):
    """A name, a size limit in bytes or 0, and what follows if the file or directory is damaged or is missing.

    In a name, `{}` stands for a swarm. For a guarded file, `if_missing` applies only if it has never existed.
    """

    # fmt: off
    PRIVATE = ("private.json", 64 * _MIB, "each module counts as private until a command requests it",
               "only the current patterns apply", Care.PRIVACY)
    UNCHECKED = ("unchecked.json", 64 * _MIB, "a module is verified only once `go` looks it up",
                 "no path is unchecked", Care.PRIVACY)
    WITHHELD = ("doubtful.json", 64 * _MIB, "each unverified module is withheld until a command requests it",
                "no path is withheld", Care.PRIVACY)
    FIRMLY_WITHHELD = ("cloned.json", 64 * _MIB, "each module that unchecked.json lists is withheld",
                       "no path is firmly withheld", Care.PRIVACY)
    SUSPECTED = ("suspected.json", 64 * _MIB, "only modules that are known to be public go to the public swarm",
                 "no path is suspected", Care.PRIVACY)
    PROJECTS = ("projects.json", 512 * _MIB, "only the projects that you add are announced",
                "no project is known or hidden", Care.GUARDED)
    # These two limits have room for a team that has used up its quota.
    LAST_NEEDS = ("last-needs.json", 512 * _MIB, "the modules that are cached now count as needed by a project",
                  "only the known projects have needs", Care.GUARDED)
    CATALOGS = ("rosters/catalogs-{}.json", 512 * _MIB, "teammates will send their projects again",
                "the same", Care.RETRIED)
    CACHE_HISTORY = ("cache-history.json", 64 * _MIB, "no known private module is put back into Go's module cache",
                     "the same", Care.RETRIED)
    # fmt: on
    ROSTER = "rosters/team-{}.json", _MIB, "offline members may need a new invite", "the same", Care.RETRIED
    USED = "used.json", 64 * _MIB, "no module counts as recently used", "the same", Care.RETRIED
    VANISHED = "vanished.json", 64 * _MIB, "the vanished versions will be checked again", "the same", Care.RETRIED
    SEED = "seed.json", 16 * _MIB, "the seed starts with an empty queue", "the same", Care.RETRIED
    NAMES = "names.json", _MIB, "peers have no names until they connect", "the same", Care.RETRIED
    LOGINS = "logins.json", _MIB, "background work tries a rejected login again", "the same", Care.RETRIED
    MEMBERS = "members/{}", 256 * _KIB, "peers must be discovered again", "the same", Care.RETRIED

    # Written by commands, or on their behalf
    CONFIG = "config.toml", _MIB, "no node starts", "the defaults apply"
    SWARMS = "swarms.json", 128 * _KIB, "the node stays out of the public swarm", "the node is in no team"
    TEAM_DOCUMENT = "rosters/document-{}.json", 16 * _MIB, "the last good policy applies", "the same"
    TEAM_POLICY = "rosters/policy-{}.bak", 16 * _MIB, "it is written again from the document", "the same"
    TOKENS = "tokens.json", 4 * _MIB, "no node starts, or accepts a named token", "the tokens are revoked"
    PUBLISH = "publish.json", 4 * _KIB, "its password is not accepted", "the password is revoked"
    SETUP = "setup.json", 256 * _KIB, "no node starts", "Go is not set up"
    GO_PRIVATE = "go-private.json", _MIB, "commands report it", "Go's patterns are all the user's own"
    OFF = "off.json", 256 * _KIB, "`on` reports it", "p2pmods is on"
    BUILD_CACHE = "build-cache.json", _MIB, "it is ignored", "no choice has been saved"
    SERVICE = "service.json", _MIB, "commands report it", "no service is installed"
    SERVICE_LOG = "service.log", 0, "nothing changes", "a new log starts"
    SERVICE_STARTS = "service.starts", 0, "earlier crashes are forgotten", "the same"
    LISTEN_PORT = "listen.port", 0, "the default port is used", "the same"
    REPLICATE_HINTED = "replicate.hinted", 0, "nothing changes", "`status` shows its hint again"
    GIT_HOSTS = "git-hosts.json", _MIB, "a login that a Git host has rejected is tried again", "the same"
    CACHE_ADDITIONS = "cache-additions", 16 * _MIB, "what `run` has added to Go's module cache stays", "the same"
    LAST_COPIES = "last-copies.sum", 0, "`export` misses versions", "`export` reports it"
    GITIGNORE = ".gitignore", 0, "Git may list the directory", "it is written again"
    HOME = "home", 0, "`go` or Git reports it", "they create what they need"

    # Written by a node
    IDENTITY = "identity.key", _KIB, "no node starts", "the node gets a new identity"
    NODE = "node.json", 64 * _KIB, "commands read the copy", "the same"
    NODE_COPY = "node.copy", 64 * _KIB, "commands depend on node.json", "the same"
    PROJECTS_JOURNAL = "projects.journal", 16 * _MIB, "the damaged lines are skipped", "projects.json is complete"
    PEER_PORT = "peer.port", 0, "a port is chosen again", "the same"
    TEAM_PORTS = "swarms", 0, "a port is chosen again", "the same"
    CONTAINERS = "containers", 0, "nothing changes", "no container has passed the firewall"
    LEASES = "leases", 0, "nothing changes", "no command uses the node"
    PARALLEL = "parallel", 0, "the downloads of a parallel command are not kept", "the same"
    LOCK = "lock", 0, "nothing changes", "it is created again"
    LOCK_OWNER = "lock.pid", 0, "node.json names the process", "the same"
    GIT_HINT = "git-hint", 0, "Git reports it in the clones of an earlier release", "nothing changes"
    COMPILED = "compiled.sqlite", 0, "compiled packages must be discovered again", "the same"

    # The store
    MODULES = "modules", 0, "the damaged file is quarantined", "files are downloaded again"
    PINNED = "pinned", 0, "the damaged file is no longer a copy", "files are copied again"
    WITNESSES = "witnesses", 0, "the copy has no witness", "the next sender becomes the witness"
    SUMDB = "sumdb", 0, "a frozen database stays frozen", "the next signed tree head is accepted"
    INDEX = "index.sqlite", 0, "it is rebuilt", "the same"
    AUDIT = "audit.jsonl", 0, "the damaged lines are skipped", "a rebuilt index lacks marks and sources"
    OLD_AUDIT = "audit.old.jsonl", 0, "older events are lost", "the same"
    EVIDENCE = "evidence", 0, "an alarm lacks its evidence", "the same"
    QUARANTINE = "quarantine", 0, "nothing changes", "it is created again"
    CLONES = "clones", 0, "the repository is cloned again", "the same"
    TMP = "tmp", 0, "the next start empties it", "it is created again"

    def __init__(self, file_name: str, limit: int, if_damaged: str, if_missing: str, care: Care = Care.NONE) -> None:
        self.file_name = file_name
        self.limit = limit
        self.if_damaged = if_damaged
        self.if_missing = if_missing
        self.care = care

    @property
    def top_name(self) -> str:
        """The first element of the name."""
        return self.file_name.partition("/")[0]

    @property
    def receipt_name(self) -> str:
        """The empty file that says that a guarded file has existed. Earlier releases accept any `index.` name."""
        return f"index.has-{self.file_name.removesuffix('.json')}"


# Regular expressions for the further names that belong to a file.
_COMPANIONS: Final = {
    DeclaredFile.CONFIG: r"config\.toml\.lock",
    DeclaredFile.TOKENS: r"tokens\.json\.lock",
    DeclaredFile.NODE: r"node\.([0-9]+|leaving)",
    DeclaredFile.COMPILED: r"compiled\.sqlite-journal",
    DeclaredFile.INDEX: r"index\..*",
}


def known_names() -> re.Pattern[str]:
    """Return a pattern for the names in a data directory, including temporary files, backups and markers."""
    names = [declared.top_name for declared in DeclaredFile]
    every_name = "|".join(map(re.escape, names))
    json_name = "|".join(re.escape(name) for name in names if name.endswith(".json"))
    temporary = rf"\.({every_name})\.[0-9a-f]{{16}}"
    backup_or_marker = rf"({json_name})(\.damaged[0-9]*|{re.escape(BEHIND_SUFFIX)})"
    return re.compile("|".join((every_name, temporary, backup_or_marker, *_COMPANIONS.values())))
