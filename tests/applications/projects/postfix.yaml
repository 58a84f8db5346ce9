# Debian's mynetworks lets 127.0.0.0/8 send mail to every domain.
services:
  mail:
    hostname: mail
    ports: ["25:25"]
    command: |
      postconf -F '*/*/chroot=n'
      postconf myhostname=mail.test mydestination=mail.test maillog_file=/var/log/mail defer_transports=smtp
      postfix start
      exec sleep infinity
  client: {}
