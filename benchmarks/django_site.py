"""A Django site with one page, which lists 20 users. As by default, each request opens a database connection.

The page ``/PORT`` uses PostgreSQL at that port, which must be in the variable ``DATABASE_PORTS``.
"""

import os

from django.conf import settings
from django.contrib.auth import get_user_model
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse
from django.template import Context, Engine
from django.urls import path

PORTS = os.environ["DATABASE_PORTS"].split(",")
DATABASE = {"ENGINE": "django.db.backends.postgresql", "HOST": "127.0.0.1", "NAME": "postgres", "USER": "postgres"}
DATABASES = {port: {**DATABASE, "PORT": port} for port in PORTS}

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    DATABASES={"default": DATABASES[PORTS[0]], **DATABASES},
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes"],
    ROOT_URLCONF=__name__,
)
application = get_wsgi_application()
User = get_user_model()
call_command("migrate", verbosity=0)
User.objects.bulk_create(User(username=f"user{number}") for number in range(200))

PAGE = Engine().from_string("""
<h1>{{ me }} has {{ me.groups.count }} groups and {{ me.user_permissions.count }} permissions</h1>
<p>{{ users.count }} users</p>
{% for user in users|slice:":20" %}<p>{{ user.username }}, since {{ user.date_joined.year }}</p>{% endfor %}
""")


def list_users(_request: HttpRequest, port: str) -> HttpResponse:
    """A page with five queries."""
    users = User.objects.using(port).order_by("username")
    return HttpResponse(PAGE.render(Context({"me": users.first(), "users": users})))


urlpatterns = [path("<port>", list_users)]
