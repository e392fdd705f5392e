"""Decides whether a project still protects a file.

This machine may have the last copy of a module version, so eviction spares the last copy of every file that a project
*protects*. A project protects the files that it needed when the node last saw its list of needs. The node sees the
lists of this machine's projects in their directories, and those of teammates' projects in their announcements.

A list can disappear although the project lives on: the node forgets an old project, or a teammate goes on leave or
hides a repository. So silence never ends the protection of a cached file, however long it lasts. Only evidence that
the project no longer needs the file does. A missing directory may only have been moved, so it becomes such evidence
after 30 days. The node does not search for the new place, which is another project once the user builds there.

Each verdict is about one file in one project. A file stays protected as long as any project protects it, and a
released file is deleted only when the cache needs space. `record_update.py` gathers the facts.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto


class ProjectState(Enum):
    """What the node knows about a project now."""

    # The node has its current list of needs, and that list is complete.
    READ = auto()
    # The node has its current list, but that may lack files, for example because go.sum has a merge conflict.
    PARTLY_READ = auto()
    # The node had its list at the previous update, and has none now.
    JUST_SILENT = auto()
    # The node has had no list since an earlier update, or has left the project's team.
    SILENT = auto()
    # It is this machine's project, and the user has removed it or its directory has been missing for 30 days. Until
    # then, a project with a missing directory has one of the other states.
    ENDED = auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class FileFacts:
    """The facts about one file that a project lists now, or has protected so far."""

    project: ProjectState
    # The project's current list has the file. This is false if the node has no current list.
    is_listed: bool = False
    # This machine has a copy of the file.
    is_cached: bool = False
    # The "project" is the list of the versions that a member has published.
    is_published: bool = False
    # The project is this machine's, and this machine has announced the file to a team.
    is_announced: bool = False
    # The project is a teammate's, who has announced that none of their projects needs the file any longer. An
    # announcement does not count if it is not about this project, or if the project's current list is as recent.
    is_dropped: bool = False
    # The "project" is a stand-in for the files that others passed on while a teammate was away. That teammate is
    # back, and lists the file in a real project.
    is_taken_back: bool = False


class Verdict(Enum):
    """Whether the project protects the file from now on, and why."""

    PROJECT_ENDED = False, "the project was removed, or has been missing for 30 days"
    TAKEN_BACK = False, "the teammate's real project protects it instead of the stand-in"
    DROPPED = False, "the teammate has said that no project needs it"
    LISTED = True, "the project needs it"
    MAYBE_LISTED = True, "it may be in the part of the list that could not be read"
    LOST_BY_PUBLISHER = True, "nobody stops needing a published version, so its publisher must have lost it"
    NO_LONGER_LISTED = False, "the project no longer needs it"
    NOTHING_TO_LOSE = False, "this machine has no copy, and no teammate keeps one at its request"
    LAST_KNOWN_NEED = True, "the project needed it when its list was last seen"

    def __init__(self, is_protected: bool, reason: str) -> None:
        self.is_protected = is_protected
        self.reason = reason


def decide(file: FileFacts) -> Verdict:
    """Say whether a project protects a file. The first matching row wins.

    | Row | The project is | The file is                  | Result  | Verdict           |
    | --- | -------------- | ---------------------------- | ------- | ----------------- |
    | 1   | ENDED          | anything                     | release | PROJECT_ENDED     |
    | 2   | in any state   | taken back                   | release | TAKEN_BACK        |
    | 3   | in any state   | dropped                      | release | DROPPED           |
    | 4   | in any state   | listed                       | protect | LISTED            |
    | 5   | PARTLY_READ    | anything                     | protect | MAYBE_LISTED      |
    | 6   | READ           | published and cached         | protect | LOST_BY_PUBLISHER |
    | 7   | READ           | anything else                | release | NO_LONGER_LISTED  |
    | 8   | JUST_SILENT    | neither cached nor announced | release | NOTHING_TO_LOSE   |
    | 9   | in any state   | anything else                | protect | LAST_KNOWN_NEED   |

    Row 8 keeps the record small. It applies only once, so a copy that is damaged later is still known to be needed.
    It spares an announced file, because this machine would otherwise tell its teammates to release their copies.

    For example, Ada's project lists lib v1 and a tool, and her teammate Bob has cached only lib v1. On Bob's node:

    1. While Ada announces the project, it is READ, and protects both files (row 4).
    2. Ada goes on leave, and her announcement expires. The project is JUST_SILENT. It releases the tool (row 8), and
       protects lib v1 (row 9).
    3. A year later it is still SILENT, and still protects lib v1 (row 9).
    4. Ada returns and upgrades to lib v2. The project is READ. It protects v2 (row 4), and releases v1 (row 7).
    5. Ada removes the project. Bob's node sees only that it is JUST_SILENT, as it would if she had hidden it. But she
       also announces that she has dropped v2, so the project releases it (row 3).
    """
    if file.project is ProjectState.ENDED:
        return Verdict.PROJECT_ENDED
    if file.is_taken_back:
        return Verdict.TAKEN_BACK
    if file.is_dropped:
        return Verdict.DROPPED
    if file.is_listed:
        return Verdict.LISTED
    if file.project is ProjectState.PARTLY_READ:
        return Verdict.MAYBE_LISTED
    if file.project is ProjectState.READ and file.is_published and file.is_cached:
        return Verdict.LOST_BY_PUBLISHER
    if file.project is ProjectState.READ:
        return Verdict.NO_LONGER_LISTED
    if file.project is ProjectState.JUST_SILENT and not file.is_cached and not file.is_announced:
        return Verdict.NOTHING_TO_LOSE
    return Verdict.LAST_KNOWN_NEED
