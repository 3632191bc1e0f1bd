"""Points most generated requests at resources that exist. Random names alone would only ever get 404."""
import os
import re
import time
import zlib

import requests
import schemathesis

API = os.environ["MILLRACE_URL"] + "/api"
STREAM = API + "/streams/shop/orders"
SITE = os.environ["MILLRACE_SITE"]
SITE_API = os.environ["MILLRACE_SITE_URL"] + "/api"
NAMES = {
    "scope": "shop", "scopeName": "shop",
    "stream": "orders", "streamName": "orders",
    "group": "billing", "readerGroupName": "billing",
    "table": "stock", "reader": "one", "site": "eu", "alias": "current", "set": "all", "topic": "orders",
    "queue": "sending",
}
EPOCH = "1970-01-01T00:00:00Z"

admin = requests.Session()
if "MILLRACE_ADMIN" in os.environ:
    admin.auth = tuple(os.environ["MILLRACE_ADMIN"].split(":"))
is_fresh = False


def send(method, url, body=None):
    response = admin.request(method, url, json=body, timeout=60)
    response.raise_for_status()
    return response.json()


def delete_scope():
    admin.delete(API + "/mirrors/shop", timeout=60)
    # A generated quota would outlive its scope.
    admin.patch(API + "/scopes/shop", json={"quota": None}, timeout=60)
    admin.delete(API + "/scopes/shop?recursive=true", timeout=60)


def recreate():
    delete_scope()
    send("PUT", STREAM, {"scaling": {"segments": 1}, "retention": {"ageMs": 3600000}})
    try:
        send("POST", STREAM + "/events", {"total": 42})
    except requests.HTTPError as error:
        # The server's writer can lose its connection before it learns that the earlier stream was deleted.
        if error.response.json()["code"] != "unknown-outcome":
            raise
        send("POST", STREAM + "/events", {"total": 42})
    send("PUT", API + "/groups/shop/billing", {"stream": "orders", "keeps": "unreleased"})
    send("PUT", API + "/tables/shop/stock/entries/tea", 12)
    send("PUT", API + "/streams/shop/first", {})
    send("PUT", API + "/aliases/shop/current", {"target": "shop/first"})
    send("PUT", API + "/sets/shop/all", {"prefix": "ord"})


def aim_at_site(case):
    """Gives the other server a stream, and this one a mirror of it unless the request creates that."""
    global is_fresh
    is_fresh = False
    delete_scope()
    for site in send("GET", API + "/sites")["items"]:
        admin.delete(API + "/sites/" + site["name"], timeout=60)
    send("PUT", API + "/sites/eu", {"uri": SITE})
    path = case.path_parameters or {}
    path.update({name: NAMES.get(name, "orders") for name in path})
    if isinstance(case.body, dict) and isinstance(case.body.get("from"), str):
        case.body["from"] = "eu"
    if not case.path.startswith("/api/mirrors"):
        return
    requests.delete(SITE_API + "/scopes/shop?recursive=true", timeout=60)
    requests.put(SITE_API + "/streams/shop/orders", json={}, timeout=60).raise_for_status()
    if case.method.upper() == "PUT":
        return
    send("PUT", API + "/mirrors/shop/orders", {"from": "eu"})
    while not send("GET", API + "/mirrors/shop/orders")["items"][0]["isComplete"]:
        time.sleep(0.01)


def aim_at_user(case, choice):
    """Creates a user with a grant and a token, unless the request creates the user."""
    user, grant = API + "/users/ben", {"permission": "read", "resource": "shop"}
    case.path_parameters.update({name: {"user": "ben", "token": "ci"}[name] for name in case.path_parameters})
    admin.delete(user, timeout=60)
    if case.operation.label != "PUT /api/users/{user}":
        send("PUT", user, {"certificate": True, "grants": [grant]})
        send("POST", user + "/tokens", {"name": "ci"})
    if isinstance(case.body, dict) and choice % 3 == 0:
        case.body = {"grants": grant, "tokens": {"name": "new"}}.get(case.path.split("/")[-1], {"password": "secret"})


def limit_work(value):
    """Keeps valid requests from waiting for a minute, or from creating thousands of segments."""
    if not isinstance(value, dict):
        return
    for name, member in value.items():
        if type(member) is int and name == "waitMs" and 200 < member <= 60000:
            value[name] = 200
        elif type(member) is int and name in ("to", "segments", "segmentsMin", "minSegments", "partitions") and 16 < member <= 10000:
            value[name] = 16
        limit_work(member)


