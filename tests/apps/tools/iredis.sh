# iredis describes a key.
. "${0%/*}/common.sh"

export HOME=$PWD
cli hset basket tea 1 cups 2
echo peek basket | iredis --url $URL | tee shown
grep -q 'hash (listpack) *mem: [1-9]' shown
grep -q 'cups' shown
