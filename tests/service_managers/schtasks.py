"""A stand-in for schtasks.exe. It keeps one task beside itself, and leaves it to p2pmods to end the process."""

import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

TASK = Path(__file__).with_name("task.xml")


def start() -> None:
    task = ElementTree.parse(TASK)
    program = task.findtext(".//{*}Command")
    arguments = task.findtext(".//{*}Arguments")
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    subprocess.Popen(f'"{program}" {arguments}', cwd=TASK.anchor, **streams)


def main(arguments: list[str]) -> int:
    match arguments:
        case ["/Query", "/FO", *_]:
            print('"\\p2pmods"' if TASK.exists() else "")
        case ["/Create", *_, "/XML", file]:
            TASK.write_bytes(Path(file).read_bytes())
        case _ if not TASK.exists():
            return 1
        case ["/Run", *_]:
            start()
        case ["/Delete", *_]:
            TASK.unlink()
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
