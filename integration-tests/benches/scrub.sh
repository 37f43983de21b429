#!/usr/bin/env bash
# How long a datanode takes to verify a folder from the disk, without a limit of rate, beside `cat` of the same files.
# Usage: scrub.sh DOLDAM [GIBIBYTES]. Needs b3sum and jq; works below $TMPDIR. See docs/reliability.md, "Scrubbing".
set -euo pipefail
doldam=$(realpath "$1")
bytes=$((${2:-4} << 30))
folder=$(mktemp -d)
cd "$folder"

stop() { jobs -pr | xargs -r kill; wait; }
trap 'stop; rm -r "$folder"' EXIT

# Waits until the server has written a line like $1 to the file $2.
await() { until grep -qs "$1" "$2"; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done; }
logged_at() { date +%s.%N -d "$(grep -m1 "$1" log | cut -d' ' -f1)"; }
evict() { find cluster -name '*.data' -exec dd if={} iflag=nocache count=0 status=none \;; }

"$doldam" local --quiet --datanodes 1 --dir cluster --listen 127.0.0.1:0 >address 2>log &
await : address
DOLDAM_NAMENODE=$(<address)
export DOLDAM_NAMENODE
b3sum --raw --length "$bytes" </dev/null | "$doldam" put --quiet --replication 1 - /file
stop

printf '[datanode]\nscrub_bytes_per_sec = "1TB"\n' >config.toml
for _ in 1 2 3; do
    evict
    began=$(date +%s.%N)
    find cluster -name '*.data' -exec cat {} + >/dev/null
    bare="$(date +%s.%N) - $began"
    evict
    rm -f log cluster/datanode-1/SCRUB
    "$doldam" --config config.toml datanode --dir cluster/datanode-1 --listen 127.0.0.1:0 >/dev/null 2>log &
    await "verified.* bytes=$bytes" log
    stop
    scrub="$(logged_at verified) - $(logged_at 'data folders read')"
    jq -nr "[$scrub, $bare] | map(. * 100 | round / 100) | \"scrubbed in \(.[0]) s, cat in \(.[1]) s\""
done
