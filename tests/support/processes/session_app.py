"""A Flask and a Django site with sessions in kvorum, for the tests with real web servers.

``/flask`` and ``/django`` count the visits of a session, and respond with the count. Every fifth
visit also gives the session a new token.
"""

import flask
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpResponse
from django.urls import path

from kvorum.sessions.flask import Sessions


def count_visit(session, renew):
    session["visits"] = session.get("visits", 0) + 1
    if session["visits"] % 5 == 0:
        renew()
    return str(session["visits"])


def django_view(request):
    return HttpResponse(count_visit(request.session, request.session.cycle_key))


flask_site = flask.Flask(__name__)
flask_site.secret_key = "secret"
flask_site.session_interface = Sessions()
flask_site.add_url_rule("/flask", "visit", lambda: count_visit(flask.session, flask.session.renew))

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    ROOT_URLCONF=(path("django", django_view),),
    SECRET_KEY="secret",
    SESSION_ENGINE="kvorum.sessions.django",
)
django_site = get_wsgi_application()


def wsgi(environment, start_response):
    site = flask_site if environment["PATH_INFO"] == "/flask" else django_site
    return site(environment, start_response)
