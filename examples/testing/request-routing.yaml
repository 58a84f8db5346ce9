# Istio's task "Request Routing": https://istio.io/latest/docs/tasks/traffic-management/request-routing/
apiVersion: meshd.dev/v1
kind: MeshTest
metadata:
  name: everybody sees version 1
config:
- ../../meshd/features/up/demo/store
- routes/all-v1.yaml
cases:
- name: reviews are those of version 1
  from: productpage
  call: GET http://reviews:9080/reviews/0
  times: 20
  expect:
    status: 200
    servedBy: reviews-v1
    route: VirtualService default/reviews
    mtls: mutual
- name: the gateway shows the page
  through: istio-ingressgateway
  call: GET http://bookinfo.example.com:8080/productpage
  expect:
    status: 200
    servedBy: productpage-v1
- name: the gateway has nothing else
  through: istio-ingressgateway
  call: GET http://bookinfo.example.com:8080/admin
  expect:
    verdict: no-route
    status: 404
    flags: NR
---
apiVersion: meshd.dev/v1
kind: MeshTest
metadata:
  name: jason sees version 2
config:
- ../../meshd/features/up/demo/store
- routes/reviews-jason-v2.yaml
cases:
- name: jason
  from: productpage
  call: GET http://reviews:9080/reviews/0
  headers: {end-user: jason}
  expect:
    servedBy: reviews-v2
    destination: reviews/v2
    route: {resource: VirtualService default/reviews, rule: 0}
- name: somebody else
  from: productpage
  call: GET http://reviews:9080/reviews/0
  headers: {end-user: bob}
  expect:
    servedBy: reviews-v1
    route: {resource: VirtualService default/reviews, rule: 1}
- name: any other user
  from: productpage
  call: GET http://reviews:9080/reviews/0
  expect:
    servedBy: reviews-v1
