#!/usr/bin/env bash
# Two shoppers change one cart concurrently, and neither change is lost. Needs bash and curl.
#
# Both shoppers read the cart, add an item, and PUT it with the context that they read. kvorum keeps
# both writes as siblings. The next reader merges the siblings and writes the result back.
#
#     kvorum up
#     bash examples/shopping_cart.sh
set -euo pipefail
http=${KVORUM_HTTP:-http://127.0.0.1:7481}
cart=$http/tables/default/keys/cart-$$
response=$(mktemp)
trap 'rm -f "$response"' EXIT

# header NAME: print a header of the response that curl --include saved in $response.
header() { sed -n "s/^$1: \(.*\)\r\$/\1/Ip" "$response" | head -n 1; }

# put VALUE [CONTEXT [PUT-ID]]: write the cart. Fails if the node returns an HTTP error.
put() {
    local headers=(--header 'Content-Type: application/json')
    [ -z "${2:-}" ] || headers+=(--header "X-Kvorum-Context: $2")
    [ -z "${3:-}" ] || headers+=(--header "X-Kvorum-Put-Id: $3")
    curl --silent --fail --include --request PUT "${headers[@]}" --data-binary "$1" "$cart" >"$response"
}

# Print the value of each sibling in $response on its own line. Each part of a multipart/mixed
# response has headers, an empty line and a body. In this example every body is a single line.
siblings() {
    local boundary
    boundary=$(sed -n 's/^Content-Type: multipart\/mixed; boundary="\(.*\)"\r$/--\1/Ip' "$response")
    tr -d '\r' <"$response" | awk -v boundary="$boundary" '
        $0 == boundary { part = 1; body = 0; next }
        part && !body && $0 == "" { body = 1; next }
        part && body { print; part = 0 }' | sort
}

# Print the union of the carts on standard input as a JSON list.
merged() { tr -d '[]" ' | tr ',' '\n' | sort -u | sed 's/.*/"&"/' | paste -sd, | sed 's/,/, /g; s/.*/[&]/'; }

put '["book"]'
curl --silent --include "$cart" >"$response"
seen=$(header X-Kvorum-Context)
put '["book", "pen"]' "$seen"
put '["book", "lamp"]' "$seen"

# Without this Accept header, siblings have status 409, so that no script takes them for a value.
curl --silent --fail --include --header 'Accept: multipart/mixed' "$cart" >"$response"
echo "the cart after two shoppers wrote at the same time: $(siblings | wc -l) siblings"
siblings | sed 's/^/  /'

put "$(siblings | merged)" "$(header X-Kvorum-Context)"
echo "merged and put back: $(curl --silent --fail "$cart")"

# A client that does not know whether a write succeeded can safely retry it with the same put id.
curl --silent --include "$cart" >"$response"
seen=$(header X-Kvorum-Context)
id=$(python3 -c 'import time; print(time.time_ns() // 10**6)')-$(od -An -N16 -tx1 /dev/urandom | tr -d ' \n')
put '["book"]' "$seen" "$id"
put '["book"]' "$seen" "$id"
status=$(curl --silent --output "$response" --write-out '%{http_code}' "$cart")
[ "$status" = 200 ] && echo "a put sent twice under one id was written once"

curl --silent --fail --request DELETE "$cart"
echo "deleted: $(curl --silent --output "$response" --write-out '%{http_code}' "$cart")"
