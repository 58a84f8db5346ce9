# Version 2 of details gets a growing share of the requests, and is promoted if it performs as well as version 1.
# The steps are short and the limit is generous, so that one request a second is enough.
apiVersion: meshd.dev/v1
kind: Rollout
metadata:
  name: details
spec:
  stable: v1
  steps: [25, 50]
  stepDuration: 3s
  maxErrorIncrease: 20
  maxLatencyFactor: 10
