"""Every command of p2pmods, loaded, by its path below the program, such as "team policy set"."""

from p2pmods.cli.app import COMMANDS, app

ALL_COMMANDS = {"": app} | {command.path: command.loaded for command in COMMANDS}
