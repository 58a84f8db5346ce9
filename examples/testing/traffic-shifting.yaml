# Istio's task "Traffic Shifting": https://istio.io/latest/docs/tasks/traffic-management/traffic-shifting/
apiVersion: meshd.dev/v1
kind: MeshTest
metadata:
  name: half of it goes to version 3
config:
- ../../meshd/features/up/demo/store
- routes/reviews-50-v3.yaml
cases:
- name: half and half
  from: productpage
  call: GET http://reviews:9080/reviews/0
  times: 200
  expect:
    status: 200
    servedBy: {reviews-v1: 50%, reviews-v3: 50%}
---
apiVersion: meshd.dev/v1
kind: MeshTest
metadata:
  name: all of it goes to version 3
config:
- ../../meshd/features/up/demo/store
- routes/reviews-v3.yaml
cases:
- name: nobody sees another version
  from: productpage
  call: GET http://reviews:9080/reviews/0
  times: 50
  expect:
    servedBy: reviews-v3
    destination: reviews/v3
