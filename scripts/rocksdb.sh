#!/usr/bin/env bash
# Builds RocksDB once, from the sources that cargo has fetched, and keeps the archive in ~/.cache/meshstore/rocksdb.
#
#   scripts/rocksdb.sh dir PROFILE      prints the directory of the archive; nothing on a system where cargo must build RocksDB itself
#   scripts/rocksdb.sh build PROFILE    builds the archive, unless it is there
#
# The archive for the profile `debug` is not optimized. All other profiles share one that is.
#
# `make` passes that directory to the build script of librocksdb-sys in ROCKSDB_LIB_DIR. Without it cargo compiles RocksDB file by
# file, which takes six times as long: each of its 342 files parses the same headers. This is a unity build: a few translation units include them all.
#
# The flags and definitions are those of librocksdb-sys' own build.rs for Linux, and on x86-64 the instructions that make
# checksums fast: every such processor since 2010 has them.
set -euo pipefail
cd "$(dirname "$0")/.."

[[ ${1:-} =~ ^(dir|build)$ && -n ${2:-} ]] || {
  echo "usage: scripts/rocksdb.sh dir|build debug|release|dist" >&2
  exit 2
}
readonly command=$1 profile=$2 units=8
optimization=-O2
[ "$profile" != debug ] || optimization=-O0
readonly flags=("$optimization" -fPIC -std=c++20 -w -include cstdint -DNDEBUG -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION -DOS_LINUX
  -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT -DROCKSDB_AUXV_GETAUXVAL_PRESENT
  -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT -DLZ4=1 -DZSTD=1)
machine=$(uname -sm)
case $machine in
"Linux x86_64") machine_flags=(-msse4.2 -mpclmul) ;;
"Linux aarch64") machine_flags=() ;;
*) exit 0 ;;
esac

# The directory is named after the version in Cargo.lock and the flags.
version=$(sed -n '/^name = "librocksdb-sys"$/{n;s/^version = "\(.*\)"$/\1/p}' Cargo.lock)
dir=${MESHSTORE_CACHE:-$HOME/.cache/meshstore}/rocksdb/$version-$(printf '%s ' "${flags[@]}" "${machine_flags[@]}" ${ROCKSDB_CXX:+"$ROCKSDB_CXX"} | cksum | cut -d ' ' -f 1)
readonly machine version dir

# source_of CRATE: the directory that cargo has unpacked it to.
source_of() {
  local manifest
  manifest=$(grep -o "\"manifest_path\":\"[^\"]*/$1-[0-9][^\"/]*/Cargo.toml\"" "$metadata" | head -n 1 | cut -d '"' -f 4)
  [ -n "$manifest" ] || {
    echo "scripts/rocksdb.sh: $1 is not among the dependencies any more" >&2
    return 1
  }
  dirname "$manifest"
}

# Without optimization, clang needs half the time of GCC. But clang may lack the headers of the C++ library, as on
# Ubuntu 22.04 with a newer gcc than g++.
default_compiler() {
  if [ "$profile" = debug ] && clang++ -std=c++20 -fsyntax-only -x c++ - <<<'#include <chrono>' 2>/dev/null; then
    echo clang++
  else
    echo c++
  fi
}

build() {
  [ -e "$dir/librocksdb.a" ] && return
  echo "Building RocksDB $version for the profile $profile, once ..." >&2
  # scripts/dist.sh names a compiler with another C++ runtime, whose archive gets its own directory.
  local compiler
  read -ra compiler <<<"${ROCKSDB_CXX:-${CXX:-$(default_compiler)}}"
  mkdir -p "$dir"
  work=$(mktemp -d "$dir/build.XXXXXX")
  trap 'rm -rf "$work"' EXIT
  metadata=$work/metadata.json
  cargo metadata --locked --format-version 1 >"$metadata"
  local source lz4 zstd
  source=$(source_of librocksdb-sys)
  lz4=$(source_of lz4-sys)
  zstd=$(source_of zstd-sys)

  # The order of the list matters: neighbours in it can share a unit.
  grep -v '^util/build_version.cc$' "$source/rocksdb_lib_sources.txt" |
    awk -v dir="$work" -v units=$units '{ line[NR] = $1 } END {
      for (i = 1; i <= NR; i++) printf "#include \"%s\"\n", line[i] > (dir "/unit" int((i - 1) * units / NR) ".cc") }'
  cp "$source/build_version.cc" "$work/"
  find "$work" -name '*.cc' -print0 | xargs -0 -P "$(getconf _NPROCESSORS_ONLN)" -I '{}' \
    "${compiler[@]}" "${flags[@]}" "${machine_flags[@]}" -I "$source/rocksdb/include" -I "$source/rocksdb" -I "$source" \
    -I "$lz4/liblz4/lib" -I "$zstd/zstd/lib" -c '{}' -o '{}.o'
  ar crs "$work/librocksdb.a" "$work"/*.o
  mv "$work/librocksdb.a" "$dir/"
}

if [ "$command" = dir ]; then echo "$dir"; else build; fi