def aim_at_reads(body, choice):
    """Ends each read of /api/follow at the tail, because schemathesis waits for the whole response."""
    reads = body.get("reads") if isinstance(body, dict) else None
    for read in reads if isinstance(reads, list) else []:
        if not isinstance(read, dict):
            continue
        if choice % 5 and isinstance(read.get("stream"), str):
            read["stream"] = "shop/orders"
        if isinstance(read.setdefault("query", {}), dict):
            read["query"]["until"] = "tail"


def aim_at_queue(case, choice):
    """Creates a queue with one leased job and one that waits."""
    queue = API + "/queues/shop/sending"
    send("PUT", queue, {"stream": "orders", "deadLetter": "shop/unsent"})
    send("POST", STREAM + "/events", 1)
    [job] = send("POST", queue + "/receive", {})["jobs"]
    if "queue" in (case.path_parameters or {}) and choice % 4:
        case.path_parameters["queue"] = "sending"
    if "id" in (case.query or {}) and choice % 3:
        case.query["id"] = job["id"]
    body = case.body if isinstance(case.body, dict) and choice % 3 else {}
    for values in [body, *(body["jobs"] if isinstance(body.get("jobs"), list) else [])]:
        for name, value in (("job", job["id"]), ("receipt", job["receipt"]), ("deadLetter", "shop/unsent")):
            if isinstance(values, dict) and isinstance(values.get(name), str):
                values[name] = value


def aim(case, choice):
    global is_fresh
    if not is_fresh:
        recreate()
        is_fresh = True
    path = case.path_parameters or {}
    for values in (path, case.query or {}, case.body if isinstance(case.body, dict) else {}):
        for name, value in values.items():
            if not isinstance(value, str):
                continue
            if name in NAMES and re.fullmatch(r"[A-Za-z0-9.-]{1,255}", value):
                values[name] = NAMES[name]
            elif name in ("from", "until", "before", "to") and not re.search("/tables/|/history$", case.path) and choice % 3:
                values[name] = ("head", "tail", EPOCH)[choice // 3 % 3]
            elif name == "target":
                values[name] = "shop/orders"
            elif name in ("pointer", "event"):
                values[name] = send("GET", STREAM + "/events?limit=1&details=true")["pointer"]
            elif name == "receipt":
                send("POST", STREAM + "/events", 1)
                values[name] = send("POST", API + "/groups/shop/billing/readers/one/poll", {})["receipt"]
    if case.path.startswith("/api/queues"):
        aim_at_queue(case, choice)
    if case.path.endswith("/partitions/{partition}/records"):
        send("POST", API + "/topics/shop/orders/partitions/0/records", {"value": 1})
        if case.method.upper() == "POST" and case.media_type == "application/json" and choice % 3:
            path["partition"], case.body = 0, {"value": 1}
    if case.operation.label == "PUT /api/sets/{scope}/{set}" and choice % 3 == 0:
        case.body = {"prefix": "ord"}
    if case.operation.label == "POST /api/session" and admin.auth and choice % 3 == 0:
        case.body = dict(zip(("user", "password"), admin.auth))
    if "key" in path and choice % 3:
        path["key"] = "tea"
        for name in ("if-match", "if-none-match"):
            if name in (case.headers or {}):
                case.headers[name] = "*" if name == "if-match" else '"0"'
    if "transaction" in path and len(str(path["transaction"])) == 36:
        path["transaction"] = send("POST", STREAM + "/transactions", {})["id"]


@schemathesis.hook
def before_call(context, case, **kwargs):
    if case.path.endswith(("/poll", "/receive")) and isinstance(case.body, dict):
        case.body.setdefault("waitMs", 200)
    limit_work(case.body)
    # Derived from the request, so that a seed repeats the run.
    choice = zlib.crc32(repr((case.path_parameters, case.query, case.body)).encode("utf-8", "replace"))
    if case.path == "/api/follow":
        aim_at_reads(case.body, choice)
    # The server connects to a site's address, and that must stay on loopback.
    if isinstance(case.body, dict) and "uri" in case.body:
        case.body["uri"] = SITE
    if choice % 5 and re.match("/api/(sites|mirrors)", case.path):
        aim_at_site(case)
    elif choice % 5 and admin.auth and case.path.startswith("/api/users/"):
        aim_at_user(case, choice // 5)
    elif choice % 5:
        aim(case, choice // 5)


@schemathesis.hook
def after_call(context, case, response):
    global is_fresh
    if response.status_code >= 300:
        return
    with open("succeeded", "a") as file:
        print(case.operation.label, file=file)
    if case.method.upper() != "GET" and not re.search("/transactions|/events$|/follow$", case.path):
        is_fresh = False
