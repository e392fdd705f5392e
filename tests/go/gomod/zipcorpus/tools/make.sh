#!/bin/sh
# Zips one small module with every tool that people make module zips with: TOOL.zip in this directory.
# Needs git, zip, 7z, bsdtar, a JDK and python3.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export TZ=UTC LC_ALL=C.UTF-8
module=example.com/m@v1.0.0

mkdir -p "$work/$module/sub"
cd "$work/$module"
printf 'module example.com/m\n' >go.mod
printf 'package m // good\n' >a.go
printf 'package m\n' >größe.go
yes 'package sub' | head -n 9 >sub/b.go
: >sub/empty
find . -exec touch -d 2024-05-06T07:08:10Z {} +

git init -q .
git add .
GIT_AUTHOR_DATE=2024-05-06T07:08:10Z GIT_COMMITTER_DATE=2024-05-06T07:08:10Z \
    git -c user.name=m -c user.email=m@example.com commit -qm m
rm -f "$here"/*.zip
git archive --format=zip --prefix="$module/" -o "$here/git-archive.zip" HEAD
git -c core.bigFileThreshold=10 archive --format=zip --prefix="$module/" -o "$here/git-archive-large-files.zip" HEAD
rm -rf .git
touch -d 2024-05-06T07:08:10Z .
cd "$work"

zip -qr "$here/infozip.zip" "$module"
zip -qr - "$module" | cat >"$here/infozip-pipe.zip"
zip -qr -fz "$here/infozip-zip64.zip" "$module"
7z a -tzip -spf -bso0 "$here/7-zip.zip" "$module"
bsdtar -c --format zip -f - "$module" | cat >"$here/bsdtar-pipe.zip"
jar -c -M -f "$here/jar.zip" "$module"
python3 - "$module" "$here" <<'PYTHON'
import io, os, sys, zipfile

module, here = sys.argv[1:]


class Pipe(io.FileIO):
    def seekable(self):
        return False

    def tell(self):
        raise io.UnsupportedOperation


for name, kind, zip64 in (
    ("python-pipe", Pipe, False),
    ("python-pipe-zip64", Pipe, True),
    ("python-zip64", io.FileIO, True),
):
    with kind(f"{here}/{name}.zip", "w") as out, zipfile.ZipFile(out, "w") as archive:
        for directory, _, files in sorted(os.walk(module)):
            for file in sorted(files):
                path = os.path.join(directory, file)
                entry = zipfile.ZipInfo(path, (2024, 5, 6, 7, 8, 10))
                entry.compress_type = zipfile.ZIP_DEFLATED
                with archive.open(entry, "w", force_zip64=zip64) as into, open(path, "rb") as content:
                    into.write(content.read())
PYTHON
