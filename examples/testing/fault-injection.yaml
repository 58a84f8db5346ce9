# Istio's task "Fault Injection": https://istio.io/latest/docs/tasks/traffic-management/fault-injection/
apiVersion: meshd.dev/v1
kind: MeshTest
metadata:
  name: ratings are slow for jason
config:
- ../../meshd/features/up/demo/store
- routes/ratings-jason-delay.yaml
cases:
- name: jason waits seven seconds
  from: reviews-v2
  call: GET http://ratings:9080/ratings/0
  headers: {end-user: jason}
  expect:
    status: 200
    servedBy: ratings-v1
    flags: DI
    took: 7s
- name: jason's reviews do not wait so long
  from: reviews-v2
  call: GET http://ratings:9080/ratings/0
  headers: {end-user: jason}
  timeout: 10s
  expect:
    took: {atLeast: 6s, atMost: 8s}
- name: everybody else waits for nothing
  from: reviews-v2
  call: GET http://ratings:9080/ratings/0
  expect:
    status: 200
    flags: []
    took: 0s
---
apiVersion: meshd.dev/v1
kind: MeshTest
metadata:
  name: ratings fail for jason
config:
- ../../meshd/features/up/demo/store
- routes/ratings-jason-abort.yaml
cases:
- name: jason gets an error that ratings know nothing of
  from: reviews-v2
  call: GET http://ratings:9080/ratings/0
  headers: {end-user: jason}
  expect:
    status: 500
    flags: FI
    hosts: []
    body: fault filter abort
- name: everybody else is served
  from: reviews-v2
  call: GET http://ratings:9080/ratings/0
  expect:
    status: 200
    servedBy: ratings-v1
