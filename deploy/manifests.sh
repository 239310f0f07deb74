#!/usr/bin/env bash
# deploy/manifests.sh [DIRECTORY] makes the plain manifests from the chart. Needs Helm.
set -euo pipefail

deploy=$(dirname "$0")
for name in disruption-budget network-policy services statefulset; do
    {
        echo "# Made from deploy/chart by deploy/manifests.sh. How to use it: docs/operations/kubernetes.md."
        helm template kvs "$deploy/chart" --values "$deploy/manifests.values.yaml" \
            --show-only "templates/$name.yaml" | sed '1d; /^# Source: /d; /^$/d'
    } >"${1:-$deploy/kubernetes}/$name.yaml"
done
