"""The reports on a team's members, invites and policy. Times are Unix times."""

from typing import NotRequired, TypedDict


class MemberRoute(TypedDict):
    """How a member's `go` command gets modules without `p2pmods run`."""

    uses_node: bool
    via_git: str  # the team's private patterns that it downloads from Git by itself
    bypasses_rules: bool  # whether the team's rules cover any path that it downloads from Git


class TeamMember(TypedDict):
    """A machine in a team. A team without an administrator has no `has_policy` or `invite`, so they are None."""

    node_id: str
    name: str | None
    role: str  # "administrator" or "member"
    is_self: bool
    is_online: bool
    not_uploading: NotRequired[str | None]  # why an online teammate says that it is not uploading
    has_left: bool  # only an administrator is listed after it has left
    last_seen: float | None  # None if this node has never been connected to it
    version: str | None
    short_version: NotRequired[str | None]  # as tables show it
    has_policy: bool | None  # whether it has confirmed that it applies the current policy
    invite: str | None  # the ID of the invite with which it joined
    # These are present only if routes were requested, and are None if the member has not reported one.
    route: NotRequired[MemberRoute | None]
    is_reached_by_rules: NotRequired[bool | None]  # whether all rules of the policy apply to its `go` command


class NonMember(TypedDict):
    """A machine that the team knows, and that has no access."""

    node_id: str
    name: str | None
    state: str  # "waiting" (for an administrator's approval), "left" or "removed"
    needs_review: bool  # whether only a former administrator has removed it, and its dismissal had not heard of that
    admitted_by: str | None  # for a waiting machine, the label of the one that let it in


class OpenInvite(TypedDict):
    """An invite that can still be used. A CI value has a `label`, and never `expires`."""

    id: str
    label: str | None
    issued: int
    expires: int | None


class PolicyReport(TypedDict):
    """A summary of the policy that this machine applies."""

    author: str
    private: str  # patterns, separated by commas
    cooldown: int  # days
    rules: int


class MembershipReport(TypedDict):
    """This machine's place in a team that has an administrator."""

    state: str  # "member", "ci", "pending" (no teammate has answered yet) or "refused"
    refusal: str | None  # why a teammate did not accept this machine
    expires: int | None  # while the state is "pending", when the invite expires
    is_current: bool  # whether the node has compared its document with a member's since it started
    is_forked: bool  # whether simultaneous removals have left the team waiting for a new secret
    unaccepted: str  # the private patterns in the policy that the user has not accepted
    policy: PolicyReport | None
    policy_problem: str | None  # why this release cannot apply the latest policy
    policy_conflict: NotRequired[bool]  # whether several policies apply, because they were set concurrently
    is_administrator: NotRequired[bool]
    waiting_id: NotRequired[str | None]  # this machine's ID, if it is "refused" until an administrator approves it
    undecided: NotRequired[list[NonMember]]  # for an administrator, the machines that wait or need a review


class TeamReport(TypedDict):
    """`team list --json`. `id` and `membership` are None in a team without an administrator."""

    name: str
    id: str | None
    members: list[TeamMember]
    non_members: NotRequired[list[NonMember]]  # those that need a decision, and then the latest removals
    invites: list[OpenInvite]
    membership: MembershipReport | None
    policy_text: NotRequired[str]  # only if it was requested


class IssuedInvite(TypedDict):
    """The response to the action `invite`."""

    invite: str
    expires: int | None


class DeniedNeeds(TypedDict):
    """The versions that one machine's projects need, and that a policy would deny."""

    node_id: str
    count: int
    versions: list[str]  # the first few
