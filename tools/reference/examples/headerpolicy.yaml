# traffic/headers-and-urls.md#headerpolicy-headers-for-all-responses-hsts
apiVersion: meshd.dev/v1
kind: HeaderPolicy
metadata: {name: reviews}
spec:
  selector: {matchLabels: {app: reviews}}
  rules:
  - headers:
      response: {set: {x-frame-options: DENY}}
    compression: {}
  - match: [{uri: {prefix: /v1/}}]
    rewrite: {uri: /}
