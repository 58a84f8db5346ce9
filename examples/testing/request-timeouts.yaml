# Istio's task "Request Timeouts": https://istio.io/latest/docs/tasks/traffic-management/request-timeouts/
apiVersion: meshd.dev/v1
kind: MeshTest
metadata:
  name: nobody waits for slow reviews
config:
- ../../meshd/features/up/demo/store
- routes/reviews-half-second.yaml
services:
  # Reviews that take two seconds, as they do when ratings do.
  reviews:
    versions:
      v1: {delay: 2s}
      v2: {delay: 2s}
      v3: {delay: 2s}
cases:
- name: the page waits half a second
  from: productpage
  call: GET http://reviews:9080/reviews/0
  expect:
    status: 504
    flags: UT
    took: 500ms
    hosts: [reviews-v2]
    timeout: 500ms
- name: quick reviews are served
  from: productpage
  call: GET http://reviews:9080/reviews/0
  given:
    reviews: {versions: {v2: {delay: 400ms, body: black stars}}}
  expect:
    status: 200
    body: black stars
    took: 400ms
