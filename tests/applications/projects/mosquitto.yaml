services:
  broker:
    command: |
      install --directory --owner mosquitto /run/mosquitto
      printf 'allow_anonymous true\nlistener 1883\nlistener 1884 127.0.0.1\n' >/etc/mosquitto/conf.d/listeners.conf
      exec mosquitto -c /etc/mosquitto/mosquitto.conf
  sensor: {}
  display: {}
