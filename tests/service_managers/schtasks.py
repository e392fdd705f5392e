"""A stand-in for schtasks.exe. It keeps its tasks beside itself, and leaves it to p2pmods to end the process.

Like an administrator, it may change every task, except that it cannot delete one with a file NAME.locked. It lists
each change in the file `changes`, and starts no program if the file `idle` exists.
"""

import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

TASKS = Path(__file__).parent


def start(file: Path) -> None:
    task = ElementTree.parse(file)
    program = task.findtext(".//{*}Command")
    arguments = task.findtext(".//{*}Arguments")
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    subprocess.Popen(f'"{program}" {arguments}', cwd=TASKS.anchor, **streams)


def main(arguments: list[str]) -> int:
    if "/TN" not in arguments:
        for file in TASKS.glob("*.xml"):
            print(f'"\\{file.stem}"')
        return 0
    name = arguments[arguments.index("/TN") + 1]
    file = TASKS / f"{name}.xml"
    if arguments[0] != "/Query":
        with (TASKS / "changes").open("a") as changes:
            print(arguments[0], name, file=changes)
    match arguments:
        case ["/Create", *_, "/XML", source]:
            file.write_bytes(Path(source).read_bytes())
        case _ if not file.exists():
            return 1
        case ["/Query", *_, "/XML"]:
            sys.stdout.buffer.write(file.read_bytes())
        case ["/Run", *_] if not (TASKS / "idle").exists():
            start(file)
        case ["/Delete", *_] if file.with_suffix(".locked").exists():
            print("ERROR: Access is denied.", file=sys.stderr)
            return 1
        case ["/Delete", *_]:
            file.unlink()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
