# traffic/egress.md#allow-the-hosts-that-you-need
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: payments}
spec:
  hosts: [api.payments.example]
  ports: [{number: 443, name: https, protocol: HTTPS}]
  resolution: DNS
