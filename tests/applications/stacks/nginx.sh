#!/bin/bash
# nginx with the locations in LOCATIONS, at the ports 80 and 443. It resolves the names in them at its start.
set -e
cat >/tmp/nginx.conf <<END
pid /tmp/nginx.pid;
error_log stderr;
events {}
http {
    server {
        listen 80;
        listen 443 ssl;
        ssl_certificate /etc/ssl/certs/ssl-cert-snakeoil.pem;
        ssl_certificate_key /etc/ssl/private/ssl-cert-snakeoil.key;
        access_log off;
        include /etc/nginx/fastcgi_params;
        fastcgi_param SCRIPT_FILENAME /project/index.php;
        proxy_set_header Host \$host;
        $LOCATIONS
    }
}
END
exec nginx -c /tmp/nginx.conf -g 'daemon off;'
