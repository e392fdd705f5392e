"""Publish modules that require and import each other."""

from __future__ import annotations

from p2pmods.go.gomod.module import ModuleVersion

PATHS = [f"example.org/m{number:02}" for number in range(10)]
ROOT, USED, UNUSED = (ModuleVersion(path, "v1.0.0") for path in PATHS[:3])


def publish(world, module, requires=(), imports=(), go_version="1.21"):
    mod = f"module {module.path}\ngo {go_version}\n" + "".join(f"require {m.path} {m.version}\n" for m in requires)
    text = "package widget\n" + "".join(f'import _ "{imported.path}"\n' for imported in imports)
    return world.publish(module, text.encode(), mod=mod.encode())
