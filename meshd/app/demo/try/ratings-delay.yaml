# Ratings takes its time. Version 3 of reviews waits 2.5 seconds, so the page is slow and whole.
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
