#!/usr/bin/env bash
# Installs the wheel into Windows' Python under Wine, and runs scenario.py with inputs on two drives.
# usage: tests/windows/wine.sh PYTHON FOLDER     FOLDER keeps Wine, Python and the packages for the next time.
set -euo pipefail
for tool in wine micromamba x86_64-w64-mingw32-ld; do
    command -v $tool >/dev/null && continue
    echo "$tool is missing. This needs micromamba, and on Debian: apt install wine wine64 binutils-mingw-w64-x86-64" >&2
    exit 7
done
python=$1 project=$(realpath "$(dirname "$0")/../..") home=$(realpath -m "$2")
win=$home/python packages=$home/python/Lib/site-packages
mkdir -p "$home"
export WINEPREFIX=$home/wine WINEDEBUG=-all WINEDLLOVERRIDES="mscoree=;mshtml=;ucrtbase=n,b" LC_ALL=C.UTF-8
export WINEPATH="Z:$win;Z:$win/Library/bin"
unset PYTHONPATH PYTHONDONTWRITEBYTECODE

test -d "$WINEPREFIX" || wine winecfg -v win10
if ! test -f "$win/bcryptprimitives.dll"; then
    micromamba create --quiet --yes --prefix "$win" --platform win-64 --override-channels --channel conda-forge python=3.11
    # Wine would take it for Lib.
    rm -rf "${win:?}/lib"
    # Wine 8 lacks this library, which packages written in Rust need.
    printf 'EXPORTS\nProcessPrng = advapi32.SystemFunction036\n' >"$home/random.def"
    x86_64-w64-mingw32-as -o "$home/empty.o" /dev/null
    x86_64-w64-mingw32-ld -shared -e 0 -o "$win/bcryptprimitives.dll" "$home/empty.o" "$home/random.def"
fi

rm -f "$home"/epitransfer-*.whl
"$python" -m pip wheel --quiet --no-deps --wheel-dir "$home" "$project"
wheel=$(echo "$home"/epitransfer-*.whl)
install=("$python" -m pip install --quiet --upgrade --no-compile --target "$packages" --platform win_amd64
    --python-version 3.11 --only-binary=:all: --constraint "$project/constraints.txt")
if cmp --silent "$project/constraints.txt" "$home/constraints.txt"; then
    "${install[@]}" --no-deps "$wheel"
else
    # pip chooses optional dependencies by this system, so those of Windows are named.
    "${install[@]}" "${wheel}[gis]" colorama tzdata
    cp "$project/constraints.txt" "$home"
fi

rm -rf "$home/flight" "$home/card" "$WINEPREFIX/drive_c/work"
mkdir "$home/card" "$WINEPREFIX/drive_c/work"
ln -sfn "$home/card" "$WINEPREFIX/dosdevices/e:"
PYTHONPATH=$project "$python" -c 'import pathlib, sys, tests.support.flights as f; f.write_small_flight(pathlib.Path(sys.argv[1]))' "$home/flight"
# In the project's folder, Python would import the sources instead of the wheel.
cd "$home"
# Python under Wine needs pipes as its standard streams.
true | wine "$win/python.exe" "Z:$project/tests/windows/scenario.py" "Z:$home/flight" 'E:\' 'C:\work' 2>&1 | cat
