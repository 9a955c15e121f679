"""User login with Flask. Sessions are stored as maps in kvorum, so all web servers share them.

pip install "/path/to/kvorum[flask]"
kvorum up
FLASK_SECRET_KEY=$(openssl rand -hex 32) flask --app examples/web_flask run
curl --cookie-jar jar --data name=alice http://127.0.0.1:5000/login
curl --cookie jar http://127.0.0.1:5000/
"""

import flask
from werkzeug.exceptions import InternalServerError

import kvorum
from kvorum.sessions.flask import Sessions

app = flask.Flask(__name__)
app.config.from_prefixed_env()  # All web servers need the same FLASK_SECRET_KEY.
# Concurrent requests keep each other's changes.
app.session_interface = Sessions()


@app.post("/login")
def login() -> str:
    flask.session.renew()
    flask.session.update(name=flask.request.form["name"], visits=0)
    return "Welcome.\n"


@app.get("/")
def greet() -> str:
    if "name" not in flask.session:
        flask.abort(401)
    flask.session["visits"] += 1
    return f"Hello {flask.session['name']}, visit {flask.session['visits']}.\n"


# Flask loads and saves the session outside the view, so storage errors arrive here as status 500.
@app.errorhandler(500)
def fail(error: InternalServerError) -> tuple[str, int]:
    if isinstance(error.original_exception, kvorum.KvorumError):
        return f"{error.original_exception}\n", 503
    return f"{error}\n", 500
