"""A double click on "Log in" works in Chromium, which drops the response to the first click."""

import secrets
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import flask
from werkzeug.serving import make_server

from kvorum.sessions.flask import Sessions
from tests.support.processes.browser import open_browser
from tests.support.processes.cluster import running_cluster
from tests.support.requirements import requires

FORM = """<form method="post" action="/login">
<input type="hidden" name="token" value="{}"><button>Log in</button></form>"""
# The driver waits while a page loads, so a script has to click.
DOUBLE_CLICK = """
const button = document.querySelector("button");
fetch("/first-login-saved").then(() => button.click());
button.click();
"""


def make_app(client, logins, finished):
    """Return a site that holds back its response to the first login until ``finished`` is set."""
    app, saved = flask.Flask(__name__), Event()
    app.secret_key = "the key of this site"
    app.session_interface = Sessions(client)

    @app.get("/")
    def form():
        flask.session["cart"] = "book"
        return FORM.format(flask.session.setdefault("csrf_token", secrets.token_hex()))

    @app.post("/login")
    def login():
        logins.append(flask.request.cookies["session"])
        if flask.request.form["token"] != flask.session.get("csrf_token"):
            return "<h1>The CSRF token is missing</h1>", 400
        flask.session["user_id"] = "ann"
        return flask.redirect("/account")

    @app.get("/account")
    def account():
        return f"<h1>{flask.session.get('user_id')}: {flask.session.get('cart')}</h1>"

    @app.get("/first-login-saved")
    def wait_for_first_login():
        return str(saved.wait(60))

    def delaying(environment, start_response):
        body = app(environment, start_response)
        if environment["PATH_INFO"] == "/login" and not saved.is_set():
            saved.set()
            finished.wait()
        return body

    return delaying


@requires("chromium")
def test_double_click_logs_in_and_keeps_the_cart():
    logins, finished = [], Event()
    with running_cluster(1) as cluster, cluster.connect() as client, ThreadPoolExecutor() as pool:
        server = make_server("127.0.0.1", 0, make_app(client, logins, finished), threaded=True)
        server.daemon_threads = False  # Closing the server then waits for its threads.
        pool.submit(server.serve_forever)
        try:
            with open_browser(800, 600) as browser:
                browser.get(f"http://127.0.0.1:{server.port}/")
                browser.run(DOUBLE_CLICK)
                browser.wait_until(lambda: browser.text("h1"), "the login has no result")
                assert browser.text("h1") == "ann: book"
        finally:
            finished.set()
            server.shutdown()
    first, second = logins
    assert first == second
