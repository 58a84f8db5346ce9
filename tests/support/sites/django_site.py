"""A Django site with hashed static files and sessions in memory. The name of its directory is its version."""

from pathlib import Path

from django.conf import settings
from django.core.management import call_command
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.templatetags.static import static
from django.urls import path
from django.views.static import serve

HERE = Path(__file__).parent
VERSION = HERE.name

settings.configure(
    ROOT_URLCONF=__name__,
    ALLOWED_HOSTS=["*"],
    SECRET_KEY="test",
    INSTALLED_APPS=["django.contrib.staticfiles"],
    MIDDLEWARE=[
        "django.middleware.security.SecurityMiddleware",
        "django.contrib.sessions.middleware.SessionMiddleware",
    ],
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
    STATIC_URL="/assets/",
    STATIC_ROOT=HERE / "assets",
    STATICFILES_DIRS=[HERE / "source"],
    STORAGES={"staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.ManifestStaticFilesStorage"}},
)


def page(request):
    session = "known" if request.session.get("is_known") else "new"
    request.session["is_known"] = True
    return HttpResponse(f'<title>{VERSION}</title><script src="{static("main.js")}"></script>{session} session')


def cart(_request):
    return HttpResponse(VERSION, status=500 if VERSION == "bad" else 200)


urlpatterns = [
    path("", page),
    path("cart", cart),
    path("assets/<path:path>", serve, {"document_root": settings.STATIC_ROOT}),
]
application = get_wsgi_application()

if __name__ == "__main__":
    call_command("collectstatic", interactive=False)
