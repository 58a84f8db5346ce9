# Fault injection: delay requests to ratings. Version 3 of reviews has a 2.5 s timeout, so the page is slow but complete.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: ratings
spec:
  hosts: [ratings]
  http:
  - fault:
      delay: {fixedDelay: 1.5s, percentage: {value: 100}}
    route:
    - destination: {host: ratings, subset: v1}
