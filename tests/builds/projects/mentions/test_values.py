"""A value that is written out decides alone, and any other one lets the text around it count."""

from __future__ import annotations

import pytest

from p2pmods.builds.projects.mentions.file_text import included_files, mentions_in
from p2pmods.builds.projects.mentions.owners import MAX_PATTERNS
from p2pmods.builds.projects.mentions.passages import MAX_VARIABLES
from p2pmods.builds.projects.mentions.values import MAX_VALUE_LENGTH
from p2pmods.config.values.private_lists import narrow
from p2pmods.go.gomod.patterns import Patterns

ACME, WEB, CORP = "github.com/acme/lib", "github.com/webby/web", "git.corp.example/lib"
LAB, BUCKET, INTERNAL = "gitlab.com/partner/lib", "bitbucket.org/partner/lib", "github.com/webby/internal-auth"
PATHS = [ACME, WEB, CORP, LAB, BUCKET, INTERNAL, "golang.org/x/mod", "gorm.io/gorm"]
WEBBY = {WEB, INTERNAL}
LINK = f"See https://{WEB}.\n"

# Each assigns the list in place of VALUE, and nothing else.
COMPLETE = [
    "export GOPRIVATE=VALUE",
    "export GOPRIVATE ?= VALUE # ours",
    "GOPRIVATE += ,VALUE\nexport GOPRIVATE\ngo.sum: go.mod\n\t@echo $(GOPRIVATE)",
    "GOPRIVATE := $(GOPRIVATE),VALUE",
    "GOPRIVATE := \\\n\ta.example/x,\\\n\tVALUE",
    "all:\n\tGOPRIVATE=VALUE $(GO) build ./...",
    "# GOPRIVATE has our modules; see https://github.com/webby/web.\nGOPRIVATE='VALUE'; export GOPRIVATE",
    'export GOPRIVATE="VALUE" GONOSUMDB="$GOPRIVATE" GONOPROXY=none',
    'go env -w "GOPRIVATE=$(go env GOPRIVATE),VALUE" && go install github.com/webby/web',
    'echo "GOPRIVATE=VALUE" >> $GITHUB_ENV',
    "ARG GOPRIVATE=VALUE\nENV GOPRIVATE=${GOPRIVATE} \\\n    CGO_ENABLED=0",
    "ENV GOPRIVATE VALUE",
    "- name: Set GOPRIVATE\n  env:\n    GOPRIVATE: 'VALUE'",
    "GOPRIVATE: >-\n  a.example/x,\n  VALUE\nGOFLAGS: -mod=mod",
    "env:\n  - GOPRIVATE=VALUE\n  - CGO_ENABLED=0",
    "- name: GOPRIVATE\n  value: VALUE",
    '{"GOPRIVATE":"VALUE","GOOS":"linux"}',
    '{\n  "GOPRIVATE": "VALUE",\n  "GOOS": "linux"\n}',
    '[env]\nGOPRIVATE = "VALUE"',
    'env.GOPRIVATE = "VALUE";',
    "$env:GoPrivate = 'VALUE'",
    "set GOPRIVATE=%GOPRIVATE%,VALUE",
    'os.Setenv("GOPRIVATE", "VALUE")',
    'os.environ["GOPRIVATE"] = "VALUE"',
    "Set `GOPRIVATE` to `VALUE`.",
    "Build with GOPRIVATE=VALUE.",
]
# Each may assign more than it spells out, such as the text of MORE.
UNCLEAR = [
    "GOPRIVATE = a.example/x,$(MORE)",
    "GOPRIVATE = a.example/x$(MORE)",
    "GOPRIVATE = a.example/x $(MORE)",
    "GOPRIVATE = a.example/x \\\n  $(MORE)",
    "GOPRIVATE = a.example/x\\\n$(MORE)",
    "GOPRIVATE = a.example/x\nGOPRIVATE += ,$(MORE)",
    "GOPRIVATE = a.example/x\nGONOSUMDB != ./list",
    "GOPRIVATE = a.example/x\ndefine GONOSUMDB\n$(MORE)\nendef",
    'GOPRIVATE="a.example/x"$MORE',
    'GOPRIVATE="a.example/x"",$MORE"',
    'GOPRIVATE="a.example/x","$MORE"',
    "GOPRIVATE=a.example/x`more`",
    'GOPRIVATE=a.example/x"$MORE"',
    "GOPRIVATE=a.example/x\nread GONOSUMDB",
    'GOPRIVATE=a.example/x\n: "${GONOSUMDB:=$MORE}"',
    "GOPRIVATE=a.example/x\nGONOSUMDB=${GONOSUMDB:-$MORE}",
    "GOPRIVATE=a.example/x,%MORE%",
    "GOPRIVATE = a.example/x\nexport GONOSUMDB != list.sh",
    'GOPRIVATE = "a.example/x" if ci else more',
    "GOPRIVATE: a.example/x\n  ,b.example/y",
    "GOPRIVATE: >\n  a.example/x\n  b.example/y",
    "GOPRIVATE: a.example/x,${{ env.MORE }}",
    "GOPRIVATE: *more",
    "GOPRIVATE:\n  - a.example/x\n  - b.example/y",
    'GOPRIVATE = ["a.example/x", more]',
    'GOPRIVATE = "a.example/x" + more;',
    'GOPRIVATE = "a.example/x"\n  + more;',
    'GOPRIVATE = "a.example/x" .. more',
    'GOPRIVATE = "a.example/x".concat(more)',
    'env("GOPRIVATE=a.example/x"\n    ",b.example/y")',
    "$env:GOPRIVATE = 'a.example/x'\n$env:GOPRIVATE += $more",
    "GOPRIVATE=github.com/your-org",
    "GOPRIVATE=github.com/ORG_NAME/*",
    "GOPRIVATE=git.mycompany.com",
    "GOPRIVATE=github.com/<org>",
    "GOPRIVATE=github.com/...",
    "GOPRIVATE=a.example/x,...",
    "GOPRIVATE=*",
    "GOPRIVATE=a.example/x,github.com",
    "GOPRIVATE=github.com/*/*",
    "GOPRIVATE=" + "a.example/x," * (MAX_VALUE_LENGTH // 10) + "b.example",
    "GOPRIVATE=a.example/x\n" * (MAX_VARIABLES + 1),
]
VALUES = {
    "github.com/acme": {ACME},
    "github.com/acme/*,*.corp.example": {ACME, CORP},
    "github.com/ac?e/": {ACME},
    "bitbucket.org": {BUCKET},
    "gitlab.com/*": {LAB},
    "github.com/*/internal-*": {INTERNAL},
}


def withheld(text, name="Makefile"):
    """Match the saved patterns as every release does."""
    patterns = narrow(Patterns(",".join(mentions_in(name, text).patterns_for(PATHS))))
    return set(filter(patterns.matches, PATHS))


def suggested(text, name="Makefile"):
    return mentions_in(name, text).spelled_for(PATHS)


@pytest.mark.parametrize("template", COMPLETE)
def test_complete_value_decides_alone(template):
    for value, paths in VALUES.items():
        for newline in "\n", "\r\n":
            text = f"{LINK}\n{template.replace('VALUE', value)}\n\ninclude other.mk\n".replace("\n", newline)
            assert (withheld(text), suggested(text)) == (paths, set(value.split(","))), value
            assert included_files("Makefile", text) == []


@pytest.mark.parametrize("line", UNCLEAR, ids=lambda line: line[:60])
def test_unclear_value_lets_the_file_count_and_is_not_suggested(line):
    for value, paths in VALUES.items():
        text = f"MORE = {value}\n\n{line}\n"
        assert (withheld(text), suggested(text)) == (paths, set()), value


@pytest.mark.parametrize(
    ("text", "paths"),
    [
        ("GOPRIVATE=${GOPRIVATE:-gitlab.com}", {LAB}),
        ("GOPRIVATE=$(OLD),bitbucket.org,gitlab.com$(MORE)", {BUCKET, LAB}),
        ("GOPRIVATE:\n  - gitlab.com\n  - github.com/*/internal-*", {LAB, INTERNAL}),
        ("REPOS = */internal-*\nGOPRIVATE = github.com/$(REPOS)", {INTERNAL}),
        ("GOPRIVATE=*.org", {BUCKET}),
        ("GOPRIVATE=*/partner", {LAB, BUCKET}),
        ("GOPRIVATE=github.com/[a-c]cme", {ACME}),
        ("GOPRIVATE=gitlab.com/other", set()),
        ("GOPRIVATE=gitlab.com/$(ORG)", set()),
        ("GOPRIVATE=gitlab.example", set()),
        ("GOPRIVATE=$X\ncurl https://gitlab.com\nssh git@bitbucket.org\nmachine gitlab.com login x", set()),
    ],
)
def test_pattern_across_accounts(text, paths):
    assert withheld(text) == paths


@pytest.mark.parametrize(
    ("text", "patterns"),
    [
        ("GOPRIVATE=$(OLD),github.com/acme,github.com/unused", {"github.com/acme"}),
        ("GOPRIVATE=github.com/acme/lib", {"github.com/acme/lib"}),
        ("GOPRIVATE=github.com/acme/other", set()),
        ("GOPRIVATE=github.com/acme$(SUFFIX)", set()),
        ("GOPRIVATE=github.com/ACME", set()),
        ("**GOPRIVATE=github.com/acme**", set()),
        ("GOPRIVATE=*,*.org,github.com,golang.org", set()),
    ],
)
def test_only_a_spelled_pattern_that_matches_is_suggested(text, patterns):
    assert suggested(text) == patterns


@pytest.mark.parametrize(
    ("text", "paths"),
    [
        (f"# App\nSet GOPRIVATE:\n\n    GOPRIVATE=github.com/acme\n\n{LINK}", {ACME}),
        (f"Set [GOPRIVATE](https://{WEB}):\n```\nGOPRIVATE=github.com/acme\n```\n{LINK}", {ACME}),
        ("Use `GOPRIVATE=github.com/acme`.\n\nAdd corp.example to GOPRIVATE too.", {ACME, CORP}),
        ("Use `GOPRIVATE=github.com/acme`.\n\nGOPRIVATE may also need:\n\n- corp.example", {ACME, CORP}),
        (f"Set GOPRIVATE to `github.com/acme`, as well as corp.example.\n\n{LINK}", {ACME, CORP}),
        ("Add GOPRIVATE to compose.yml.\n\nWe own github.com/acme.", {ACME}),
        ("Set GOPRIVATE to `github.com/acme` and `corp.example`.", {ACME, CORP}),
        (f"# App\n{LINK}## Setup\nGOPRIVATE=*\n\nWe own github.com/acme.\n## Thanks\n{LINK}", {ACME}),
        (f"# App\nSet GOPRIVATE for github.com/acme.\n## Thanks\n{LINK}", {ACME}),
        (f"## GOPRIVATE\n### Owners\ngithub.com/acme\n## Thanks\n{LINK}", {ACME}),
        (f"Setup\n---\nGOPRIVATE=<org>\n\ngithub.com/acme\n\nThanks\n---\n{LINK}", {ACME}),
        (f"```sh\nGOPRIVATE=$ORG\n# Ours:\necho github.com/acme\n```\n# Thanks\n{LINK}", {ACME}),
        (f"## One\n{LINK}\n    export ORG=acme\n## Two\n    export GOPRIVATE=github.com/$ORG", {ACME}),
        (f"## One\nGOPRIVATE=github.com/acme\n## Two\nGONOSUMDB=$X\n\n{LINK}", {ACME, *WEBBY}),
    ],
)
def test_markdown(text, paths):
    assert withheld(text, "guide/README.md") == withheld(text.replace("\n", "\r\n"), "x.MD") == paths


@pytest.mark.parametrize(
    ("line", "paths"),
    [
        ("GOPRIVATE=github.com/$(ORG)", {ACME}),
        ("# Set GOPRIVATE to github.com/$(ORG).", {ACME}),
        ("GOPRIVATE=github.com/*", set()),
        ("GOPRIVATE := $(shell go env GOPRIVATE)\nURL = github.com/$(ORG)", set()),
        ('env := []string{"GOPRIVATE=",\n"GOPRIVATE=github.com"}', set()),
        ("GOPRIVATE=$(MORE)\nls $(GOPATH)/webby", set()),
    ],
)
def test_lone_word_counts_only_for_a_computed_value(line, paths):
    assert withheld(f"ORG = acme\n\n{line}\n") == paths


@pytest.mark.parametrize(
    "line", ["GOPRIVATE := $(shell go env GOPRIVATE)", "export GOPRIVATE", "ARG GOPRIVATE\nENV GOPRIVATE=$GOPRIVATE"]
)
def test_file_that_only_passes_the_value_on_counts(line):
    """The value may be in a shell that the node has not seen, and a private tool looks like a public one."""
    text = f"{line}\n\nTOOL_PKG := {ACME}/cmd/tool\n"
    assert (withheld(text), suggested(text)) == ({ACME}, set())
    assert withheld(f"{text}GOPRIVATE += ,*.corp.example\n") == {CORP}


def test_link_to_gos_documentation_mentions_no_owner():
    text = "Set GOPRIVATE; see https://github.com/golang/go/wiki/Modules."
    assert mentions_in("README.md", text).patterns_for(["github.com/golang/mock"]) == set()


def test_comment_without_a_value_lets_the_code_count_but_no_other_comment():
    text = f"# {LINK}\n# GOPRIVATE must have\n# corp.example too.\n\nLIB = {ACME}\n"
    assert withheld(text) == {ACME, CORP}


@pytest.mark.parametrize(
    "imports",
    [f'import "{WEB}"', f'import web "{WEB}"', f'import (\n\t"os" // (std)\n\n\t_ "{WEB}"\n)', f'import ("{WEB}")'],
)
def test_go_imports_are_no_mentions(imports):
    text = f'package main\n\n{imports}\n\nvar ours = []string{{\n\t"{ACME}",\n}}\nvar _ = os.Setenv("GOPRIVATE", x)\n'
    assert (withheld(text, "mage.go"), withheld(text, "mage.py")) == ({ACME}, {ACME, *WEBBY})


def test_too_many_globs_leave_the_search_incomplete():
    text = "".join(f"GOPRIVATE=github.com/*/x{number}\n" for number in range(MAX_PATTERNS + 1))
    assert not mentions_in("x", text).is_complete
