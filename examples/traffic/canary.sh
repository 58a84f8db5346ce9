#!/bin/bash
# Moves the requests of `shop` from v1 to v2 in four steps, and back to v1 if more than 1 % of them fail.
# It changes only the weights in shop-canary.yaml (docs/traffic/canary.md). It needs jq.
# Replace `shop` by the name of your service, and `default` by its namespace.
# In Kubernetes, replace the line with `meshd apply` by `kubectl apply -f shop-canary.yaml`, and write
# `kubectl -n meshd-system exec deployment/meshd-control --` before `meshd top`.
set -e

use() {  # the percentage for v2
  sed -i -E "s/(subset: v1[,}].*weight:) [0-9]+/\1 $((100 - $1))/; s/(subset: v2[,}].*weight:) [0-9]+/\1 $1/" shop-canary.yaml
  meshd apply -f shop-canary.yaml --wait
}

for weight in 10 25 50 100; do
  use $weight
  sleep 300
  errors=$(meshd top shop --since 5m -o json | jq '[.workloads[] | select(.id == "default/shop-v2").errors] | max // 0')
  if [ "$(jq --null-input "$errors > 0.01")" = true ]; then
    echo "too many errors of version v2: $errors"
    use 0
    exit 1
  fi
done
