# traffic/canary.md
apiVersion: meshd.dev/v1
kind: Rollout
metadata: {name: reviews}
spec:
  steps: [5, 25, 50]
  stepDuration: 2m
