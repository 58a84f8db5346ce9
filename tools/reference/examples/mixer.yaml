# migrate/from-mixer.md#use-mixer-policies-unchanged
apiVersion: config.istio.io/v1alpha2
kind: handler
metadata: {name: deny}
spec:
  compiledAdapter: denier
  params: {status: {code: 7, message: Not allowed}}
---
apiVersion: config.istio.io/v1alpha2
kind: instance
metadata: {name: nothing}
spec: {compiledTemplate: checknothing}
---
apiVersion: config.istio.io/v1alpha2
kind: rule
metadata: {name: no-admin}
spec:
  match: request.path.startsWith("/admin")
  actions: [{handler: deny, instances: [nothing]}]
