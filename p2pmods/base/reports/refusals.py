"""The reports on refused versions that `go` can use without asking the node."""

from typing import NotRequired, TypedDict

from p2pmods.base.reports.projects import ProjectPlace


class RefusedVersion(TypedDict):
    """A version that may not be used."""

    module: str
    version: str
    reason: str
    advice: str
    project: NotRequired[str]  # the directory of a project that takes it from Go's module cache
    place: NotRequired[ProjectPlace]  # that project's, if the node knows it


class RefusalsReport(TypedDict):
    """The response to `POST refusals`."""

    refused: list[RefusedVersion]  # among the request's `modules`
    covers: bool  # whether a path that matches the request's `patterns` may have a refused version
    projects: list[str]  # if requested, the directories of the projects whose last build used a refused version
    in_use: NotRequired[list[RefusedVersion]]  # the versions that each of them selects
