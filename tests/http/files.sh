#!/usr/bin/env bash
# Writes and reads a large file over HTTP and FTP at a real node and checks the node's memory. Then it tries common clients.
#
#     bash tests/http/files.sh [MEBIBYTES] [JUMPGATE]
#
# The file has 64 MiB by default. The node holds it twice, so use at most a quarter of the machine's memory. JUMPGATE is the program
# (target/release/jumpgate, or target/debug/jumpgate).
#
#   curl -T, curl              the file comes back unchanged
#   memory                     the node's peak resident memory, without the file and the memory of an empty node
#   curl -r                    a range of the file
#   curl ftp://                the file is read and stored under another name; the memory is checked again
#   curl, python, lftp         files and folders over FTP, with the clients that are installed
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
source tests/harness/cluster.sh

mebibytes=${1:-64}
program=${2:-}
# The memory allowed for requests in flight: chunks, the allocator's slack, and sockets.
overhead_kib_max=$((96 * 1024))

if [ -z "$program" ]; then
    for candidate in target/release/jumpgate target/debug/jumpgate; do
        [ -x "$candidate" ] && program=$candidate && break
    done
fi
[ -x "$program" ] || fail "there is no program; build it, or name it"

JUMPGATE_LIMITS_MEMORY=$((mebibytes * 3 + 256))MiB start_cluster 1 --ftp
http=http://127.0.0.1:$((port + 1))/v1/files
ftp=ftp://127.0.0.1:$((port + 21))

memory_kib() { awk -v name="$1:" '$1 == name { print $2 }' "/proc/${pids[n1]}/status"; }
same() { cmp -s "$work/file" "$1" || fail "$2 gave other bytes"; }

head -c "$((mebibytes << 20))" /dev/urandom >"$work/file"
before=$(memory_kib VmRSS)
curl -fsS -T "$work/file" "$http/large.bin"
peak=$(memory_kib VmHWM)
written=$((peak - before - mebibytes * 1024))
curl -fsS "$http/large.bin" -o "$work/back"
same "$work/back" "curl"
peak=$(memory_kib VmHWM)
read=$((peak - before - mebibytes * 1024))
echo "$mebibytes MiB by HTTP: beyond the file, $((written / 1024)) MiB while it was written, $((read / 1024)) MiB in all"
[ "$read" -le "$overhead_kib_max" ] || fail "that is more than $((overhead_kib_max / 1024)) MiB"

curl -fsS -r 1000-1999 "$http/large.bin" -o "$work/part"
cmp -s <(tail -c +1001 "$work/file" | head -c 1000) "$work/part" || fail "a range gave other bytes"
curl -fsS -r 1000000- "$http/large.bin" -o "$work/part"
cmp -s <(tail -c +1000001 "$work/file") "$work/part" || fail "the rest gave other bytes"

curl -fsS "$ftp/large.bin" -o "$work/back"
same "$work/back" "curl over FTP"
curl -fsS -T "$work/file" "$ftp/second.bin"
beyond=$(($(memory_kib VmHWM) - before - 2 * mebibytes * 1024))
echo "the same out and in by FTP: beyond the two files, $((beyond / 1024)) MiB in all"
[ "$beyond" -le "$overhead_kib_max" ] || fail "that is more than $((overhead_kib_max / 1024)) MiB"
curl -fsS "$http/second.bin" -o "$work/back"
same "$work/back" "curl, of what FTP brought,"
curl -fsS --ftp-create-dirs -T "$work/cluster.toml" "$ftp/deep/er/cluster.toml"
curl -fsS -a -T "$work/cluster.toml" "$ftp/deep/er/cluster.toml"
curl -fsS "$http/deep/er/cluster.toml" | cmp -s - <(cat "$work/cluster.toml" "$work/cluster.toml") || fail "curl -a appended otherwise"
[ "$(curl -fsS -l "$ftp/deep/")" = $'er\r' ] || [ "$(curl -fsS -l "$ftp/deep/")" = er ] || fail "curl lists otherwise"
echo "curl: FTP down, up, appended, listed"

if command -v python3 >/dev/null; then
    python3 - "$((port + 21))" "$work/cluster.toml" <<'PYTHON'
import ftplib, io, sys
ftp = ftplib.FTP()
ftp.connect("127.0.0.1", int(sys.argv[1]), timeout=60)
ftp.login("anybody", "anything")
text = open(sys.argv[2], "rb").read()
ftp.mkd("python")
ftp.cwd("python")
assert ftp.pwd() == "/python", ftp.pwd()
ftp.storbinary("STOR one", io.BytesIO(text))
ftp.voidcmd("TYPE I")
assert ftp.size("one") == len(text)
back = io.BytesIO()
ftp.retrbinary("RETR one", back.write, rest=10)
assert back.getvalue() == text[10:]
ftp.rename("one", "two")
assert ftp.nlst() == ["two"], ftp.nlst()
facts = dict(ftp.mlsd())
assert facts["two"]["type"] == "file" and int(facts["two"]["size"]) == len(text), facts
lines = []
ftp.retrlines("LIST", lines.append)
assert len(lines) == 1 and lines[0].endswith(" two"), lines
ftp.delete("two")
ftp.cwd("..")
ftp.rmd("python")
try:
    ftp.size("python/two")
except ftplib.error_perm as refused:
    assert str(refused).startswith("550"), refused
else:
    raise SystemExit("a file that was deleted has a size")
ftp.quit()
PYTHON
    echo "python ftplib: made, written, resumed, renamed, listed, deleted"
else
    echo "left out: python ftplib, because python3 isn't there"
fi

if command -v lftp >/dev/null; then
    mkdir -p "$work/tree/a/b" "$work/mirrored"
    cp "$work/cluster.toml" "$work/tree/a/one"
    printf 'two' >"$work/tree/a/b/two"
    lftp -c "set net:max-retries 1; set net:timeout 60; open $ftp; mirror -R $work/tree lftp; mirror lftp $work/mirrored; mv lftp/a/one lftp/a/three; rm lftp/a/three; ls lftp/a"
    diff -r "$work/tree" "$work/mirrored" || fail "lftp mirrors otherwise"
    [ "$(curl -fsS "$http/lftp/a/b/two")" = two ] || fail "what lftp wrote is not there"
    echo "lftp: mirrored there and back, renamed, deleted"
else
    echo "left out: lftp, because it isn't there"
fi
echo "files: all is well"
