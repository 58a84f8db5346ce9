# traffic/routing.md
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: reviews}
spec:
  hosts: [reviews]
  http:
  - match: [{headers: {x-user: {exact: tester}}}]
    route:
    - destination: {host: reviews, subset: v2}
  - timeout: 5s
    route:
    - destination: {host: reviews, subset: v1}
