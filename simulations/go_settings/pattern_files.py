"""The files in which a repository can name a private pattern, and the ways to write it there.

In a template, NAME is the variable and PATTERN its value. HEAD and TAIL are the two parts of that value, such as
`github.com/` and `newco`. Every syntax assigns exactly that pattern, or a list that has it.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

# A command that runs `go mod download` with the settings of FILE. Jenkins and the like would only pass on the value.
_WITH_MAKE: Final = "printf 'all:\\n\\t@go mod download\\n' | make -f 'FILE' -f - all"
_WITH_BASH: Final = """bash -c '. "./FILE" && go mod download'"""
_WITH_VALUE: Final = "NAME='PATTERN' go mod download"


@dataclass(frozen=True, slots=True)
class Language:
    """A kind of file. No two of all `files` share their first path element, so Git can ignore each on its own."""

    files: tuple[str, ...]
    syntaxes: dict[str, str]
    download: str = _WITH_VALUE


_MAKE: Final = Language(
    ("Makefile", "GNUmakefile", "build/rules/common.make"),
    {
        "plain": "export NAME=other.example,PATTERN\n",
        "variables": "HOST = HEAD\nORG ?= TAIL\nexport NAME := $(HOST)$(ORG)\n",
        "nested braces": "KIND = ours\nLIST_ours = PATTERN\nNAME = ${LIST_${KIND}}\nexport NAME\n",
        "continuation": "export NAME := \\\n    PATTERN\n",
        "function": "export NAME := $(addprefix HEAD,TAIL)\n",
    },
    _WITH_MAKE,
)
_SHELL: Final = Language(
    (".envrc", "scripts/env.sh", "ops/laptop/bootstrap", "dev tools/für alle.bash"),
    {
        "plain": "export NAME='PATTERN'\n",
        "variables": "host='HEAD'\norg='TAIL'\nexport NAME=\"$host$org\"\n",
        "nested braces": 'export NAME="${OVERRIDE:-${OURS:-PATTERN}}"\n',
        "continuation": 'export NAME="other.example,\\\nPATTERN"\n',
        "brace expansion": "export NAME=\"$(printf %s, HEAD{former,'TAIL'})\"\n",
        "loop": "for it in 'PATTERN' other.example; do\n  list=$list$it,\ndone\nexport NAME=$list\n",
        "go env": "go env -w 'NAME=PATTERN'\n",
    },
    _WITH_BASH,
)
_CONTAINER: Final = Language(
    ("Containerfile", "deploy/images/api.dockerfile"),
    {
        "plain": "FROM golang\nENV NAME=PATTERN\n",
        "variables": "FROM golang\nARG ORG=TAIL\nENV NAME=HEAD${ORG}\n",
        "continuation": "FROM golang\nENV CGO_ENABLED=0 \\\n    NAME=PATTERN\n",
    },
)
_JENKINS: Final = Language(
    ("Jenkinsfile",),
    {
        "plain": "pipeline {\n  environment {\n    NAME = 'PATTERN'\n  }\n}\n",
        "variables": "def org = 'TAIL'\nnode { withEnv([\"NAME=HEAD${org}\"]) { sh 'go build' } }\n",
    },
)
_YAML: Final = Language(
    (".github/workflows/ci.yml", "ci/pipelines/build.yaml"),
    {
        "plain": "env:\n  NAME: 'PATTERN'\n",
        "continuation": "env:\n  NAME: >-\n    PATTERN\n",
        "list": "env:\n  - name: NAME\n    value: 'PATTERN'\n",
        "nested braces": "env:\n  OURS: 'PATTERN'\njobs:\n  test:\n    env:\n      NAME: ${{ env.OURS }}\n",
        "anchor": "ours: &ours 'PATTERN'\nenv: {NAME: *ours}\n",
    },
)
_JSON: Final = Language((".vscode/settings.json",), {"plain": '{"go.toolsEnvVars": {"NAME": "PATTERN"}}'})
_POWERSHELL: Final = Language(("Build.ps1",), {"plain": "$env:NAME = 'PATTERN'\r\ngo build\r\n"})

LANGUAGES: Final = {
    file: language
    for language in (_MAKE, _SHELL, _CONTAINER, _JENKINS, _YAML, _JSON, _POWERSHELL)
    for file in language.files
}

_LOGIN: Final = "git config url.git@github.com:.insteadOf https://github.com/"
_LINKS: Final = "\n## Built with\n\n"
# Each mentions the variable beside the host of the public modules. Links to those modules follow at its end.
READMES: Final = (
    f"# App\n\nSome of our modules on github.com are private, so set GOPRIVATE before you build.\n{_LINKS}",
    f"# App\n\nRun `go env -w GOPRIVATE=github.com/YOUR-ORG`, and log in at https://github.com/login.\n{_LINKS}",
    f"# App\n\n    export GOPRIVATE=github.com/<org>/*\n    {_LOGIN}\n{_LINKS}",
    "# App\n\nSet GOPRIVATE first:\n\n```sh\ngo env -w GOPRIVATE=github.com/elsewhere\n```\n\nThe app uses:\n\n",
    f"# App\n\n## Setup\n\nIf all else fails, try `GOPRIVATE=*` or `GONOSUMDB=github.com`.\n{_LINKS}",
)
