# Istio's task "HTTP Traffic": https://istio.io/latest/docs/tasks/security/authorization/authz-http/
apiVersion: meshd.dev/v1
kind: MeshTest
metadata:
  name: who may call whom
config:
- ../../meshd/features/up/demo/store
- routes/who-may-call.yaml
services:
  productpage: {account: bookinfo-productpage, versions: {v1: the page}}
  details: {account: bookinfo-details, versions: {v1: details}}
  reviews: {account: bookinfo-reviews, versions: {v1: reviews, v2: reviews, v3: reviews}}
  ratings: {account: bookinfo-ratings, versions: {v1: ratings}}
cases:
- name: everybody sees the page
  through: istio-ingressgateway
  call: GET http://bookinfo.example.com:8080/productpage
  expect: {status: 200, body: the page, verdict: allow}
- name: nobody changes it
  through: istio-ingressgateway
  call: POST http://bookinfo.example.com:8080/productpage
  expect: {status: 403, verdict: deny}
- name: the page asks reviews
  from: productpage
  call: GET http://reviews:9080/reviews/0
  expect: {status: 200, verdict: allow, policy: reviews-viewer}
- name: the page does not ask ratings
  from: productpage
  call: GET http://ratings:9080/ratings/0
  expect:
    status: 403
    verdict: deny
    body: "RBAC: access denied"
- name: reviews ask ratings
  from: reviews-v2
  call: GET http://ratings:9080/ratings/0
  expect: {status: 200, policy: default/ratings-viewer}
- name: reviews do not ask details
  from: reviews-v2
  call: GET http://details:9080/details/0
  expect: {status: 403, verdict: deny}
- name: a stranger without a certificate is not even heard
  from: outside
  call: GET http://ratings:9080/ratings/0
  expect: {verdict: reset}
- name: and gets no answer
  from: outside
  call: GET http://ratings:9080/ratings/0
  expect: {error: {contains: reset}}
